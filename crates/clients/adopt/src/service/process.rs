//! Translates a container's `Config`.
//!
//! Docker has merged the image's settings into it. A value that equals the image's is left out, because it
//! would otherwise outlive each update of the image, as `PG_VERSION` must not.

use std::time::Duration;

use serde_json::{Map, Value};
use wharf_units::format_duration;

use super::Service;
use crate::api::{Config, HealthCheck};
use crate::docker::list_own_labels;
use crate::document::{is_set, put};
use crate::draft::Draft;

/// Fields that concern only Docker's client or a build.
const IGNORED: [&str; 7] =
    ["ArgsEscaped", "AttachStderr", "AttachStdin", "AttachStdout", "OnBuild", "Shell", "StdinOnce"];

/// Adds the settings of a service that differ from those of its image.
pub(super) fn add(
    draft: &mut Draft<'_>,
    service: &Service<'_>,
    image: &Config,
    settings: &mut Map<String, Value>,
) {
    let config = &service.container.config;
    for (key, own, inherited) in [
        ("user", &config.user, &image.user),
        ("working_dir", &config.working_dir, &image.working_dir),
        ("stop_signal", &config.stop_signal, &image.stop_signal),
    ] {
        if own != inherited {
            put(settings, key, own.as_str());
        }
    }
    put(settings, "tty", config.tty);
    put(settings, "stdin_open", config.open_stdin);
    if let Some(seconds) = config.stop_timeout {
        // A negative timeout waits without a limit.
        let seconds = if seconds < 0 { 86_400 } else { seconds };
        put(settings, "stop_grace_period", format!("{seconds}s"));
    }
    add_command(config, image, settings);
    for (key, mut own, inherited) in [
        ("environment", list_variables(config), list_variables(image)),
        ("labels", list_own_labels(&config.labels), list_own_labels(&image.labels)),
        (
            "healthcheck",
            translate_health_check(&config.healthcheck),
            translate_health_check(&image.healthcheck),
        ),
    ] {
        own.retain(|name, value| inherited.get(name) != Some(&*value));
        put(settings, key, own);
    }
    for (field, value) in &config.other {
        if is_set(value) && !IGNORED.contains(&field.as_str()) {
            // The value may be a secret.
            draft.note(format!("{} loses Docker's setting {field}", service.name));
        }
    }
}

/// The image's command applies only to the image's entrypoint. An empty list clears either.
fn add_command(config: &Config, image: &Config, settings: &mut Map<String, Value>) {
    let mut entrypoint = config.entrypoint.clone();
    if entrypoint == [""] {
        entrypoint.clear();
    }
    if entrypoint != image.entrypoint {
        settings.insert("entrypoint".to_owned(), entrypoint.into());
        put(settings, "command", config.cmd.clone());
    } else if config.cmd != image.cmd {
        settings.insert("command".to_owned(), config.cmd.clone().into());
    }
}

/// Returns the variables of a container or an image.
pub(crate) fn list_variables(config: &Config) -> Map<String, Value> {
    config.list_variables().map(|(name, value)| (name.to_owned(), Value::from(value))).collect()
}

/// Returns a health check as `wharf config` prints it.
pub(crate) fn translate_health_check(check: &HealthCheck) -> Map<String, Value> {
    let mut settings = Map::new();
    if check.test == ["NONE"] {
        put(&mut settings, "disable", true);
        return settings;
    }
    put(&mut settings, "test", check.test.clone());
    put(&mut settings, "retries", check.retries);
    for (key, nanos) in [
        ("interval", check.interval),
        ("timeout", check.timeout),
        ("start_period", check.start_period),
        ("start_interval", check.start_interval),
    ] {
        if nanos > 0 {
            put(&mut settings, key, format_duration(Duration::from_nanos(nanos.unsigned_abs())));
        }
    }
    settings
}

//! Translates a container's `Config`.
//!
//! Docker has merged the image's settings into it. A value that equals the image's is left out, because it
//! would otherwise outlive each update of the image, as `PG_VERSION` must not.

use std::time::Duration;

use serde_json::{Map, Value};
use wharf_units::format_duration;

use crate::docker::{list_own_labels, put, texts};

/// Adds the settings of `container` that differ from `image`, which is the image's `Config`.
pub(super) fn add(container: &Value, image: &Value, settings: &mut Map<String, Value>) {
    let config = &container["Config"];
    for (field, key) in [("User", "user"), ("WorkingDir", "working_dir"), ("StopSignal", "stop_signal")] {
        if config[field] != image[field] {
            put(settings, key, config[field].clone());
        }
    }
    put(settings, "tty", config["Tty"].clone());
    put(settings, "stdin_open", config["OpenStdin"].clone());
    if let Some(seconds) = config["StopTimeout"].as_i64() {
        // A negative timeout waits without a limit.
        let seconds = if seconds < 0 { 86_400 } else { seconds };
        put(settings, "stop_grace_period", format!("{seconds}s"));
    }
    add_command(config, image, settings);
    for (key, mut own, inherited) in [
        ("environment", list_variables(config), list_variables(image)),
        ("labels", list_own_labels(&config["Labels"]), list_own_labels(&image["Labels"])),
        ("healthcheck", translate_health_check(config), translate_health_check(image)),
    ] {
        own.retain(|name, value| inherited.get(name) != Some(&*value));
        put(settings, key, own);
    }
}

/// The image's command applies only to the image's entrypoint. An empty list clears either.
fn add_command(config: &Value, image: &Value, settings: &mut Map<String, Value>) {
    let mut entrypoint = texts(&config["Entrypoint"]);
    if entrypoint == [""] {
        entrypoint.clear();
    }
    let command = texts(&config["Cmd"]);
    if entrypoint != texts(&image["Entrypoint"]) {
        settings.insert("entrypoint".to_owned(), entrypoint.into());
        put(settings, "command", command);
    } else if command != texts(&image["Cmd"]) {
        settings.insert("command".to_owned(), command.into());
    }
}

/// Returns the variables in the `Config` of a container or an image.
pub(crate) fn list_variables(config: &Value) -> Map<String, Value> {
    let pairs = texts(&config["Env"]).into_iter().filter_map(|entry| entry.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), Value::from(value))).collect()
}

/// Returns the health check in the `Config` of a container or an image, as `wharf config` prints it.
pub(crate) fn translate_health_check(config: &Value) -> Map<String, Value> {
    let check = &config["Healthcheck"];
    let mut settings = Map::new();
    if texts(&check["Test"]) == ["NONE"] {
        put(&mut settings, "disable", true);
        return settings;
    }
    put(&mut settings, "test", check["Test"].clone());
    put(&mut settings, "retries", check["Retries"].clone());
    for (field, key) in [
        ("Interval", "interval"),
        ("Timeout", "timeout"),
        ("StartPeriod", "start_period"),
        ("StartInterval", "start_interval"),
    ] {
        if let Some(nanos) = check[field].as_u64().filter(|nanos| *nanos != 0) {
            put(&mut settings, key, format_duration(Duration::from_nanos(nanos)));
        }
    }
    settings
}

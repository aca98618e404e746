//! Finds, checks and evaluates the `ImagePolicy` with which a service is updated to new images automatically.
//!
//! The policy comes from `x-wharf-update` in the Compose file. If an admin has enabled that, it can also come
//! from the labels of Watchtower, a tool that updates Docker containers.
//!
//! * `companions`: the other services that get the same image in the same change

mod companions;

pub use companions::{list_companions, list_preceding_jobs};

use crate::state::State;
use std::collections::BTreeMap;
use wharf_model::{
    ImageLabels, ImagePolicy, Service, ServiceSpec,
    ids::Millis,
    image_policy::{MAX_TIME, parse_time},
};

/// Beginning of Watchtower's labels.
pub const WATCHTOWER_PREFIX: &str = "com.centurylinklabs.watchtower.";

/// Returns the update policy of a service, or `None` if it gets no automatic updates.
#[must_use]
pub fn find_policy(state: &State, spec: &ServiceSpec) -> Option<ImagePolicy> {
    // A container of `wharf run` or `docker run` cannot be changed. A job that runs a command in the
    // container of another service has no image.
    if spec.run.is_some() || spec.template.container.image.is_empty() {
        return None;
    }
    let mut policy =
        spec.image_policy.as_deref().cloned().or_else(|| read_labels(state.image_labels()?, spec))?;
    // A new image would run a job again, and no rollout would check it. So jobs only get reports.
    policy.report_only |= spec.mode.is_job();
    Some(policy)
}

/// Returns the update policy of a service, unless it is being removed.
pub fn find_active_policy(state: &State, service: &Service) -> Option<ImagePolicy> {
    if service.removing { None } else { find_policy(state, &service.spec) }
}

/// Returns the services that get the new images which the checks of `service` find, without a person.
pub(crate) fn list_updated_services<'a>(state: &'a State, service: &'a Service) -> Vec<&'a Service> {
    if find_active_policy(state, service).is_none_or(|policy| policy.report_only) {
        return Vec::new();
    }
    [service].into_iter().chain(list_companions(state, service)).collect()
}

/// Returns the policy that the labels of a service give it. `settings` are the admin's settings for such
/// labels.
///
/// * The service gets a policy if it matches the admin's filter, or if Watchtower's labels are enabled and it
///   has `enable` or `monitor-only`.
/// * `enable=false` and `no-pull` override that.
/// * New images are only reported if the admin says so, or if the service has `monitor-only`, lifecycle hooks
///   or an invalid `cooldown-delay`.
fn read_labels(settings: &ImageLabels, spec: &ServiceSpec) -> Option<ImagePolicy> {
    let label_sets = [&spec.labels, &spec.template.container.labels];
    let find_label = |name: &str| label_sets.into_iter().find_map(|labels| labels.get(name));
    let read_flag = |name: &str| Some(is_true(find_label(&format!("{WATCHTOWER_PREFIX}{name}"))?));
    // The filter is `KEY=VALUE`, `KEY` or empty.
    let matches_filter = match settings.filter.split_once('=') {
        Some((name, wanted)) => find_label(name).is_some_and(|value| value == wanted),
        None => !settings.filter.is_empty() && find_label(&settings.filter).is_some(),
    };
    let enable = read_flag("enable");
    let is_monitored = read_flag("monitor-only") == Some(true);
    let is_wanted = matches_filter || (settings.reads_watchtower && (enable == Some(true) || is_monitored));
    if !is_wanted || enable == Some(false) || read_flag("no-pull") == Some(true) {
        return None;
    }
    // Watchtower's lifecycle hooks may save data before an update. Wharf does not run them, so it must not
    // update the service.
    let mut names = label_sets.into_iter().flat_map(|labels| labels.keys());
    let has_hooks = names
        .any(|name| name.strip_prefix(WATCHTOWER_PREFIX).is_some_and(|rest| rest.starts_with("lifecycle.")));
    let cooldown = find_label(&format!("{WATCHTOWER_PREFIX}cooldown-delay"));
    let min_age = cooldown.map_or(Some(settings.policy.min_age), |text| parse_cooldown(text));
    // `min_age` is `None` if the label is invalid.
    let report_only = settings.policy.report_only || is_monitored || has_hooks || min_age.is_none();
    Some(ImagePolicy { report_only, min_age: min_age.unwrap_or_default(), ..settings.policy.clone() })
}

/// Returns the name of a Watchtower label of an image that forbids an automatic update. A label that the
/// service also has is ignored, and so are all labels if the service has an explicit policy.
pub fn find_restraining_label<'a>(
    spec: &ServiceSpec,
    of_image: &'a BTreeMap<String, String>,
) -> Option<&'a String> {
    if spec.image_policy.is_some() {
        return None;
    }
    let is_restraining = |(label, value): &(&String, &String)| {
        if spec.labels.contains_key(*label) || spec.template.container.labels.contains_key(*label) {
            return false;
        }
        match label.strip_prefix(WATCHTOWER_PREFIX) {
            Some("enable") => !is_true(value),
            Some("monitor-only" | "no-pull") => is_true(value),
            Some(name) => name.starts_with("lifecycle."),
            None => false,
        }
    };
    of_image.iter().find(is_restraining).map(|(label, _)| label)
}

/// Watchtower reads its flags as Go does.
fn is_true(value: &str) -> bool {
    matches!(value, "1" | "t" | "T" | "true" | "TRUE" | "True")
}

/// Parses Watchtower's `cooldown-delay`: a duration, weeks (`2w`), months (`1M`) or `0`. Returns `None` if it
/// is invalid or longer than a year.
fn parse_cooldown(text: &str) -> Option<Millis> {
    let parse_days = |unit: char, days: u64| {
        Some(Millis::from_days(text.strip_suffix(unit)?.parse::<u64>().ok()?.saturating_mul(days)))
    };
    let time = parse_days('w', 7).or_else(|| parse_days('M', 30)).or_else(|| parse_time(text).ok());
    time.or((text == "0").then_some(Millis::ZERO)).filter(|time| *time <= MAX_TIME)
}

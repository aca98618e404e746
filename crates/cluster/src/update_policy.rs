//! Finds, checks and evaluates the `ImagePolicy` with which a service is updated to new images automatically.
//!
//! The policy comes from `x-wharf-update` in the Compose file. If an admin has enabled that, it can also come
//! from the labels of Watchtower, a tool that updates Docker containers.
//!
//! * `companions`: the other services that get the same image in the same change

mod companions;

pub(crate) use companions::{list_companions, list_preceding_jobs};

use crate::{
    error::InvalidValue,
    ids::{Millis, Timestamp},
    model::{ImageLabels, ImagePolicy, Schedule, Service, ServiceSpec},
    state::State,
    timetable::{ScheduleError, Timetable, format_time},
    versions::VersionRange,
};
use std::{collections::BTreeMap, time::Duration};

/// Beginning of Watchtower's labels.
pub const WATCHTOWER_PREFIX: &str = "com.centurylinklabs.watchtower.";
/// Shortest time between two checks.
const MIN_INTERVAL: Millis = Millis::from_secs(1);
/// Longest interval and age.
const MAX_TIME: Millis = Millis::from_days(365);
/// Time for which the window is open after each of its times.
const MINUTE: Duration = Duration::from_secs(60);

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

pub(crate) fn find_active_policy(state: &State, service: &Service) -> Option<ImagePolicy> {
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
pub(crate) fn find_restraining_label<'a>(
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

/// Parses a duration of Compose, or whole days.
fn parse_time(text: &str) -> Result<Millis, InvalidValue> {
    if let Some(days) = text.strip_suffix('d').and_then(|days| days.parse::<u64>().ok()) {
        return Ok(Millis::from_days(days));
    }
    let duration = wharf_units::parse_duration(text)
        .map_err(|_| InvalidValue(format!("{text:.40?} is no duration such as 15m, 12h or 3d")))?;
    Ok(duration.into())
}

impl ImagePolicy {
    /// Changes a setting that is written as text, by its name in Compose files.
    ///
    /// # Errors
    /// If the value is invalid. The policy then stays as it was.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), InvalidValue> {
        let mut changed = self.clone();
        match name {
            "follow" => value.clone_into(&mut changed.follow),
            "interval" => changed.interval = parse_time(value)?,
            "min_age" => changed.min_age = parse_time(value)?,
            "window" => value.clone_into(&mut changed.window),
            "time_zone" => value.clone_into(&mut changed.time_zone),
            _ => return Err(InvalidValue("is no setting of image updates".to_owned())),
        }
        changed.check().map_err(|(_, reason)| reason)?;
        *self = changed;
        Ok(())
    }

    /// Checks the settings.
    ///
    /// # Errors
    /// Returns the name of an invalid one, and the reason.
    pub fn check(&self) -> Result<(), (&'static str, InvalidValue)> {
        let refuse = |field, reason: &str| Err((field, InvalidValue(reason.to_owned())));
        if self.follow != ImagePolicy::DIGEST {
            self.follow.parse::<VersionRange>().map_err(|error| ("follow", error))?;
        }
        if !(MIN_INTERVAL..=MAX_TIME).contains(&self.interval) {
            return refuse("interval", "must be between a second and a year");
        }
        if self.min_age > MAX_TIME {
            return refuse("min_age", "must be at most a year");
        }
        match self.parse_window() {
            Ok(_) => Ok(()),
            Err(error @ ScheduleError::TimeZone) => refuse("time_zone", &error.to_string()),
            Err(error) => refuse("window", &error.to_string()),
        }
    }

    /// Returns the versions that the service follows; `None` if it keeps its tag.
    #[must_use]
    pub fn find_range(&self) -> Option<VersionRange> {
        self.follow.parse().ok()
    }

    fn parse_window(&self) -> Result<Timetable, ScheduleError> {
        let cron = if self.window.is_empty() { "* * * * *" } else { &self.window };
        Timetable::parse(&Schedule {
            cron: cron.to_owned(),
            time_zone: self.time_zone.clone(),
            ..Schedule::default()
        })
    }

    /// Returns a message that says when the maintenance window opens, or `None` if it is open.
    pub(crate) fn describe_closed_window(&self, now: Timestamp) -> Option<String> {
        // The window is open for one minute after each time of its cron expression, so the search begins a
        // minute ago.
        let last_minute = now.minus(MINUTE);
        match self.parse_window().ok().and_then(|window| window.find_next(last_minute)) {
            Some(start) if start <= now => None,
            Some(start) => Some(format!("the window opens at {}", self.format_time(start))),
            None => Some("the window does not open again".to_owned()),
        }
    }

    pub(crate) fn format_time(&self, time: Timestamp) -> String {
        format_time(time, &self.time_zone).unwrap_or_default()
    }
}

//! Finds, checks and evaluates the `ImagePolicy` with which a service is updated to new images automatically.
//!
//! The policy comes from `x-wharf-update` in the Compose file. If an admin has enabled that, it can also come
//! from the labels of Watchtower, a tool that updates Docker containers.

use crate::{
    error::InvalidValue,
    ids::{Millis, Timestamp},
    model::{ImageLabels, ImagePolicy, Schedule, ServiceSpec},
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

/// Returns the settings of a service that follows new images.
#[must_use]
pub fn find_policy(state: &State, spec: &ServiceSpec) -> Option<ImagePolicy> {
    // Single containers cannot be changed, and a command in the container of another service has no image.
    if spec.run.is_some() || spec.template.container.image.is_empty() {
        return None;
    }
    let mut policy =
        spec.image_policy.as_deref().cloned().or_else(|| read_labels(state.image_labels()?, spec))?;
    // A new image would run a job again, and no rollout would check it.
    policy.report_only |= spec.mode.is_job();
    Some(policy)
}

/// Returns the policy of a service that the admin's label filter, or Watchtower's labels, select.
fn read_labels(settings: &ImageLabels, spec: &ServiceSpec) -> Option<ImagePolicy> {
    let all = [&spec.labels, &spec.template.container.labels];
    let find = |name: &str| all.into_iter().find_map(|labels| labels.get(name));
    let read_flag = |name: &str| Some(is_true(find(&format!("{WATCHTOWER_PREFIX}{name}"))?));
    let is_selected = match settings.filter.split_once('=') {
        Some((name, wanted)) => find(name).is_some_and(|value| value == wanted),
        None => !settings.filter.is_empty() && find(&settings.filter).is_some(),
    };
    let enable = read_flag("enable");
    let is_monitored = read_flag("monitor-only") == Some(true);
    let is_wanted = is_selected || (settings.reads_watchtower && (enable == Some(true) || is_monitored));
    if !is_wanted || enable == Some(false) || read_flag("no-pull") == Some(true) {
        return None;
    }
    // Wharf does not run these commands, which may save data before an update.
    let mut names = all.into_iter().flat_map(|labels| labels.keys());
    let has_hooks = names
        .any(|name| name.strip_prefix(WATCHTOWER_PREFIX).is_some_and(|rest| rest.starts_with("lifecycle.")));
    let cooldown = find(&format!("{WATCHTOWER_PREFIX}cooldown-delay"));
    let min_age = cooldown.map_or(Some(settings.policy.min_age), |text| parse_cooldown(text));
    // `min_age` is `None` if the label is invalid.
    let report_only = settings.policy.report_only || is_monitored || has_hooks || min_age.is_none();
    Some(ImagePolicy { report_only, min_age: min_age.unwrap_or_default(), ..settings.policy.clone() })
}

/// Returns a label of Watchtower in an image that forbids an update without a person. The labels of the
/// service take precedence.
pub(super) fn find_restraining_label<'a>(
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

/// Parses Watchtower's `cooldown-delay`, which also has weeks and months.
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

    /// Says when the window opens, unless it is open.
    pub(super) fn describe_closed_window(&self, now: Timestamp) -> Option<String> {
        let last_minute = now.minus(MINUTE);
        match self.parse_window().ok().and_then(|window| window.find_next(last_minute)) {
            Some(start) if start <= now => None,
            Some(start) => Some(format!("the window opens at {}", self.format_time(start))),
            None => Some("the window does not open again".to_owned()),
        }
    }

    pub(super) fn format_time(&self, time: Timestamp) -> String {
        format_time(time, &self.time_zone).unwrap_or_default()
    }
}

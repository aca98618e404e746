//! Parses and checks the settings of an `ImagePolicy`, and evaluates its maintenance window.

use crate::{
    error::InvalidValue,
    ids::{Millis, Timestamp},
    model::{ImagePolicy, Schedule},
    timetable::{ScheduleError, Timetable, format_time},
    versions::VersionRange,
};
use std::time::Duration;

/// Shortest time between two checks.
const MIN_INTERVAL: Millis = Millis::from_secs(1);
/// Longest interval and age.
pub const MAX_TIME: Millis = Millis::from_days(365);
/// Time for which the window is open after each of its times.
const MINUTE: Duration = Duration::from_secs(60);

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
    pub fn describe_closed_window(&self, now: Timestamp) -> Option<String> {
        // The window is open for one minute after each time of its cron expression, so the search begins a
        // minute ago.
        let last_minute = now.minus(MINUTE);
        match self.parse_window().ok().and_then(|window| window.find_next(last_minute)) {
            Some(start) if start <= now => None,
            Some(start) => Some(format!("the window opens at {}", self.format_time(start))),
            None => Some("the window does not open again".to_owned()),
        }
    }

    /// Formats a time in the time zone of the policy.
    pub fn format_time(&self, time: Timestamp) -> String {
        format_time(time, &self.time_zone).unwrap_or_default()
    }
}

/// Parses a duration of Compose, or whole days.
///
/// # Errors
/// If the text is neither.
pub fn parse_time(text: &str) -> Result<Millis, InvalidValue> {
    if let Some(days) = text.strip_suffix('d').and_then(|days| days.parse::<u64>().ok()) {
        return Ok(Millis::from_days(days));
    }
    let duration = wharf_units::parse_duration(text)
        .map_err(|_| InvalidValue(format!("{text:.40?} is no duration such as 15m, 12h or 3d")))?;
    Ok(duration.into())
}

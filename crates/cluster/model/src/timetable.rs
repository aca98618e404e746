//! Calculates when jobs with a schedule are due.
//!
//! Changes of the local time, such as daylight saving time, follow the rules of cron. A job at a fixed time
//! runs right after the gap if its time does not exist, and once if its time comes twice. A job with `*` or a
//! step in its time follows real time.
//!
//! The rules of time zones differ between versions of the program. So only the leader calculates times, and
//! the state machine gets them in commands.

use crate::{
    ids::{Millis, Timestamp},
    model::Schedule,
};
use croner::{
    Cron,
    parser::{CronParser, FixedTimeRule, Year},
};
use jiff::{
    SignedDuration,
    tz::{TimeZone, TimeZoneDatabase},
};
use thiserror::Error;

/// Largest length of an expression or of the name of a time zone, in bytes.
const MAX_LENGTH: usize = 256;
/// Milliseconds of a second. All due times are whole seconds.
const SECOND: u64 = 1_000;

/// Reason why a schedule is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ScheduleError {
    /// The expression is invalid.
    #[error("is not a valid schedule: {0}")]
    Expression(String),
    /// The time zone does not exist.
    #[error("is not a known time zone")]
    TimeZone,
}

/// Parsed schedule.
#[derive(Clone, Debug)]
pub struct Timetable(Times);

#[derive(Clone, Debug)]
enum Times {
    Calendar(Box<Cron>, TimeZone),
    /// All multiples of this duration since the Unix epoch, so that the times do not depend on the leader.
    Interval(Millis),
}

impl Timetable {
    /// Parses the expression and the time zone of a schedule.
    ///
    /// # Errors
    /// If one of them is invalid, or no date matches the expression.
    pub fn parse(schedule: &Schedule) -> Result<Self, ScheduleError> {
        let invalid = |reason: &str| ScheduleError::Expression(reason.to_owned());
        let zone = find_time_zone(&schedule.time_zone).ok_or(ScheduleError::TimeZone)?;
        let expression = schedule.cron.trim();
        if expression.len() > MAX_LENGTH || !expression.is_ascii() {
            return Err(invalid(&format!("it can have at most {MAX_LENGTH} characters of ASCII")));
        }
        if let Some(interval) = expression.strip_prefix("@every") {
            let interval = parse_interval(interval.trim());
            let interval =
                interval.ok_or_else(|| invalid("@every needs whole seconds, such as 90s or 1h30m"))?;
            return Ok(Timetable(Times::Interval(interval)));
        }
        // `5/15` for `5-59/15` is common in schedules for Kubernetes and for Docker's tools.
        let parser = CronParser::builder().year(Year::Disallowed).sloppy_ranges(true);
        let parser = parser.fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let fields = expression.split_whitespace().count();
        let cron = match expression {
            "@midnight" => parser.parse("@daily"),
            _ if (expression.starts_with('@') && fields == 1) || (5..=6).contains(&fields) => {
                parser.parse(expression)
            }
            _ => return Err(invalid("it needs 5 fields, or 6 with the second first")),
        };
        let cron = cron.map_err(|error| invalid(error.to_string().trim_end_matches('.')))?;
        let timetable = Timetable(Times::Calendar(Box::new(cron), zone));
        timetable.find_next(Timestamp(0)).ok_or_else(|| invalid("no date matches it"))?;
        Ok(timetable)
    }

    /// Returns the first due time that is later than `after`.
    #[must_use]
    pub fn find_next(&self, after: Timestamp) -> Option<Timestamp> {
        match &self.0 {
            Times::Interval(Millis(interval)) => {
                (after.0 / interval + 1).checked_mul(*interval).map(Timestamp)
            }
            Times::Calendar(cron, zone) => {
                let start = jiff::Timestamp::from_second(i64::try_from(after.0 / SECOND).ok()?).ok()?;
                let next = cron.find_next_occurrence(&start.to_zoned_datetime(zone.clone()), false).ok()?;
                u64::try_from(next.timestamp().as_millisecond()).ok().map(Timestamp)
            }
        }
    }

    /// Returns the last due time that is later than `after` and not later than `until`.
    #[must_use]
    pub fn find_last(&self, after: Timestamp, until: Timestamp) -> Option<Timestamp> {
        let find_in_period = |start: Timestamp| self.find_next(start).filter(|next| *next <= until);
        let mut last = find_in_period(after)?;
        // Millions of times may have been missed, so this is a binary search. `last` is always a due time,
        // and no due time is later than `end` and not later than `until`.
        let mut end = until;
        while find_in_period(last).is_some() && last < end {
            let middle = last.plus_millis(end.millis_since(last) / 2);
            match find_in_period(middle) {
                Some(later) => last = later,
                None => end = middle,
            }
        }
        Some(last)
    }
}

/// Returns the first `count` due times after `now` in the schedule's time zone, for users. An invalid
/// schedule has none.
#[must_use]
pub fn format_next_times(schedule: &Schedule, now: Timestamp, count: usize) -> Vec<String> {
    let Ok(timetable) = Timetable::parse(schedule) else { return Vec::new() };
    let times = std::iter::successors(timetable.find_next(now), |time| timetable.find_next(*time));
    times.take(count).filter_map(|time| format_time(time, &schedule.time_zone)).collect()
}

/// Formats a time in the time zone with this name, for users.
pub(crate) fn format_time(time: Timestamp, zone: &str) -> Option<String> {
    let time = jiff::Timestamp::from_millisecond(i64::try_from(time.0).ok()?).ok()?;
    Some(time.to_zoned_datetime(find_time_zone(zone)?).strftime("%a %Y-%m-%d %H:%M:%S %Z").to_string())
}

/// Returns the time zone with a name of the IANA database, or UTC for an empty name.
#[must_use]
pub fn find_time_zone(name: &str) -> Option<TimeZone> {
    match name {
        "" => Some(TimeZone::UTC),
        _ if name.len() > MAX_LENGTH => None,
        _ => TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown()),
    }
}

/// Parses an interval of whole seconds.
fn parse_interval(text: &str) -> Option<Millis> {
    let duration: SignedDuration = text.parse().ok()?;
    let seconds = u64::try_from(duration.as_secs()).ok().filter(|seconds| *seconds > 0)?;
    if duration.subsec_nanos() != 0 {
        return None;
    }
    seconds.checked_mul(SECOND).map(Millis)
}

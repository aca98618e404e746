//! Times in the forms that clients send and expect.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use wharf_units::parse_duration;

use crate::error::ApiError;

/// Time that clients expect for an event that has not happened.
pub(crate) const UNSET: &str = "0001-01-01T00:00:00Z";

/// Returns the current time in nanoseconds since the Unix epoch.
pub(crate) fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// Formats milliseconds since the Unix epoch; 0 means that the event has not happened.
pub(crate) fn rfc3339(millis: u64) -> String {
    let time = i64::try_from(millis).ok().filter(|millis| *millis > 0);
    let time = time.and_then(|millis| Timestamp::from_millisecond(millis).ok());
    time.map_or_else(|| UNSET.to_owned(), |time| time.to_string())
}

/// Formats nanoseconds since the Unix epoch, always with 9 fractional digits, as in logs.
pub(crate) fn rfc3339_nanos(nanos: u64) -> String {
    Timestamp::from_nanosecond(i128::from(nanos))
        .map_or_else(|_| UNSET.to_owned(), |time| format!("{time:.9}"))
}

/// Parses a time of a request, such as `since`. It is a number of seconds since the Unix epoch with an
/// optional fraction, a time in RFC 3339, or a duration before `now`, such as `1h30m`. A time without a time
/// zone is in UTC, and its time of day may be missing. Returns nanoseconds since the Unix epoch.
///
/// # Errors
/// If the text has none of these forms.
pub(crate) fn parse_time(text: &str, now: u64) -> Result<u64, ApiError> {
    let text = text.trim();
    // For an unset time, Go's clients send the year 1, which is a large negative number of seconds.
    if text.starts_with('-') && text.parse::<f64>().is_ok_and(f64::is_finite) {
        return Ok(0);
    }
    if let Some(time) = parse_seconds(text) {
        return Ok(time);
    }
    if let Ok(age) = parse_duration(text) {
        return Ok(now.saturating_sub(u64::try_from(age.as_nanos()).unwrap_or(u64::MAX)));
    }
    let as_utc =
        || text.parse::<DateTime>().ok()?.to_zoned_datetime(TimeZone::UTC).ok().map(|time| time.timestamp());
    let time = text.parse::<Timestamp>().ok().or_else(as_utc);
    let time = time.ok_or_else(|| {
        ApiError::invalid(format!(
            "failed to parse value as time or duration: {text:?}; use seconds since 1970, a time such as 2025-01-31T08:00:00Z, or \
             a duration such as 10m"
        ))
    })?;
    Ok(u64::try_from(time.as_nanosecond()).unwrap_or(0))
}

/// Parses seconds with an optional fraction: `1700000000.5`. Returns nanoseconds.
fn parse_seconds(text: &str) -> Option<u64> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if seconds.is_empty() || !is_number(seconds) || !is_number(fraction) {
        return None;
    }
    // The fraction is cut or extended to 9 digits.
    let nanos: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    let whole = seconds.parse::<u64>().ok()?.checked_mul(1_000_000_000)?;
    whole.checked_add(nanos.parse().ok()?)
}

/// Describes a duration as `docker ps` shows it: `About a minute`, `3 hours`. Scripts parse this text.
pub(crate) fn describe_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let minutes = seconds / 60;
    // Hours are rounded.
    let hours = (seconds + 1800) / 3600;
    match (seconds, minutes, hours) {
        (0, ..) => "Less than a second".to_owned(),
        (1, ..) => "1 second".to_owned(),
        (..60, ..) => format!("{seconds} seconds"),
        (_, 1, _) => "About a minute".to_owned(),
        (_, ..60, _) => format!("{minutes} minutes"),
        (_, _, 1) => "About an hour".to_owned(),
        // The limits are 2 days, 2 weeks, 60 days and 2 years, in hours.
        (_, _, ..48) => format!("{hours} hours"),
        (_, _, ..336) => format!("{} days", hours / 24),
        (_, _, ..1440) => format!("{} weeks", hours / (24 * 7)),
        (_, _, ..17520) => format!("{} months", hours / (24 * 30)),
        _ => format!("{} years", seconds / (3600 * 24 * 365)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn times_have_the_formats_of_docker() {
        assert_eq!(rfc3339(0), UNSET);
        assert_eq!(rfc3339(1_700_000_000_123), "2023-11-14T22:13:20.123Z");
        assert_eq!(rfc3339_nanos(1_700_000_000_000_000_000), "2023-11-14T22:13:20.000000000Z");
        assert_eq!(rfc3339_nanos(1_700_000_000_000_000_012), "2023-11-14T22:13:20.000000012Z");
    }

    #[test]
    fn times_of_requests_are_parsed() {
        const SECOND: u64 = 1_000_000_000;
        let now = 1_700_000_000 * SECOND;
        let parse = |text: &str| parse_time(text, now).unwrap();
        assert_eq!(parse("1700000000"), now);
        assert_eq!(parse("1.5"), SECOND + SECOND / 2);
        assert_eq!(parse("1.000000001"), SECOND + 1);
        assert_eq!(parse("1.0000000019"), SECOND + 1);
        assert_eq!(parse("-62135596800"), 0);
        assert_eq!(parse("1h30m"), now - 5400 * SECOND);
        assert_eq!(parse("1.5s"), now - SECOND * 3 / 2);
        assert_eq!(parse("2023-11-14T22:13:20Z"), now);
        assert_eq!(parse("2023-11-14T23:13:20+01:00"), now);
        assert_eq!(parse("2023-11-14"), now - (22 * 3600 + 13 * 60 + 20) * SECOND);
        for text in ["", "yesterday", "1.2.3", "10x", "h", "99999999999999999999"] {
            assert!(parse_time(text, now).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_are_described_as_by_docker() {
        let describe = |seconds| describe_duration(Duration::from_secs(seconds));
        let expected = [
            (0, "Less than a second"),
            (1, "1 second"),
            (59, "59 seconds"),
            (60, "About a minute"),
            (120, "2 minutes"),
            (3599, "59 minutes"),
            (3600, "About an hour"),
            (5400, "2 hours"),
            (86_400 * 2, "2 days"),
            (86_400 * 14, "2 weeks"),
            (86_400 * 90, "3 months"),
            (86_400 * 365 * 2, "2 years"),
        ];
        for (seconds, text) in expected {
            assert_eq!(describe(seconds), text, "{seconds}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_parsed_without_a_panic(text in "\\PC{0,40}", now: u64) {
            let _ = parse_time(&text, now);
        }
    }
}

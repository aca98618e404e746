//! Formats and parses times.

use jiff::Timestamp;
use std::time::{Duration, UNIX_EPOCH};
use wharf_units::format_short_span;

/// Returns the current time in milliseconds since the epoch.
pub fn now_millis() -> u64 {
    u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// Formats the time since `millis` (since the epoch) in short form: `42s`, `5m`, `3h`, `12d`. Returns an
/// empty string for 0.
pub fn format_age(millis: u64) -> String {
    if millis == 0 {
        return String::new();
    }
    format_short_span(Duration::from_millis(now_millis().saturating_sub(millis)))
}

/// Formats a time in the future or in the past: `in 5m`, `3h ago`.
pub fn format_distance(millis: u64) -> String {
    match millis.checked_sub(now_millis()) {
        Some(rest) => format!("in {}", format_short_span(Duration::from_millis(rest))),
        None => format!("{} ago", format_age(millis)),
    }
}

/// Formats the time at which something is due: `in 5m`, or `now`.
pub fn format_due(millis: u64) -> String {
    if millis <= now_millis() { "now".to_owned() } else { format_distance(millis) }
}

/// Formats milliseconds since the epoch as RFC 3339. Returns an empty string for 0.
pub fn format_timestamp(millis: u64) -> String {
    let millis = i64::try_from(millis).unwrap_or(i64::MAX);
    match Timestamp::from_millisecond(millis) {
        Ok(time) if millis > 0 => time.to_string(),
        _ => String::new(),
    }
}

/// Like [`format_timestamp`], but always with three decimals, so that the times in a column have one width.
pub fn format_exact_time(millis: u64) -> String {
    match Timestamp::from_millisecond(i64::try_from(millis).unwrap_or(i64::MAX)) {
        Ok(time) if millis > 0 => format!("{time:.3}"),
        _ => String::new(),
    }
}

/// Formats nanoseconds since the epoch as RFC 3339 with nine decimals, like the timestamps in Docker's logs.
pub fn format_log_timestamp(nanos: u64) -> String {
    Timestamp::from_nanosecond(i128::from(nanos)).map_or_else(|_| String::new(), |time| format!("{time:.9}"))
}

/// Parses a time in RFC 3339, or a duration before now such as `10m`. Returns milliseconds since the epoch.
///
/// # Errors
/// If the text is neither.
pub fn parse_time(text: &str) -> anyhow::Result<u64> {
    if let Ok(ago) = humantime::parse_duration(text) {
        return Ok(now_millis().saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)));
    }
    match text.parse::<Timestamp>() {
        Ok(time) => Ok(u64::try_from(time.as_millisecond()).unwrap_or(0)),
        Err(_) => anyhow::bail!("\"{text}\" is neither a duration (10m) nor a time (2026-01-31T12:00:00Z)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_and_parsed() {
        assert_eq!(parse_time("1970-01-01T00:00:01Z").unwrap(), 1000);
        assert!(parse_time("10m").unwrap() < now_millis());
        assert!(parse_time("yesterday").unwrap_err().to_string().contains("yesterday"));
        assert_eq!(format_timestamp(1000), "1970-01-01T00:00:01Z");
        assert_eq!(format_log_timestamp(1_000_000_001), "1970-01-01T00:00:01.000000001Z");
        assert_eq!(format_age(0), "");
    }
}

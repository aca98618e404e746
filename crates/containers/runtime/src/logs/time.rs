//! Formats and parses the times in log files: RFC 3339 in UTC with nanoseconds.

use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use wharf_units::to_utc;

/// Appends a time given in nanoseconds since 1970.
pub fn format(out: &mut Vec<u8>, at: u64) {
    // Writing to a vector cannot fail.
    let _ = write!(out, "{:.9}", to_utc(UNIX_EPOCH + Duration::from_nanos(at)));
}

/// Parses a time in UTC and returns nanoseconds since 1970, or `None` if it is invalid.
#[must_use]
pub fn parse(text: &str) -> Option<u64> {
    text.parse::<jiff::Timestamp>().ok()?.as_nanosecond().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_can_be_formatted_and_parsed() {
        for (at, text) in [
            (0, "1970-01-01T00:00:00.000000000Z"),
            (1_709_251_199_000_000_005, "2024-02-29T23:59:59.000000005Z"),
            (1_735_689_600_123_456_789, "2025-01-01T00:00:00.123456789Z"),
        ] {
            let mut out = Vec::new();
            format(&mut out, at);
            assert_eq!(String::from_utf8(out).unwrap(), text);
            assert_eq!(parse(text), Some(at));
        }
        assert_eq!(parse("2026-01-02T03:04:05Z"), parse("2026-01-02T03:04:05.000000000Z"));
        assert_eq!(parse("2026-01-02T03:04:05.5Z"), parse("2026-01-02T03:04:05.500000000Z"));
        for wrong in [
            "",
            "2026",
            "2026-01-02T03:04:05",
            "2026-13-02T03:04:05Z",
            "2026-01-02T03:04:05.Z",
            "+026-01-02T03:04:05Z",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
        for day in (0..200_000).step_by(13) {
            let at = day * 86_400_000_000_000;
            let mut out = Vec::new();
            format(&mut out, at);
            assert_eq!(parse(&String::from_utf8(out).unwrap()), Some(at));
        }
    }
}

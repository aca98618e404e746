//! Converts the times of the system to those of `jiff`, which formats and parses all dates.

use jiff::Timestamp;
use std::time::{SystemTime, UNIX_EPOCH};

/// Converts a time. One before 1970 or after the year 9999 becomes the nearest within these years.
///
/// The result prints as RFC 3339. A precision, as in `{:.3}`, is the number of decimals.
#[must_use]
pub fn to_utc(time: SystemTime) -> Timestamp {
    Timestamp::try_from(time.max(UNIX_EPOCH)).unwrap_or(Timestamp::MAX)
}

/// Formats a time as RFC 3339, in UTC and in whole seconds.
#[must_use]
pub fn format_utc(time: SystemTime) -> String {
    format!("{:.0}", to_utc(time))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn fractions_are_cut_and_each_time_has_a_date() {
        let time = UNIX_EPOCH + Duration::from_micros(1_709_251_199_999_900);
        assert_eq!(format_utc(time), "2024-02-29T23:59:59Z");
        assert_eq!(format!("{:.3}", to_utc(time)), "2024-02-29T23:59:59.999Z");
        assert_eq!(format!("{:.3}", to_utc(UNIX_EPOCH)), "1970-01-01T00:00:00.000Z");
        assert_eq!(format_utc(UNIX_EPOCH - Duration::from_secs(1)), "1970-01-01T00:00:00Z");
        assert!(format_utc(UNIX_EPOCH + Duration::from_millis(u64::MAX)).starts_with("9999-12-"));
    }
}

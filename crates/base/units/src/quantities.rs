//! Numbers with units: durations (`1m30s`), sizes (`64m`) and CPUs (`0.5`).

use std::time::Duration;

/// Amounts of CPU time are stored in billionths of a CPU.
const NANOS_PER_CPU: u64 = 1_000_000_000;

/// Reason why a string is not a valid value. The caller adds the text to the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum UnitError {
    /// The number is missing or malformed.
    #[error("expected {expected}")]
    Malformed {
        /// Description of the expected format.
        expected: &'static str,
    },
    /// A duration's number has no unit.
    #[error("the number has no unit: write {0}s for seconds or {0}ms for milliseconds")]
    MissingUnit(String),
    /// The unit is unknown.
    #[error("unknown unit {unit:?}, expected one of {known}")]
    UnknownUnit { unit: String, known: &'static str },
    /// The value is out of range.
    #[error("the value is too large")]
    TooLarge,
}

// Descriptions of the expected formats, for error messages.
const DURATION_FORM: &str = "a duration such as 10s, 1m30s or 500ms";
const BYTES_FORM: &str = "a size such as 64m, 1.5g or a number of bytes";
const CPUS_FORM: &str = "a number of cpus such as 0.5 or 2";

/// Parses a duration in the format of Go's `time.ParseDuration`, without a sign.
pub fn parse_duration(text: &str) -> Result<Duration, UnitError> {
    let text = text.trim();
    if text.is_empty() {
        return Err(UnitError::Malformed { expected: DURATION_FORM });
    }
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let mut nanos: u128 = 0;
    let mut rest = text;
    while !rest.is_empty() {
        // Each iteration takes one number and its unit: `1m30s` gives `1` and `m`, and leaves `30s`.
        let (number, after_number) =
            split_number(rest).ok_or(UnitError::Malformed { expected: DURATION_FORM })?;
        let unit_length =
            after_number.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after_number.len());
        let (unit, remaining) = after_number.split_at(unit_length);
        let scale: u64 = match unit {
            "ns" => 1,
            // The micro sign and the Greek letter mu look the same.
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60 * 1_000_000_000,
            "h" => 3_600 * 1_000_000_000,
            "" => return Err(UnitError::MissingUnit(number.to_owned())),
            _ => {
                return Err(UnitError::UnknownUnit { unit: unit.to_owned(), known: "ns, us, ms, s, m, h" });
            }
        };
        nanos = nanos.checked_add(multiply(number, scale, DURATION_FORM)?).ok_or(UnitError::TooLarge)?;
        rest = remaining;
    }
    // Go stores durations as i64 nanoseconds. With the same limit, every value can be printed and sent.
    fit_signed(nanos).map(Duration::from_nanos)
}

/// Formats a duration as Go does: `1m30s`, `500ms`, `0s`.
pub fn format_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    if nanos == 0 {
        return "0s".to_owned();
    }
    if nanos < 1_000 {
        return format!("{nanos}ns");
    }
    if nanos < 1_000_000 {
        return format!("{}us", format_decimal(nanos, 1_000));
    }
    if nanos < 1_000_000_000 {
        return format!("{}ms", format_decimal(nanos, 1_000_000));
    }
    let hours = duration.as_secs() / 3_600;
    let minutes = duration.as_secs() / 60 % 60;
    let seconds = format_decimal(nanos % 60_000_000_000, 1_000_000_000);
    match (hours, minutes) {
        (0, 0) => format!("{seconds}s"),
        (0, _) => format!("{minutes}m{seconds}s"),
        _ => format!("{hours}h{minutes}m{seconds}s"),
    }
}

/// Formats a span of time for a sentence, in the largest unit of which it has at least two: `119 s`, `2 min`,
/// `47 h`, `2 days`.
pub fn format_span(span: Duration) -> String {
    let (number, word, _) = round_span(span);
    format!("{number} {word}")
}

/// Formats a span of time as [`format_span`] does, but as one word for a table: `119s`, `2m`, `47h`, `2d`.
pub fn format_short_span(span: Duration) -> String {
    let (number, _, letter) = round_span(span);
    format!("{number}{letter}")
}

/// Rounds a span down. Returns the number, and the word and the letter for its unit.
fn round_span(span: Duration) -> (u64, &'static str, char) {
    let seconds = span.as_secs();
    match seconds {
        0..120 => (seconds, "s", 's'),
        120..7200 => (seconds / 60, "min", 'm'),
        7200..172_800 => (seconds / 3600, "h", 'h'),
        _ => (seconds / 86_400, "days", 'd'),
    }
}

/// Parses a size such as `64m`, `1.5 GiB` or a number of bytes. Units are powers of 1024 in upper or lower
/// case, with or without `b` or `ib`. The result fits the signed 64-bit numbers of the kernel and of Docker's
/// API.
pub fn parse_bytes(text: &str) -> Result<u64, UnitError> {
    parse_unsigned_bytes(text).and_then(|bytes| fit_signed(bytes.into()))
}

/// Parses a size as [`parse_bytes`] does, up to the largest unsigned number.
pub fn parse_unsigned_bytes(text: &str) -> Result<u64, UnitError> {
    let text = text.trim();
    let malformed = UnitError::Malformed { expected: BYTES_FORM };
    let (number, unit) = split_number(text.strip_prefix('+').unwrap_or(text)).ok_or(malformed)?;
    let unit = unit.trim().to_ascii_lowercase();
    let scale: u64 = match unit.as_str() {
        "" | "b" | "ib" => 1,
        "k" | "kb" | "kib" => 1 << 10,
        "m" | "mb" | "mib" => 1 << 20,
        "g" | "gb" | "gib" => 1 << 30,
        "t" | "tb" | "tib" => 1 << 40,
        "p" | "pb" | "pib" => 1 << 50,
        _ => return Err(UnitError::UnknownUnit { unit, known: "b, k, m, g, t, p" }),
    };
    u64::try_from(multiply(number, scale, BYTES_FORM)?).map_err(|_overflow| UnitError::TooLarge)
}

/// Formats a size for people, with about three digits: `9B`, `2.7MiB`, `512MiB`, `4GiB`. It has no space, so
/// it is one word in a table.
pub fn format_bytes(bytes: u64) -> String {
    let units: [(u128, &str); 4] = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let bytes = u128::from(bytes);
    let (scale, unit) = units.into_iter().find(|(scale, _)| bytes >= *scale).unwrap_or((1, "B"));
    let steps: u128 = if bytes < 100 * scale { 10 } else { 1 };
    let rounded = (bytes * steps + scale / 2) / scale;
    format!("{}{unit}", format_decimal(rounded, steps))
}

/// Formats a size without rounding, with the largest unit in which it is a whole number: `2G`, `1536M`,
/// `1000`.
pub fn format_exact_bytes(bytes: u64) -> String {
    for (scale, unit) in [(1u64 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")] {
        if bytes > 0 && bytes.is_multiple_of(scale) {
            return format!("{}{unit}", bytes / scale);
        }
    }
    bytes.to_string()
}

/// Parses a number of CPUs, and returns it in billionths.
pub fn parse_cpus(text: &str) -> Result<u64, UnitError> {
    let text = text.trim();
    let malformed = UnitError::Malformed { expected: CPUS_FORM };
    match split_number(text) {
        Some((number, "")) => fit_signed(multiply(number, NANOS_PER_CPU, CPUS_FORM)?),
        _ => Err(malformed),
    }
}

/// Formats billionths of a CPU as a decimal number.
pub fn format_cpus(nano_cpus: u64) -> String {
    format_decimal(u128::from(nano_cpus), u128::from(NANOS_PER_CPU))
}

/// Returns the value if it also fits into an `i64`.
fn fit_signed(value: u128) -> Result<u64, UnitError> {
    i64::try_from(value).map(i64::unsigned_abs).map_err(|_overflow| UnitError::TooLarge)
}

/// Splits `12.5ms` into `12.5` and `ms`. Returns `None` if there is no digit.
fn split_number(text: &str) -> Option<(&str, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, rest) = text.split_at(end);
    number.contains(|c: char| c.is_ascii_digit()).then_some((number, rest))
}

/// Multiplies a decimal number by `scale` without floating-point arithmetic. The result is rounded down.
/// `form` describes the expected format in errors.
fn multiply(number: &str, scale: u64, form: &'static str) -> Result<u128, UnitError> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') {
        return Err(UnitError::Malformed { expected: form });
    }
    let scale = u128::from(scale);
    let whole: u128 =
        if whole.is_empty() { 0 } else { whole.parse().map_err(|_overflow| UnitError::TooLarge)? };
    // Calculates `0.FRACTION * scale` from the last digit to the first, so that no number of digits can
    // overflow. For `.25` and the scale 1000: (0 + 5 * 1000) / 10 = 500, and then (500 + 2 * 1000) / 10 =
    // 250.
    let scaled_fraction =
        fraction.bytes().rfold(0, |sum, digit| (sum + u128::from(digit - b'0') * scale) / 10);
    whole.checked_mul(scale).and_then(|value| value.checked_add(scaled_fraction)).ok_or(UnitError::TooLarge)
}

/// Formats `value / unit` as a decimal number without trailing zeros: 1050 / 1000 is `1.05`. `unit` must be a
/// power of ten.
fn format_decimal(value: u128, unit: u128) -> String {
    let whole = value / unit;
    let rest = value % unit;
    if rest == 0 {
        return whole.to_string();
    }
    let width = unit.ilog10() as usize;
    format!("{whole}.{rest:0width$}").trim_end_matches('0').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_like_in_go() {
        let cases = [
            ("10s", 10_000),
            ("1m30s", 90_000),
            ("1h", 3_600_000),
            ("500ms", 500),
            ("1.5s", 1_500),
            ("2h45m", 9_900_000),
            ("0", 0),
            ("0s", 0),
        ];
        for (text, millis) in cases {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        assert_eq!(parse_duration("3us").unwrap(), Duration::from_micros(3));
        assert!(matches!(parse_duration("10"), Err(UnitError::MissingUnit(_))));
        assert!(matches!(parse_duration("10 s"), Err(UnitError::UnknownUnit { .. })));
        assert!(matches!(parse_duration("10d"), Err(UnitError::UnknownUnit { .. })));
        for bad in ["", "s", "-1s", "1..2s", ".s", "1s-"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
        assert_eq!(parse_duration("99999999999999999999h"), Err(UnitError::TooLarge));
    }

    #[test]
    fn durations_are_formatted_like_in_go() {
        for text in ["0s", "1ns", "1.5us", "500ms", "1s", "1.5s", "1m30s", "1h0m0s", "2h45m0.25s"] {
            assert_eq!(format_duration(parse_duration(text).unwrap()), text);
        }
    }

    #[test]
    fn spans_have_the_largest_unit_of_which_there_are_two() {
        let spans = [119, 120, 7199, 7200, 172_799, 172_800].map(Duration::from_secs);
        assert_eq!(spans.map(format_span), ["119 s", "2 min", "119 min", "2 h", "47 h", "2 days"]);
        assert_eq!(spans.map(format_short_span), ["119s", "2m", "119m", "2h", "47h", "2d"]);
    }

    #[test]
    fn sizes_are_powers_of_1024() {
        let cases = [
            ("64m", 64 << 20),
            ("64MB", 64 << 20),
            ("64MiB", 64 << 20),
            ("1.5g", 3 << 29),
            ("512", 512),
            ("512b", 512),
            ("1 k", 1024),
            ("2t", 2 << 40),
            ("1.5m", 3 << 19),
            (" +8 MB ", 8 << 20),
            ("64ib", 64),
            ("0.00000095367431640625m", 1),
        ];
        for (text, bytes) in cases {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for bad in ["", "m", "-1m", "1x", "1.2.3m", "9999999999p"] {
            assert!(parse_bytes(bad).is_err(), "{bad}");
        }
        assert_eq!(parse_bytes("8192p"), Err(UnitError::TooLarge));
        assert_eq!(parse_unsigned_bytes("8192p"), Ok(1 << 63));
    }

    #[test]
    fn sizes_are_formatted_rounded_or_exactly() {
        assert_eq!([0, 1023, 1024, 2800 << 10].map(format_bytes), ["0B", "1023B", "1KiB", "2.7MiB"]);
        assert_eq!([512 << 20, 3 << 29, u64::MAX].map(format_bytes), ["512MiB", "1.5GiB", "16777216TiB"]);
        assert_eq!([0, 1025, 2048, 3 << 29].map(format_exact_bytes), ["0", "1025", "2K", "1536M"]);
    }

    #[test]
    fn cpus_are_parsed_exactly() {
        assert_eq!(parse_cpus("0.5"), Ok(500_000_000));
        assert_eq!(parse_cpus("2"), Ok(2_000_000_000));
        assert_eq!(parse_cpus("0.000000001"), Ok(1));
        assert_eq!(parse_cpus(".1"), Ok(100_000_000));
        assert!(parse_cpus("half").is_err());
        assert!(parse_cpus("1cpu").is_err());
        assert_eq!(format_cpus(1_250_000_000), "1.25");
        assert_eq!(format_cpus(2_000_000_000), "2");
    }
}

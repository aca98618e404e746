//! Converts scalars without quotes to text, where a key accepts strings, numbers and booleans, such as in
//! `environment`.
//!
//! Docker Compose parses such a number and prints it again, so `1.10` becomes `1.1` and `0x10` becomes `16`.
//! Wharf keeps the text as written. The `format_*` functions imitate Docker Compose only so that the caller
//! can warn about the difference.

use crate::tree::is_bool;

/// Text for a scalar without quotes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ScalarText {
    pub(super) text: String,
    /// Text that Docker Compose passes on, if it differs.
    pub(super) in_docker: Option<String>,
}

/// Returns the text for a scalar without quotes. Booleans are written in lower case, as by Docker Compose.
/// Numbers keep their notation: `1.10` can be a version, which would be damaged by a conversion.
pub(super) fn convert_scalar(text: &str) -> ScalarText {
    if is_bool(text) {
        return ScalarText { text: text.to_ascii_lowercase(), in_docker: None };
    }
    let in_docker = format_number(text).filter(|number| number != text);
    ScalarText { text: text.to_owned(), in_docker }
}

/// Returns how Docker Compose writes a number, or `None` if Docker Compose does not read the scalar as a
/// number.
fn format_number(text: &str) -> Option<String> {
    let (sign, unsigned) = match text.as_bytes().first()? {
        b'-' => ("-", &text[1..]),
        b'+' => ("", &text[1..]),
        _ => ("", text),
    };
    match unsigned {
        ".inf" | ".Inf" | ".INF" => return Some(format!("{}Inf", if sign.is_empty() { "+" } else { sign })),
        // NaN cannot have a sign.
        ".nan" | ".NaN" | ".NAN" if unsigned.len() == text.len() => return Some("NaN".to_owned()),
        _ => {}
    }
    if unsigned.starts_with('.') {
        return format_float(sign, unsigned);
    }
    if !unsigned.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    // Underscores separate digits.
    let digits = unsigned.replace('_', "");
    format_integer(sign, &digits).or_else(|| format_float(sign, &digits))
}

/// Returns an integer in decimal notation, such as `16` for `0x10` and `8` for `010`. Returns `None` if
/// `digits` is not an integer, or if it does not fit into 64 bits.
fn format_integer(sign: &str, digits: &str) -> Option<String> {
    let radix_prefixes = [("0x", 16), ("0X", 16), ("0o", 8), ("0O", 8), ("0b", 2), ("0B", 2), ("0", 8)];
    let prefixed =
        radix_prefixes.iter().find_map(|(prefix, radix)| Some((digits.strip_prefix(prefix)?, *radix)));
    // A single zero is a decimal number.
    let (digits, radix) = prefixed.filter(|(rest, _)| !rest.is_empty()).unwrap_or((digits, 10));
    // `from_str_radix` would accept a sign.
    if !digits.chars().all(|c| c.is_digit(radix)) {
        return None;
    }
    let number = u64::from_str_radix(digits, radix).ok()?;
    let is_in_range = sign.is_empty() || number <= i64::MIN.unsigned_abs();
    if !is_in_range {
        return None;
    }
    // `-0` loses its sign.
    Some(if number == 0 { "0".to_owned() } else { format!("{sign}{number}") })
}

/// Formats a floating-point number as Go does: with an exponent from one million on, and below 0.0001. For
/// example, `1.10` becomes `1.1`, and `1500000.0` becomes `1.5e+06`.
fn format_float(sign: &str, digits: &str) -> Option<String> {
    if !digits.chars().all(|c| c.is_ascii_digit() || matches!(c, '.' | 'e' | 'E' | '+' | '-')) {
        return None;
    }
    let number: f64 = digits.parse().ok().filter(|number: &f64| number.is_finite())?;
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e')?;
    let exponent: i32 = exponent.parse().ok()?;
    Some(if (-4..6).contains(&exponent) {
        format!("{sign}{number}")
    } else {
        let exponent_sign = if exponent < 0 { '-' } else { '+' };
        format!("{sign}{mantissa}e{exponent_sign}{:02}", exponent.unsigned_abs())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The texts on the right are the output of `docker compose config`.
    #[test]
    fn scalars_become_text_and_differences_from_docker_are_known() {
        for (text, expected) in
            [("True", "true"), ("FALSE", "false"), ("yes", "yes"), ("on", "on"), ("No", "No")]
        {
            assert_eq!(convert_scalar(text), ScalarText { text: expected.to_owned(), in_docker: None });
        }
        let differing = [
            ("1.10", "1.1"),
            ("0644", "420"),
            ("1e3", "1000"),
            ("0x1F", "31"),
            ("-0x1F", "-31"),
            ("0o17", "15"),
            ("0b101", "5"),
            ("1_000", "1000"),
            ("0x_1F", "31"),
            (".5", "0.5"),
            ("-.5", "-0.5"),
            ("1.", "1"),
            ("+5", "5"),
            ("-0", "0"),
            ("-0.0", "-0"),
            ("089", "89"),
            ("1e6", "1e+06"),
            ("1e-7", "1e-07"),
            ("0.00001", "1e-05"),
            ("12345678.5", "1.23456785e+07"),
            ("123456789012345678901", "1.2345678901234568e+20"),
            ("-9223372036854775809", "-9.223372036854776e+18"),
            ("0777777777777777777777777", "7.777777777777778e+23"),
            (".inf", "+Inf"),
            ("-.INF", "-Inf"),
            (".NaN", "NaN"),
        ];
        for (text, in_docker) in differing {
            let expected = ScalarText { text: text.to_owned(), in_docker: Some(in_docker.to_owned()) };
            assert_eq!(convert_scalar(text), expected);
        }
        let equal = [
            "0",
            "5",
            "0.1",
            "0.0001",
            "18446744073709551615",
            "-9223372036854775808",
            "1e309",
            "1.2.3",
            "12:30",
            "2024-01-02",
            "1,000",
            "0x",
            "0o",
            "0x1p3",
            "1e",
            "e1",
            "_1",
            "._5",
            "-",
            "+",
            ".",
            "inf",
            "nan",
            "Infinity",
            "+.nan",
            "",
        ];
        for text in equal {
            assert_eq!(convert_scalar(text), ScalarText { text: text.to_owned(), in_docker: None }, "{text}");
        }
    }
}

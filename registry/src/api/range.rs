//! Parses the Range header of a download and the Content-Range header of a chunk.

use std::ops::Range;

/// Range that a client requests.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RequestedRange {
    /// The entire content: the header is missing or can be ignored (several ranges, other units).
    All,
    /// This range.
    Part(Range<u64>),
    /// A range outside the content.
    Unsatisfiable,
}

/// Parses a Range header for content of `size` bytes.
pub(super) fn parse_range(header: Option<&str>, size: u64) -> RequestedRange {
    let Some((first, last)) = header.and_then(|h| h.strip_prefix("bytes=")).and_then(|h| h.split_once('-'))
    else {
        return RequestedRange::All;
    };
    let range = match (parse_number(first.trim()), parse_number(last.trim())) {
        // `FIRST-LAST` includes both ends.
        (Some(first), Some(last)) if first <= last => first..last.saturating_add(1).min(size),
        // `FIRST-` means up to the end.
        (Some(first), None) if last.trim().is_empty() => first..size,
        // `-N` means the last N bytes.
        (None, Some(suffix)) if first.trim().is_empty() => size.saturating_sub(suffix)..size,
        _ => return RequestedRange::All,
    };
    if range.is_empty() { RequestedRange::Unsatisfiable } else { RequestedRange::Part(range) }
}

/// Parses a chunk's Content-Range, `FIRST-LAST` including both ends, to its offset and length. Also accepts
/// the usual HTTP form, `bytes FIRST-LAST/SIZE`.
pub(super) fn parse_content_range(header: &str) -> Option<(u64, u64)> {
    let header = header.strip_prefix("bytes ").unwrap_or(header);
    let header = header.split_once('/').map_or(header, |(range, _)| range);
    let (first, last) = header.split_once('-')?;
    let first = parse_number(first)?;
    let last = parse_number(last)?;
    Some((first, last.checked_sub(first)?.checked_add(1)?))
}

/// Parses a number of digits only; `str::parse` also accepts a sign.
fn parse_number(text: &str) -> Option<u64> {
    if text.bytes().all(|b| b.is_ascii_digit()) { text.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_headers_of_downloads_are_parsed() {
        assert_eq!(parse_range(None, 10), RequestedRange::All);
        assert_eq!(parse_range(Some("bytes=0-0"), 10), RequestedRange::Part(0..1));
        assert_eq!(parse_range(Some("bytes=2-"), 10), RequestedRange::Part(2..10));
        assert_eq!(parse_range(Some("bytes=-3"), 10), RequestedRange::Part(7..10));
        assert_eq!(parse_range(Some("bytes=-30"), 10), RequestedRange::Part(0..10));
        assert_eq!(parse_range(Some("bytes=5-99999999999999999"), 10), RequestedRange::Part(5..10));
        assert_eq!(parse_range(Some("bytes=0-18446744073709551615"), 10), RequestedRange::Part(0..10));
        assert_eq!(parse_range(Some("bytes=10-"), 10), RequestedRange::Unsatisfiable);
        assert_eq!(parse_range(Some("bytes=-0"), 10), RequestedRange::Unsatisfiable);
        assert_eq!(parse_range(Some("bytes=0-0"), 0), RequestedRange::Unsatisfiable);
        for ignored in
            ["bytes=0-1,3-4", "bytes=5-2", "bytes=-", "bytes=a-b", "lines=1-2", "bytes=+1-2", "bytes="]
        {
            assert_eq!(parse_range(Some(ignored), 10), RequestedRange::All, "{ignored}");
        }
    }

    #[test]
    fn content_range_headers_of_chunks_are_parsed() {
        assert_eq!(parse_content_range("0-9"), Some((0, 10)));
        assert_eq!(parse_content_range("bytes 5-5/*"), Some((5, 1)));
        for bad in ["", "5", "5-", "9-5", "-5", "a-b", "0-18446744073709551615", "0--1"] {
            assert_eq!(parse_content_range(bad), None, "{bad}");
        }
    }
}

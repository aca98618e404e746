//! Normalizes paths, so that a task cannot take a request for another path than its route did.

use http::{StatusCode, Uri, request::Parts};
use percent_encoding::percent_decode_str;

use super::Refusal;

/// Path without `.`, `..` and empty segments.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NormalPath {
    /// Form for the task. Letters and digits are not encoded.
    pub encoded: String,
    /// Decoded, as most servers read it: `%2F` is not a separator.
    pub strict: String,
    /// Decoded, as some servers read it: `%2F` and `\` are separators, and a segment ends at a semicolon.
    pub loose: String,
}

/// Normalizes a path. Returns `None` if all its forms equal it.
///
/// # Errors
/// If servers disagree about the directory that the path means.
pub fn normalize_path(path: &str) -> Result<Option<NormalPath>, &'static str> {
    if !path.starts_with('/') || path.contains("%00") {
        return Err("the path does not begin with /, or has a null byte");
    }
    if !path.as_bytes().windows(2).any(|pair| matches!(pair, b"//" | b"/." | [_, b'%' | b'\\' | b';'])) {
        return Ok(None);
    }
    let mut segments = Vec::new();
    let mut is_directory = false;
    for segment in path[1..].split('/') {
        let decoded = percent_decode_str(segment).decode_utf8_lossy();
        is_directory = matches!(&*decoded, "" | "." | "..");
        if decoded == ".." {
            segments.pop();
        } else if !is_directory {
            segments.push((segment, decoded));
        }
    }
    let mut normal = NormalPath::default();
    for (segment, decoded) in segments
        .iter()
        .map(|(segment, decoded)| (*segment, &**decoded))
        .chain(is_directory.then_some(("", "")))
    {
        normal.encoded.extend(["/", &decode_unreserved(segment)]);
        normal.strict.extend(["/", &decoded.replace('/', "%2F")]);
        for part in decoded.split(['/', '\\']).filter_map(|part| part.split(';').next()) {
            if matches!(part, "." | "..") {
                return Err("the path hides the segment ..");
            }
            normal.loose.extend([if normal.loose.ends_with('/') { "" } else { "/" }, part]);
        }
    }
    Ok(Some(normal))
}

/// Decodes the characters that mean the same with and without encoding (RFC 3986, 6.2.2.2).
fn decode_unreserved(segment: &str) -> String {
    let mut parts = segment.split('%');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let code = part
            .split_at_checked(2)
            .filter(|(digits, _)| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
        match code.and_then(|(digits, rest)| Some((u8::from_str_radix(digits, 16).ok()?, rest))) {
            Some((byte, rest)) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => {
                text.extend([char::from(byte)].into_iter().chain(rest.chars()));
            }
            Some(_) => text.extend(["%", part]),
            // A sign without its digits must not form a code with what was decoded after it.
            None => text.extend(["%25", part]),
        }
    }
    text
}

/// Replaces the path of a request, and keeps its query.
pub(crate) fn replace_path(head: &mut Parts, path: &str) -> Result<(), Refusal> {
    let slash = if path.starts_with('/') { "" } else { "/" };
    let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let target = http::uri::PathAndQuery::try_from(format!("{slash}{path}{query}"));
    head.uri =
        Uri::from(target.map_err(|_| Refusal::new(StatusCode::BAD_REQUEST, "the changed path is invalid"))?);
    Ok(())
}

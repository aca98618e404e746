//! Normalizes the paths of requests, so that the proxy's routing and the task agree on which path is meant.
//! Otherwise, a request such as `/public/../admin` could bypass the login of the route for `/admin`.

use std::borrow::Cow;

use http::{StatusCode, Uri, request::Parts};
use percent_encoding::percent_decode_str;

use super::Refusal;

/// Path without `.`, `..` and empty segments, in three forms. For `/x/../%61;v=1/b%2Fc`, they are:
///
/// | form | path |
/// |---|---|
/// | `encoded` | `/a;v=1/b%2Fc` |
/// | `strict` | `/a;v=1/b%2Fc` |
/// | `loose` | `/a/b/c` |
#[derive(Debug, Default, PartialEq, Eq)]
pub struct NormalPath {
    /// Form that is sent to the task. It keeps the client's percent-encoding, except for letters, digits and
    /// `-._~`.
    pub encoded: String,
    /// Decoded, as most servers read it: `%2F` is not a separator.
    pub strict: String,
    /// Decoded, as some servers read it: `%2F` and `\` are separators, and a segment ends at a semicolon.
    pub loose: String,
}

/// Normalizes a path. Returns `None` if the path has nothing to normalize, so that all three forms would
/// equal it.
///
/// # Errors
/// If the path does not begin with `/`, contains a null byte, or has a `.` or `..` segment that only some
/// servers would see, as in `/a/..;/b`.
pub fn normalize_path(path: &str) -> Result<Option<NormalPath>, &'static str> {
    if !path.starts_with('/') || path.contains("%00") {
        return Err("the path does not begin with /, or has a null byte");
    }
    let may_change =
        path.as_bytes().windows(2).any(|pair| matches!(pair, b"//" | b"/." | [_, b'%' | b'\\' | b';']));
    if !may_change {
        return Ok(None);
    }
    // The remaining segments, each in its original and its decoded form.
    let mut segments = Vec::new();
    let mut ends_with_slash = false;
    for segment in path[1..].split('/') {
        let decoded = percent_decode_str(segment).decode_utf8_lossy();
        let is_name = !matches!(&*decoded, "" | "." | "..");
        ends_with_slash = !is_name;
        if is_name {
            segments.push((segment, decoded));
        } else if decoded == ".." {
            segments.pop();
        }
    }
    // An empty last segment produces the trailing slash.
    if ends_with_slash {
        segments.push(("", Cow::Borrowed("")));
    }
    let mut normal = NormalPath::default();
    for (segment, decoded) in segments {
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

/// Decodes the characters that mean the same with and without encoding (RFC 3986, 6.2.2.2): `%61%20b` becomes
/// `a%20b`.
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
            // A `%` without two hex digits is encoded. Otherwise it could form a new escape with decoded
            // characters: `%%32e` would become `%2e`.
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

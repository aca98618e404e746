//! Middleware that decides whether a response is compressed with gzip, and adjusts its headers.
//! `ResponseBody` does the compression.

use http::{HeaderValue, Method, Response, StatusCode, header, request::Parts};
use http_body::Body;

use crate::body::ResponseBody;

/// Prefixes of media types that are not compressed: their content is compressed already, or is a stream whose
/// messages must not be delayed.
const UNSUITABLE_TYPES: [&str; 8] = [
    "application/grpc",
    "text/event-stream",
    "image/",
    "video/",
    "audio/",
    "font/woff",
    "application/zip",
    "application/gzip",
];

/// Returns whether `Accept-Encoding` lists gzip, as in `br, gzip;q=0.8`. The weight `q=0` refuses it. The
/// response to `HEAD` has no body to compress.
pub(super) fn accepts_gzip(head: &Parts) -> bool {
    let values = head.headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    let mut encodings = values
        .flat_map(|value| value.split(','))
        .map(|encoding| encoding.split_once(';').unwrap_or((encoding, "")));
    let is_refused =
        |weight: &str| weight.trim().strip_prefix("q=").is_some_and(|number| number.parse() == Ok(0.0f32));
    head.method != Method::HEAD
        && encodings.any(|(name, weight)| name.trim().eq_ignore_ascii_case("gzip") && !is_refused(weight))
}

/// Returns whether a response would be compressed for a client that accepts gzip.
fn is_compressible(response: &Response<ResponseBody>, min_bytes: u64, excluded_types: &[String]) -> bool {
    let read = |name| {
        response
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
            .to_ascii_lowercase()
    };
    let media_type = read(header::CONTENT_TYPE);
    // Unlike other images, SVG is text.
    let has_suitable_type = media_type.starts_with("image/svg")
        || !UNSUITABLE_TYPES.iter().any(|start| media_type.starts_with(start));
    has_suitable_type
        && !excluded_types.iter().any(|excluded| media_type.starts_with(excluded))
        && read(header::CONTENT_ENCODING).is_empty()
        && !read(header::CACHE_CONTROL).contains("no-transform")
        && response.status() != StatusCode::PARTIAL_CONTENT
        && !response.body().is_end_stream()
        && response.body().size_hint().exact().is_none_or(|size| size >= min_bytes)
}

pub(super) fn apply(
    response: &mut Response<ResponseBody>,
    accepts_gzip: bool,
    min_bytes: u64,
    excluded_types: &[String],
) {
    if !is_compressible(response, min_bytes, excluded_types) {
        return;
    }
    let headers = response.headers_mut();
    // Caches need `Vary` on the uncompressed variant, too.
    headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    if accepts_gzip {
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::ACCEPT_RANGES);
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        // Compression changes the bytes, so a strong ETag (`"abc"`) is turned into a weak one (`W/"abc"`).
        let strong = headers.get(header::ETAG).filter(|tag| tag.as_bytes().starts_with(b"\""));
        if let Some(weak) =
            strong.and_then(|tag| HeaderValue::try_from([b"W/", tag.as_bytes()].concat()).ok())
        {
            headers.insert(header::ETAG, weak);
        }
        response.body_mut().compress();
    }
}

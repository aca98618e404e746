//! Repairs requests that nginx or Traefik pass on, but hyper refuses. hyper has no setting to accept such
//! requests, so their bytes are changed before it reads them. hyper then checks the result like any other
//! request, and only its view of a request reaches a task.
//!
//! * `text`: headers of HTTP/1; `frames`: frames of HTTP/2

mod frames;
mod text;

pub use frames::repair_frame;
pub(super) use frames::{Frame, measure_frame};
pub use text::repair_head;
pub(super) use text::{HeadSearch, Search};

use percent_encoding::percent_encode_byte;

/// Percent-encodes the bytes of a path and query that hyper refuses, although their meaning is clear. For
/// example, `/a?b=<c>` becomes `/a?b=%3Cc%3E`. Returns `None` if there are no such bytes.
fn repair_target(target: &[u8]) -> Option<Vec<u8>> {
    let is_utf8 = std::str::from_utf8(target).is_ok();
    if is_utf8 && !target.iter().any(|byte| matches!(byte, b'"' | b'<' | b'>' | b'`')) {
        return None;
    }
    let mut repaired = Vec::new();
    let mut is_query = false;
    for &byte in target {
        is_query |= byte == b'?';
        let is_refused = match byte {
            b'<' | b'>' => true,
            b'"' => is_query,
            b'`' => !is_query,
            _ => !is_utf8 && !byte.is_ascii(),
        };
        if is_refused {
            repaired.extend(percent_encode_byte(byte).bytes());
        } else {
            repaired.push(byte);
        }
    }
    (repaired != target).then_some(repaired)
}

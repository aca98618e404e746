//! Finds the end of a request's header in HTTP/1, and repairs two things that hyper would refuse: unescaped
//! bytes in the target, and folded lines. A folded line begins with white space, and continues the previous
//! line.

use super::repair_target;

/// Headers that decide where a request ends or goes. They are never unfolded, because a load balancer could
/// interpret their folded form differently, which allows request smuggling.
const DECISIVE_HEADERS: [&[u8]; 3] = [b"content-length", b"transfer-encoding", b"host"];

/// Search for the end of a header whose bytes arrive in parts. It looks at each byte once.
#[derive(Default)]
pub(in crate::connection) struct HeadSearch {
    /// Number of bytes that were already searched.
    searched: usize,
    line_start: usize,
}

/// Result of a search.
pub(in crate::connection) enum Search {
    /// The header has this length.
    Found(usize),
    Incomplete,
    /// The bytes are not a request, so waiting for their end would only delay the refusal.
    Invalid,
}

impl HeadSearch {
    /// Continues the search. `bytes` begin with the request line, and with all bytes of earlier calls.
    pub(in crate::connection) fn resume(&mut self, bytes: &[u8]) -> Search {
        if bytes.first().is_some_and(|byte| !byte.is_ascii_graphic()) {
            return Search::Invalid;
        }
        while let Some(offset) = bytes[self.searched..].iter().position(|byte| *byte == b'\n') {
            let line = &bytes[self.line_start..self.searched + offset];
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            self.searched += offset + 1;
            if line.is_empty() {
                return Search::Found(self.searched);
            }
            if self.line_start == 0 && !line.ends_with(b" HTTP/1.1") && !line.ends_with(b" HTTP/1.0") {
                return Search::Invalid;
            }
            self.line_start = self.searched;
        }
        self.searched = bytes.len();
        Search::Incomplete
    }
}

/// Returns the repaired form of a request's whole header, or `None` if it needs no repair or must not be
/// repaired.
#[must_use]
pub fn repair_head(head: &[u8]) -> Option<Vec<u8>> {
    let (request_line, fields) = head.split_at(head.iter().position(|byte| *byte == b'\n')? + 1);
    let target_start = request_line.iter().position(|byte| *byte == b' ')? + 1;
    let target_end = request_line.iter().rposition(|byte| *byte == b' ')?;
    let target = request_line.get(target_start..target_end)?;
    let new_target = repair_target(target);
    let new_fields = unfold_lines(fields);
    (new_target.is_some() || new_fields.is_some()).then(|| {
        let target = new_target.as_deref().unwrap_or(target);
        let fields = new_fields.as_deref().unwrap_or(fields);
        [&request_line[..target_start], target, &request_line[target_end..], fields].concat()
    })
}

/// Joins each folded line to the previous line (RFC 9112, 5.2), so that `A: b\r\n c\r\n` becomes `A: b
/// c\r\n`. Returns `None` if no line is folded, or if a fold is unsafe. hyper then refuses the fold.
fn unfold_lines(fields: &[u8]) -> Option<Vec<u8>> {
    let is_folded = |line: &[u8]| matches!(line.first(), Some(b' ' | b'\t'));
    let is_decisive = |line: &[u8]| {
        let name = line.split(|byte| *byte == b':').next().unwrap_or_default().trim_ascii();
        DECISIVE_HEADERS.iter().any(|decisive| name.eq_ignore_ascii_case(decisive))
    };
    let lines = || fields.split_inclusive(|byte| *byte == b'\n');
    if !lines().any(is_folded) {
        return None;
    }
    let mut joined = Vec::with_capacity(fields.len());
    let mut may_continue = false;
    for line in lines() {
        if !is_folded(line) {
            may_continue = line.contains(&b':') && !is_decisive(line);
            joined.extend_from_slice(line);
            continue;
        }
        // A line of only white space is unsafe, too, because other parsers may take it for the end of the
        // header.
        if !may_continue || is_decisive(line) || line.trim_ascii().is_empty() {
            return None;
        }
        // Replace the previous line's ending with a space.
        joined.pop();
        joined.pop_if(|byte| *byte == b'\r');
        joined.push(b' ');
        joined.extend(line.iter().skip_while(|byte| matches!(byte, b' ' | b'\t')));
    }
    Some(joined)
}

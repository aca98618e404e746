//! Splits a stream of output into lines.

use crate::logs::MAX_LINE;

/// Buffer capacity that is kept for the next line, in bytes.
const KEPT_CAPACITY: usize = 32 << 10;

/// Buffer for an incomplete line.
#[derive(Default)]
pub(crate) struct LineSplitter {
    partial: Vec<u8>,
}

impl LineSplitter {
    /// Passes every complete line, or piece of a line that exceeds [`MAX_LINE`], to `each`, and buffers the
    /// rest.
    pub(crate) fn push(&mut self, mut bytes: &[u8], mut each: impl FnMut(&[u8])) {
        while !bytes.is_empty() {
            let free_bytes = MAX_LINE - self.partial.len();
            let head = &bytes[..bytes.len().min(free_bytes)];
            let newline = head.iter().position(|b| *b == b'\n');
            let taken = newline.map_or(head.len(), |n| n + 1);
            let is_complete = newline.is_some() || taken == free_bytes;
            if is_complete && self.partial.is_empty() {
                each(&head[..taken]);
            } else {
                self.partial.extend_from_slice(&head[..taken]);
                if is_complete {
                    each(&self.partial);
                    self.partial.clear();
                    self.partial.shrink_to(KEPT_CAPACITY);
                }
            }
            bytes = &bytes[taken..];
        }
    }

    /// Passes the rest to `each` at the end of the stream.
    pub(crate) fn finish(&mut self, mut each: impl FnMut(&[u8])) {
        if !self.partial.is_empty() {
            each(&self.partial);
            self.partial = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(pieces: &[&[u8]]) -> Vec<Vec<u8>> {
        let mut lines = LineSplitter::default();
        let mut out = Vec::new();
        for piece in pieces {
            lines.push(piece, |l| out.push(l.to_vec()));
        }
        lines.finish(|l| out.push(l.to_vec()));
        out
    }

    #[test]
    fn chunks_are_split_into_lines() {
        assert_eq!(split(&[b"a\nb", b"c\n", b"\n", b"d"]), [&b"a\n"[..], b"bc\n", b"\n", b"d"]);
    }

    #[test]
    fn lines_are_split_at_the_largest_length() {
        let long = vec![b'x'; MAX_LINE * 2 + 10];
        let out = split(&[&long[..100], &long[100..], b"\n"]);
        let lengths: Vec<usize> = out.iter().map(Vec::len).collect();
        assert_eq!(lengths, [MAX_LINE, MAX_LINE, 11]);
        assert!(out[2].ends_with(b"\n") && !out[0].ends_with(b"\n"));
        let whole = [&long[..20_000], b"\n"].concat();
        assert_eq!(split(&[&whole[..9000], &whole[9000..]]), [whole]);
    }
}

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
            // The current line is complete at its line feed, or when it has reached `MAX_LINE`.
            let free_bytes = MAX_LINE - self.partial.len();
            let fitting = &bytes[..bytes.len().min(free_bytes)];
            let line_feed = fitting.iter().position(|byte| *byte == b'\n');
            let (piece, rest) = bytes.split_at(line_feed.map_or(fitting.len(), |index| index + 1));
            let is_complete = line_feed.is_some() || piece.len() == free_bytes;
            if !is_complete {
                self.partial.extend_from_slice(piece);
            } else if self.partial.is_empty() {
                // The whole line is in `bytes`, so it need not be copied.
                each(piece);
            } else {
                self.partial.extend_from_slice(piece);
                each(&self.partial);
                self.partial.clear();
                self.partial.shrink_to(KEPT_CAPACITY);
            }
            bytes = rest;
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

//! Detects the key sequence that detaches a client from a terminal, such as Docker's `ctrl-p,ctrl-q`.
//!
//! The input arrives in pieces, and the sequence is searched with the algorithm of Knuth, Morris and Pratt.

use crate::Invalid;

/// Detector of the detach key sequence in typed input.
#[derive(Debug, Clone, Default)]
pub struct DetachKeys {
    sequence: Vec<u8>,
    /// Entry `n - 1` says how many bytes remain matched if a mismatch follows `n` matched bytes. That is the
    /// length of the longest proper suffix of these bytes which is also a prefix of the sequence. For
    /// `a,a,b`: 0, 1, 0.
    fallback_lengths: Vec<usize>,
    /// Number of bytes of the sequence that the latest input ends with. It is less than the length of the
    /// sequence.
    matched: usize,
}

/// Typed input after filtering.
#[derive(Debug, PartialEq, Eq)]
pub struct FilteredInput {
    /// Bytes to forward.
    pub input: Vec<u8>,
    /// Set if the detach keys were typed after these bytes. What follows the keys is dropped.
    pub is_detached: bool,
}

impl DetachKeys {
    /// Parses keys in Docker's format: `ctrl-p,ctrl-q`, `ctrl-\`, `q`. An empty string disables detaching.
    ///
    /// # Errors
    /// If a key is invalid.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        let parse_key = |name: &str| {
            let invalid = || {
                let reason = format!("{name:?} is not a valid key; use letters and ctrl-KEY, such as ctrl-p");
                Invalid::new("detach-keys", reason)
            };
            match (name.strip_prefix("ctrl-"), name.as_bytes()) {
                (None, [byte]) if byte.is_ascii_graphic() => Ok(*byte),
                (Some(rest), _) => match rest.as_bytes() {
                    [byte] if matches!(byte.to_ascii_uppercase(), b'@'..=b'_') => {
                        // Terminals send the lowest five bits of a key that is pressed with Ctrl.
                        Ok(byte.to_ascii_uppercase() & 0x1f)
                    }
                    _ => Err(invalid()),
                },
                (None, _) => Err(invalid()),
            }
        };
        if text.is_empty() {
            return Ok(DetachKeys::default());
        }
        let sequence = text.split(',').map(parse_key).collect::<Result<Vec<u8>, _>>()?;
        Ok(DetachKeys { fallback_lengths: compute_fallback_lengths(&sequence), sequence, matched: 0 })
    }

    /// Removes the detach keys from typed bytes. Bytes that may be the start of the sequence are held back
    /// until more input arrives.
    pub fn filter(&mut self, typed: &[u8]) -> FilteredInput {
        let mut input = Vec::with_capacity(typed.len() + self.matched);
        for byte in typed {
            // On a mismatch, the sequence may still begin within the bytes that are held back, as `a,a,b`
            // does in `a,a,a,b`. So only the bytes before that beginning are forwarded.
            while self.matched > 0 && self.sequence.get(self.matched) != Some(byte) {
                let still_matched = self.fallback_lengths[self.matched - 1];
                input.extend_from_slice(&self.sequence[..self.matched - still_matched]);
                self.matched = still_matched;
            }
            if self.sequence.get(self.matched) != Some(byte) {
                input.push(*byte);
                continue;
            }
            self.matched += 1;
            if self.matched == self.sequence.len() {
                self.matched = 0;
                return FilteredInput { input, is_detached: true };
            }
        }
        FilteredInput { input, is_detached: false }
    }
}

/// Returns the field `fallback_lengths` of [`DetachKeys`], in linear time.
fn compute_fallback_lengths(sequence: &[u8]) -> Vec<usize> {
    let mut fallback_lengths: Vec<usize> = Vec::with_capacity(sequence.len());
    for (index, byte) in sequence.iter().enumerate() {
        // Start with the prefix that ends at the previous byte, and shorten it until this byte continues it.
        let mut length = fallback_lengths.last().copied().unwrap_or(0);
        while length > 0 && sequence[length] != *byte {
            length = fallback_lengths[length - 1];
        }
        // The first byte matches itself, but a single byte has no proper suffix.
        fallback_lengths.push(if index > 0 && sequence[length] == *byte { length + 1 } else { 0 });
    }
    fallback_lengths
}

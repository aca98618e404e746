//! Measures and cuts texts in the cells of a terminal. Letters of Chinese and Japanese take two cells.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// Returns the number of cells that a line without escape sequences takes.
pub fn measure(text: &str) -> usize {
    if text.is_ascii() { text.len() } else { text.width() }
}

/// Returns the longest start of a text that fits into `width` cells.
pub(super) fn take_start(text: &str, width: usize) -> &str {
    &text[..count_fitting_bytes(text.chars(), width)]
}

/// Returns the longest end of a text that fits into `width` cells.
pub(super) fn take_end(text: &str, width: usize) -> &str {
    &text[text.len() - count_fitting_bytes(text.chars().rev(), width)..]
}

/// Splits a word after each wide letter. Scripts with such letters have no spaces, and break lines anywhere.
pub(super) fn split_after_wide_letters(word: &str) -> impl Iterator<Item = &str> {
    word.split_inclusive(|c: char| c.width() == Some(2))
}

fn count_fitting_bytes(chars: impl Iterator<Item = char>, width: usize) -> usize {
    let mut used = 0;
    let fitting = chars.take_while(|c| {
        used += c.width().unwrap_or(0);
        used <= width
    });
    fitting.map(char::len_utf8).sum()
}

//! Decides which characters a reader cannot see.

/// Returns whether a text has only visible ASCII and spaces. Most texts do, and need no cleaning.
pub(super) fn is_plain(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

/// Returns whether a character controls the terminal, has no shape, or only looks like a space.
pub(super) fn is_invisible(c: char) -> bool {
    if c.is_ascii() {
        return c.is_ascii_control();
    }
    // The space of Chinese and Japanese is twice as wide as ours, so a reader can tell them apart.
    c.is_control() || (c.is_whitespace() && c != '\u{3000}') || is_ignorable(c)
}

/// Returns whether Unicode gives a character no shape. These include the marks of the text's direction.
fn is_ignorable(c: char) -> bool {
    matches!(
        c,
        '\u{ad}'
            | '\u{34f}'
            | '\u{61c}'
            | '\u{115f}'..='\u{1160}'
            | '\u{17b4}'..='\u{17b5}'
            | '\u{180b}'..='\u{180f}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{3164}'
            | '\u{fe00}'..='\u{fe0f}'
            | '\u{feff}'
            | '\u{ffa0}'
            | '\u{fff0}'..='\u{fffb}'
            | '\u{1bca0}'..='\u{1bca3}'
            | '\u{1d173}'..='\u{1d17a}'
            | '\u{e0000}'..='\u{e0fff}'
    )
}

/// Returns whether `c` is invisible after the text `before`. Emojis and scripts such as Persian use joiners
/// and selectors to shape the previous character, and these count as a part of it.
pub(super) fn is_invisible_after(before: &str, c: char) -> bool {
    let is_shaping = matches!(c, '\u{200c}' | '\u{200d}' | '\u{fe00}'..='\u{fe0f}');
    is_invisible(c) && !(is_shaping && before.ends_with(|last: char| !last.is_ascii()))
}

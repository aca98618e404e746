//! Cleans the output of a program, for quoting it in a message.

use super::characters::{is_invisible_after, is_plain};
use std::{iter::Peekable, str::Chars};

/// Returns a program's output without escape sequences, such as colours and titles, and without direction
/// marks and other invisible characters. Line breaks and tabs stay.
#[must_use]
pub fn clean_output(text: &str) -> String {
    if is_plain(text) {
        return text.to_owned();
    }
    let mut plain = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\x1b' => skip_escape_sequence(&mut chars),
            '\u{9b}' => skip_sequence(&mut chars, '?'),
            '\u{90}' | '\u{98}' | '\u{9d}'..='\u{9f}' => skip_control_string(&mut chars),
            '\n' | '\t' => plain.push(c),
            '\r' if matches!(chars.peek(), None | Some('\r' | '\n')) => {}
            _ if !is_invisible_after(&plain, c) => plain.push(c),
            _ if c.is_whitespace() => plain.push(' '),
            _ => {}
        }
    }
    plain
}

/// Returns a program's output like [`clean_output`], but on one line. Spaces within its lines stay.
#[must_use]
pub fn clean_output_line(text: &str) -> String {
    if is_plain(text) {
        return text.trim().to_owned();
    }
    let plain = clean_output(text).replace('\t', " ");
    plain.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Skips what follows the escape character in a sequence of ECMA-48.
fn skip_escape_sequence(chars: &mut Peekable<Chars<'_>>) {
    if chars.next_if_eq(&'[').is_some() {
        skip_sequence(chars, '?');
    } else if chars.next_if(|c| matches!(c, ']' | 'P' | 'X' | '^' | '_')).is_some() {
        skip_control_string(chars);
    } else {
        skip_sequence(chars, '/');
    }
}

/// Skips parameters, which are the characters from the space to `last_parameter`, and one final character.
/// A sequence that was cut off takes no line break or other letter with it.
fn skip_sequence(chars: &mut Peekable<Chars<'_>>, last_parameter: char) {
    while chars.next_if(|c| (' '..=last_parameter).contains(c)).is_some() {}
    chars.next_if(char::is_ascii_graphic);
}

/// Skips a string such as a title. It ends with a bell, a terminator, another sequence, or the line.
fn skip_control_string(chars: &mut Peekable<Chars<'_>>) {
    while chars.next_if(|c| !matches!(c, '\x07' | '\u{9c}' | '\x1b' | '\n')).is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_are_removed_whole() {
        for (output, plain) in [
            ("\x1b[1;31mFATAL\x1b[0m no database", "FATAL no database"),
            ("\x1b[38:5:1ma\x1b[K\x1b[?25lb\u{9b}2Jc", "abc"),
            ("\x1b]0;title\x07a\x1b]8;;http://b\x1b\\c\x1b]8;;\x1b\\", "ac"),
            ("\x1b(Ba\x1b7b\x1bcc", "abc"),
            ("cut\x1b[3\nnext\x1b]title\nlast\x1b", "cut\nnext\nlast"),
            ("report\u{202e}fdp\u{200f}.exe\0\x08", "reportfdp.exe"),
            ("a\r\n10%\r20%\tb\u{2028}c\r", "a\n10% 20%\tb c"),
            ("東京\u{3000}⚠\u{fe0f}", "東京\u{3000}⚠\u{fe0f}"),
        ] {
            assert_eq!(clean_output(output), plain, "{output:?}");
        }
    }

    #[test]
    fn a_line_keeps_the_spaces_in_names() {
        assert_eq!(clean_output_line(" no file 'a  b'\r\n\n\tat\tmain\n"), "no file 'a  b' at main");
        assert_eq!(clean_output_line(" a  b~ "), "a  b~");
        assert_eq!(clean_output_line("a\x7f"), "a");
    }
}

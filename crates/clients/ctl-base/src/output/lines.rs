//! Writes lines to standard output. Lines for people are cleaned here, so that no caller can forget it.

use super::{note_commands, use_colours};
use crate::failure::{Failure, Result};
use serde::Serialize;
use std::io::{Write, stdout};
use wharf_units::text::{clean_message_line, escape_value, quote_name};

/// Prints text for people, and a line break. Its lines stay, and so do its colours on a terminal. Everything
/// else that is invisible is escaped.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_line(text: &str) -> Result<()> {
    print_exact(&clean_lines(text, use_colours()))
}

/// Prints a sentence on one line, whatever the values in it contain.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_sentence(sentence: &str) -> Result<()> {
    print_exact(&escape_value(note_commands(sentence)))
}

/// Prints a line of `--output name`.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_name(name: &str) -> Result<()> {
    print_exact(&quote_name(name))
}

/// Prints a value as JSON on one line.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_json_line(value: &impl Serialize) -> Result<()> {
    print_exact(&serde_json::to_string(value).map_err(Failure::failed)?)
}

/// Prints data for programs, such as a document or a password, unchanged and with a line break.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_exact(data: &str) -> Result<()> {
    Ok(writeln!(stdout().lock(), "{data}")?)
}

/// Cleans a text whose lines we have laid out.
pub fn clean_lines(text: &str, keeps_colours: bool) -> String {
    let text = note_commands(text);
    let mut clean = String::with_capacity(text.len());
    let mut start = 0;
    for (index, byte) in text.bytes().enumerate() {
        let kept = match byte {
            b'\n' => Some("\n"),
            b'\t' => Some("\t"),
            b'\x1b' => find_colour(&text[index..]).filter(|_| keeps_colours),
            _ => None,
        };
        if let Some(kept) = kept {
            clean.extend([clean_message_line(&text[start..index]).as_str(), kept]);
            start = index + kept.len();
        }
    }
    clean + clean_message_line(&text[start..]).as_str()
}

/// Returns the sequence at the start of a text, if it only sets a colour.
fn find_colour(text: &str) -> Option<&str> {
    let parameters = text.strip_prefix("\x1b[")?;
    let rest = parameters.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';').strip_prefix('m')?;
    Some(&text[..text.len() - rest.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_and_the_colours_of_a_terminal_stay() {
        let text = "\x1b[31ma\x1b[0m\x1b[2J\r\n\tb\u{202e}";
        assert_eq!(clean_lines(text, true), "\x1b[31ma\x1b[0m\\u{1b}[2J\\r\n\tb\\u{202e}");
        assert_eq!(clean_lines(text, false), "a\\u{1b}[2J\\r\n\tb\\u{202e}");
    }
}

//! Escapes what is invisible in values, in names, and in the messages that contain them.

use super::characters::{is_invisible, is_invisible_after, is_plain};

/// Start of the further lines of a message.
const INDENT: &str = "  ";

/// Returns a value or a name on one line. Its spaces stay, and invisible characters become escapes such as
/// `\n` and `\u{202e}`. Backslashes stay too, so use [`quote_value`] where a reader compares values.
#[must_use]
pub fn escape_value(value: &str) -> String {
    if is_plain(value) {
        return value.to_owned();
    }
    let mut text = String::with_capacity(value.len());
    for c in value.chars() {
        if is_invisible_after(&text, c) {
            push_escape(&mut text, c);
        } else {
            text.push(c);
        }
    }
    text
}

/// Returns a value so that no other value looks like it, also in a list that is joined with spaces. A value
/// that is empty or has spaces, double quotes, backslashes or invisible characters is put in quotes.
#[must_use]
pub fn quote_value(value: &str) -> String {
    // A letter that is followed by a separate accent looks like the letter that includes the accent.
    // An empty pattern of Braille looks like a space.
    let needs_escape = |c: char| {
        is_invisible(c)
            || matches!(c, '\u{300}'..='\u{36f}' | '\u{2800}' | '\u{3000}' | '\u{3099}' | '\u{309a}')
    };
    if !value.is_empty() && !value.contains(|c| matches!(c, ' ' | '"' | '\\') || needs_escape(c)) {
        return value.to_owned();
    }
    let mut text = String::from('"');
    for c in value.chars() {
        match c {
            '"' | '\\' => text.extend(['\\', c]),
            _ if needs_escape(c) => push_escape(&mut text, c),
            _ => text.push(c),
        }
    }
    text.push('"');
    text
}

/// Returns one of our messages on one line, such as an event of a log. The message may contain both values
/// and the output of programs, so colours are removed, and everything else that is invisible is escaped.
#[must_use]
pub fn clean_message_line(message: &str) -> String {
    if is_plain(message) {
        return message.to_owned();
    }
    let mut parts = message.split("\x1b[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';' || c == ':');
        match end.strip_prefix('m') {
            Some(rest) => plain.push_str(rest),
            None => plain.extend(["\x1b[", part]),
        }
    }
    escape_value(&plain)
}

/// Returns an error or a warning like [`clean_message_line`], but keeps its lines. All lines after the first
/// are indented, so that a line break in a value cannot begin what looks like another message.
#[must_use]
pub fn clean_message(message: &str) -> String {
    let is_indented = message.lines().skip(1).all(|line| line.is_empty() || line.starts_with(INDENT));
    let mut text = String::with_capacity(message.len());
    for (index, line) in message.lines().enumerate() {
        if index > 0 {
            text.extend(["\n", if is_indented || line.is_empty() { "" } else { INDENT }]);
        }
        text.push_str(&clean_message_line(&line.replace('\t', " ")));
    }
    text
}

fn push_escape(text: &mut String, c: char) {
    match c {
        '\n' | '\r' | '\t' => text.extend(c.escape_default()),
        _ => text.extend(c.escape_unicode()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn values_keep_their_spaces_and_show_what_is_invisible() {
        assert_eq!(escape_value(" my  file 東京 ⚠\u{fe0f}"), " my  file 東京 ⚠\u{fe0f}");
        let escaped = escape_value("a\x1b[2J\r\n\u{202e}b\u{200d}\u{a0}");
        assert_eq!(escaped, r"a\u{1b}[2J\r\n\u{202e}b\u{200d}\u{a0}");
        assert_eq!(clean_message(&escaped), escaped);
    }

    #[test]
    fn different_values_look_different() {
        let values =
            ["", "\"\"", "a b", "a  b", "a\nb", r"a\nb", r#""a\nb""#, "a\u{a0}b", "a", "a ", "a\u{200b}"];
        let shown: BTreeSet<String> = values.into_iter().map(quote_value).collect();
        assert_eq!(shown.len(), values.len());
        assert_eq!(quote_value("a\\n\u{2800}"), r#""a\\n\u{2800}""#);
        assert_eq!(quote_value(r"a\n"), r#""a\\n""#);
        assert_eq!(quote_value("nginx:1.27"), "nginx:1.27");
        assert_eq!(quote_value("say \"a\\b\"\n"), r#""say \"a\\b\"\n""#);
        assert_eq!(quote_value("e\u{301}"), r#""e\u{301}""#);
    }

    #[test]
    fn a_value_cannot_begin_a_message() {
        let message = "no \x1b[31mred\x1b[0m\x1b[2J\nerror: forged\n\n    ours\n";
        assert_eq!(clean_message(message), "no red\\u{1b}[2J\n  error: forged\n\n      ours");
        assert_eq!(clean_message("ours:\n  a\n  b"), "ours:\n  a\n  b");
        assert_eq!(clean_message_line("a\r\nINFO forged"), r"a\r\nINFO forged");
    }
}

//! Colours and line wrapping for human-readable output. Output for scripts has neither.

use super::{
    advice::{find_commands, note_commands},
    cells::{measure, split_after_wide_letters},
    fit::find_terminal_width,
    use_colours,
};
use std::borrow::Cow;
use wharf_units::text::{clean_output, escape_value};

/// Look of a part of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ink {
    /// As the terminal shows any text.
    Plain,
    /// Emphasized.
    Bold,
    /// Less important.
    Faint,
    /// Bad.
    Red,
    /// In need of care.
    Yellow,
    /// Good.
    Green,
    /// Informative.
    Cyan,
}

/// Abilities of standard output. The default has no colours and no width.
#[derive(Clone, Copy, Debug, Default)]
pub struct Style {
    width: Option<usize>,
    has_colours: bool,
}

impl Style {
    /// Returns the abilities that standard output has now.
    pub fn detect() -> Self {
        Style { width: find_terminal_width(), has_colours: use_colours() }
    }

    /// Returns whether a line is no wider than the terminal.
    pub fn fits(self, line: &str) -> bool {
        self.width.is_none_or(|width| measure(line) <= width)
    }

    /// Gives a text its look, if there are colours.
    pub fn paint(self, ink: Ink, text: &str) -> Cow<'_, str> {
        let code = match ink {
            _ if !self.has_colours || text.is_empty() => return text.into(),
            Ink::Plain => return text.into(),
            Ink::Bold => 1,
            Ink::Faint => 2,
            Ink::Red => 31,
            Ink::Green => 32,
            Ink::Yellow => 33,
            Ink::Cyan => 36,
        };
        format!("\x1b[{code}m{text}\x1b[0m").into()
    }

    /// Returns `start` and the escaped parts, with line breaks between words. Further lines begin with
    /// `indent` spaces. The spaces within a part stay, because they may belong to a name.
    pub fn wrap(self, start: &str, indent: usize, parts: &[(Ink, &str)]) -> String {
        let mut text = start.to_owned();
        let mut column = measure(&clean_output(start));
        let mut is_first = true;
        for (ink, part) in parts {
            let part = escape_value(note_commands(part));
            let mut words = String::new();
            for (spaces, word) in self.split_words(part.trim_matches(' '), indent) {
                let length = measure(word);
                let gap = if is_first {
                    is_first = false;
                    String::new()
                } else if self.width.is_some_and(|width| column + spaces + length > width) {
                    column = indent;
                    format!("\n{:indent$}", "")
                } else {
                    column += spaces;
                    " ".repeat(spaces)
                };
                // The gap before the first word of a part stays outside of its colour.
                let before = if words.is_empty() { &mut text } else { &mut words };
                before.push_str(&gap);
                words.push_str(word);
                column += length;
            }
            text.push_str(&self.paint(*ink, &words));
        }
        text
    }

    /// Returns the pieces of a text between which a line may end, each with the number of spaces before it.
    /// A command is one piece, because its first line alone could do something else when it is pasted.
    fn split_words(self, text: &str, indent: usize) -> Vec<(usize, &str)> {
        let mut pieces = Vec::new();
        let mut spaces = 0;
        let commands = Vec::from_iter(find_commands(text));
        let (mut start, mut end) = (0, 0);
        for part in text.split(' ') {
            end += part.len();
            let (word, space) = (&text[start..end], end);
            end += 1;
            if space < text.len() && commands.iter().any(|command| command.contains(&space)) {
                continue;
            }
            let is_command = commands.iter().any(|command| (start..space).contains(&command.start));
            start = end;
            spaces += 1;
            if !is_command && self.width.is_some_and(|width| indent + measure(word) > width) {
                pieces
                    .extend(split_after_wide_letters(word).map(|piece| (std::mem::take(&mut spaces), piece)));
            } else if !word.is_empty() {
                pieces.push((std::mem::take(&mut spaces), word));
            }
        }
        pieces
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapping_keeps_spaces_and_counts_cells() {
        let wrap =
            |text: &str| Style { width: Some(10), has_colours: false }.wrap("", 2, &[(Ink::Plain, text)]);
        assert_eq!(wrap("a  b\nc"), "a  b\\nc");
        assert_eq!(wrap("東京 東京 東京"), "東京 東京\n  東京");
        assert_eq!(wrap("東京東京東京"), "東京東京東\n  京");
        let command = "wharf --context a volume rm 東京 --node a2";
        let sentence = format!("or else ({command}) wait");
        assert_eq!(wrap(&sentence), format!("or else\n  ({command})\n  wait"));
    }
}

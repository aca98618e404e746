//! Colours and line wrapping for human-readable output. Output for scripts has neither.

use super::{fit::find_terminal_width, use_colours};
use std::borrow::Cow;

/// Look of a part of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ink {
    Plain,
    Bold,
    Faint,
    Red,
    Yellow,
    Green,
    Cyan,
}

/// Abilities of standard output. The default has no colours and no width.
#[derive(Clone, Copy, Debug, Default)]
pub struct Style {
    width: Option<usize>,
    has_colours: bool,
}

impl Style {
    pub fn detect() -> Self {
        Style { width: find_terminal_width(), has_colours: use_colours() }
    }

    /// Returns whether a line is no wider than the terminal.
    pub fn fits(self, line: &str) -> bool {
        self.width.is_none_or(|width| line.chars().count() <= width)
    }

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

    /// Returns `start` and the words of the parts, with line breaks between words. Further lines begin with
    /// `indent` spaces.
    pub fn wrap(self, start: &str, indent: usize, parts: &[(Ink, &str)]) -> String {
        let mut text = start.to_owned();
        let mut column = start.chars().count();
        let mut is_first = true;
        for (ink, part) in parts {
            let mut words = String::new();
            for word in part.split_whitespace() {
                let length = word.chars().count();
                let gap = if is_first {
                    is_first = false;
                    String::new()
                } else if self.width.is_some_and(|width| column + 1 + length > width) {
                    column = indent;
                    format!("\n{:indent$}", "")
                } else {
                    column += 1;
                    " ".to_owned()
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
}

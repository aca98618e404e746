//! Converts the ANSI colour sequences in a log line to HTML. Each line begins without a colour, because the
//! lines of several tasks are mixed.

use maud::{Markup, html};
use wharf_units::text::clean_output;

/// Largest number of changes of the colour in a line. The rest keeps the last one.
const MAX_CHANGES: usize = 50;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct TextStyle {
    /// One of the 16 colours of terminals. Others and backgrounds are left out, because they may be
    /// unreadable on the page.
    colour: Option<u8>,
    is_bold: bool,
}

impl TextStyle {
    /// Applies the numbers of a sequence such as `ESC [ 1;31 m`.
    fn change(&mut self, numbers: &str) {
        let mut numbers = numbers.split(';').map(|number| number.parse::<u8>().unwrap_or_default());
        while let Some(number) = numbers.next() {
            match number {
                0 => *self = TextStyle::default(),
                1 | 22 => self.is_bold = number == 1,
                30..=37 => self.colour = Some(number - 30),
                // The bright colours, 8 to 15.
                90..=97 => self.colour = Some(number - 90 + 8),
                39 => self.colour = None,
                // Extended colour of the text (38), the background (48) or the underline (58). Its arguments
                // are `5;INDEX` or `2;RED;GREEN;BLUE`, and have to be consumed even if the colour is ignored.
                38 | 48 | 58 => {
                    let colour = match numbers.next() {
                        Some(5) => numbers.next().filter(|colour| *colour < 16),
                        _ => {
                            // Skips red, green and blue.
                            numbers.nth(2);
                            None
                        }
                    };
                    if number == 38 {
                        self.colour = colour;
                    }
                }
                _ => {}
            }
        }
    }

    fn render(self, text: &str) -> Markup {
        let text = make_plain(text);
        // Black (0) would be invisible on the page's background, so it is shown as grey (8).
        let colour = self.colour.map(|colour| format!("c{}", if colour == 0 { 8 } else { colour }));
        let mut classes = Vec::from_iter(colour.as_deref());
        if self.is_bold {
            classes.push("bold");
        }
        html! {
            @if classes.is_empty() || text.is_empty() {
                (text)
            } @else {
                span class=(classes.join(" ")) { (text) }
            }
        }
    }
}

/// Returns a text without escape sequences, and without the characters that browsers would show as boxes.
pub(super) fn make_plain(text: &str) -> String {
    clean_output(text).replace('\n', "")
}

/// Renders a line as one part per style. `a ESC[31m b` becomes the plain text `a` and a red `b`.
pub(super) fn render_coloured(line: &str) -> Markup {
    let mut parts = Vec::new();
    let mut style = TextStyle::default();
    // Start of the text that is not rendered yet.
    let mut text_start = 0;
    for (position, opening) in line.match_indices("\x1b[").take(MAX_CHANGES) {
        let numbers_start = position + opening.len();
        let after_numbers =
            line[numbers_start..].trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
        let numbers_end = line.len() - after_numbers.len();
        // Only sequences that end in `m` set the style. Others stay in the text, and `make_plain` removes
        // them.
        if after_numbers.starts_with('m') {
            parts.push(style.render(&line[text_start..position]));
            style.change(&line[numbers_start..numbers_end]);
            text_start = numbers_end + 1;
        }
    }
    html! { @for part in parts { (part) } (style.render(&line[text_start..])) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_become_classes_and_the_rest_stays_text() {
        let line = "a\x1b[1;31m<b>\x1b[Ké\x1b[22;48;2;1;31;1mc\x1b[38;5;200md\x1b[30me\x1b[mf\x07\x1b[";
        let expected = "a<span class=\"c1 bold\">&lt;b&gt;é</span><span class=\"c1\">c</span>d<span class=\"c8\">e</span>f";
        assert_eq!(render_coloured(line).into_string(), expected);
    }
}

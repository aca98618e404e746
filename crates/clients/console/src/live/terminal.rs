//! Emulates a terminal: interprets the output of a process, and renders the screen as HTML. Each such
//! rendering is a "picture", which replaces the previous one in the browser.

use std::num::NonZeroU16;

use maud::{Markup, html};
use vt100::{Callbacks, Cell, Color, Parser, Screen};
use wharf_proto::v1::WindowSize;

/// Largest number of lines that leave the screen between two pictures and are kept.
const MAX_SCROLLED_LINES: usize = 1000;
/// Size from which further queries in one piece of output get no reply.
const MAX_ANSWER_BYTES: usize = 256;

/// Size of a terminal, within the limits.
#[derive(Clone, Copy)]
pub(super) struct Size {
    rows: NonZeroU16,
    columns: NonZeroU16,
}

impl Size {
    /// Parses `ROWS COLUMNS`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let parse = |text: &str, largest| NonZeroU16::new(text.parse::<u16>().ok()?.clamp(4, largest));
        let (rows, columns) = text.split_once(' ')?;
        Some(Size { rows: parse(rows, 200)?, columns: parse(columns, 400)? })
    }
}

impl From<Size> for WindowSize {
    fn from(size: Size) -> Self {
        WindowSize { rows: size.rows.get().into(), columns: size.columns.get().into() }
    }
}

/// Pending replies to the queries that shells and editors send to their terminal as CSI escape sequences.
#[derive(Default)]
struct QueryReplies(String);

impl Callbacks for QueryReplies {
    fn unhandled_csi(
        &mut self,
        screen: &mut Screen,
        prefix: Option<u8>,
        _: Option<u8>,
        parameters: &[&[u16]],
        command: char,
    ) {
        let (row, column) = screen.cursor_position();
        match (prefix, parameters, command) {
            _ if self.0.len() > MAX_ANSWER_BYTES => {}
            // `ESC [ 6 n` asks for the position of the cursor, counted from 1. After a write to the last
            // column, the cursor is beyond it, so the column is clamped.
            (None, [[6]], 'n') => {
                self.0.push_str(&format!("\x1b[{};{}R", row + 1, (column + 1).min(screen.size().1.get())));
            }
            // `ESC [ c` asks for the kind of terminal: a VT100 with advanced video.
            (None, [] | [[0]], 'c') => self.0.push_str("\x1b[?1;2c"),
            _ => {}
        }
    }
}

pub(super) struct Terminal {
    parser: Parser<QueryReplies>,
    /// Rendered lines that have left the screen, and that the browser does not have yet.
    scrolled: Vec<Markup>,
}

impl Terminal {
    pub(super) fn new(size: Size) -> Self {
        let parser =
            Parser::new_with_callbacks(size.rows, size.columns, MAX_SCROLLED_LINES, QueryReplies::default());
        Terminal { parser, scrolled: Vec::new() }
    }

    pub(super) fn resize(&mut self, size: Size) {
        // Shrinking would cut off the last rows, which have the prompt. So scroll up (`S`) and move the
        // cursor up (`A`) first, and lose the first rows instead.
        let screen = self.parser.screen();
        let cursor_row = screen.cursor_position().0;
        // It would also cut off the ends of long rows, so these leave too. The browser wraps them.
        let is_long = |row: &u16| {
            let mut cut =
                (size.columns.get()..screen.size().1.get()).filter_map(|column| screen.cell(*row, column));
            cut.any(|cell| cell.has_contents() || cell.is_wide_continuation())
        };
        let long_rows = (0..cursor_row).rev().find(is_long).map_or(0, |row| row + 1);
        let lost = (cursor_row + 1).saturating_sub(size.rows.get()).max(long_rows);
        if lost > 0 && !screen.alternate_screen() {
            self.parser.process(format!("\x1b[{lost}S\x1b[{lost}A").as_bytes());
        }
        self.collect_scrolled_lines();
        self.parser.set_size(size.rows, size.columns);
    }

    /// Renders the lines that have left the screen, at its present width.
    fn collect_scrolled_lines(&mut self) {
        let screen = self.parser.screen_mut();
        // Scroll the view back so that each of these lines becomes row 0 in turn, the oldest first.
        for distance in (1..=screen.scrollback_len()).rev() {
            screen.set_scrollback(distance);
            self.scrolled.push(render_row(screen, 0, /* cursor */ None));
        }
        screen.clear_scrollback();
        self.scrolled.drain(..self.scrolled.len().saturating_sub(MAX_SCROLLED_LINES));
    }

    /// Interprets output, and returns the answers for the program.
    pub(super) fn write(&mut self, output: &[u8]) -> String {
        self.parser.process(output);
        std::mem::take(&mut self.parser.callbacks_mut().0)
    }

    /// Returns the number of lines that have left the screen since the last picture.
    pub(super) fn count_scrolled_lines(&self) -> u32 {
        u32::try_from(self.parser.screen().scrollback_len()).unwrap_or(u32::MAX)
    }

    /// Renders the screen, and the lines that have left it since the last call. The browser keeps these
    /// lines.
    pub(super) fn render(&mut self) -> Markup {
        self.collect_scrolled_lines();
        let scrolled = std::mem::take(&mut self.scrolled);
        let screen = self.parser.screen();
        let (rows, columns) = screen.size();
        let (cursor_row, cursor_column) = screen.cursor_position();
        let find_cursor = |row| {
            (row == cursor_row && !screen.hide_cursor()).then_some(cursor_column.min(columns.get() - 1))
        };
        html! {
            @if !scrolled.is_empty() { div #history data-append { @for row in scrolled { (row) } } }
            div #screen data-application-cursor[screen.application_cursor()]
                data-bracketed-paste[screen.bracketed_paste()] {
                @for row in 0..rows.get() { (render_row(screen, row, find_cursor(row))) }
            }
        }
    }
}

/// Look of a cell. The first 16 colours are classes. The script sets the others, because the page may have no
/// inline styles.
#[derive(Default, PartialEq)]
struct Style {
    classes: String,
    colour: Option<String>,
    background: Option<String>,
}

fn find_style(cell: &Cell, is_cursor: bool) -> Style {
    let mut style = Style::default();
    let mut colours = [cell.fgcolor(), cell.bgcolor()];
    if cell.inverse() {
        colours.reverse();
    }
    for (colour, prefix, exact) in
        [(colours[0], 'c', &mut style.colour), (colours[1], 'b', &mut style.background)]
    {
        match colour {
            Color::Default => {}
            Color::Idx(number @ 0..16) => style.classes.push_str(&format!("{prefix}{number} ")),
            Color::Idx(number) => *exact = Some(format_colour(look_up_colour(number))),
            Color::Rgb(red, green, blue) => *exact = Some(format_colour([red, green, blue])),
        }
    }
    let flags = [
        (cell.inverse(), "inverse "),
        (cell.bold(), "bold "),
        (cell.italic(), "italic "),
        (cell.underline(), "underline "),
        (is_cursor, "cursor"),
    ];
    style.classes.extend(flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, class)| class));
    style
}

/// Returns red, green and blue for a colour of xterm's palette from number 16 on: a cube of 6 × 6 × 6
/// colours, and then 24 greys.
fn look_up_colour(number: u8) -> [u8; 3] {
    match number.saturating_sub(16) {
        index @ 0..216 => {
            [index / 36, index / 6 % 6, index % 6].map(|step| if step == 0 { 0 } else { 55 + 40 * step })
        }
        index => [8 + 10 * (index - 216); 3],
    }
}

fn format_colour(parts: [u8; 3]) -> String {
    format!("#{}", hex::encode(parts))
}

/// Renders a row. `cursor` is the column of the cursor, if it is in this row.
fn render_row(screen: &Screen, row: u16, cursor: Option<u16>) -> Markup {
    // Adjacent cells with the same style, and their text.
    let mut runs: Vec<(Style, String)> = Vec::new();
    // The row ends after its last visible cell or the cursor, because most cells are blank, and copied lines
    // must not end with spaces.
    let is_visible = |cell: &Cell| {
        !matches!(cell.contents(), "" | " ") || cell.inverse() || cell.bgcolor() != Color::Default
    };
    let last_visible =
        (0..screen.size().1.get()).rev().find(|column| screen.cell(row, *column).is_some_and(is_visible));
    let text_width = last_visible.map_or(0, |column| column + 1);
    let width = cursor.map_or(text_width, |column| text_width.max(column + 1));
    for column in 0..width {
        // A wide character takes two cells, and the first one has its text.
        let Some(cell) = screen.cell(row, column).filter(|cell| !cell.is_wide_continuation()) else {
            continue;
        };
        let style = find_style(cell, cursor == Some(column));
        let text = if cell.has_contents() { cell.contents() } else { " " };
        match runs.last_mut() {
            Some((run_style, run)) if *run_style == style => run.push_str(text),
            _ => runs.push((style, text.to_owned())),
        }
    }
    html! {
        div {
            @for (style, text) in &runs {
                @if *style == Style::default() { (text) } @else {
                    span class=(style.classes.trim_end()) data-colour=[&style.colour]
                        data-background=[&style.background] {
                        (text)
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_terminal() -> Terminal {
        Terminal::new(Size::parse("4 20").unwrap())
    }

    #[test]
    fn output_stays_text_and_scrolled_lines_are_sent_once() {
        let mut terminal = create_terminal();
        assert_eq!(
            terminal.write(b"1\r\n2\r\n3\r\n4\r\n\x1b[31m<b>\x1b[38;5;196m&\x1b[m\r\n$ \x1b[6n"),
            "\x1b[4;3R"
        );
        let html = terminal.render().into_string();
        assert!(
            html.starts_with(r#"<div id="history" data-append><div>1</div><div>2</div></div>"#),
            "{html}"
        );
        assert!(
            html.contains(
                r##"<span class="c1">&lt;b&gt;</span><span class="" data-colour="#ff0000">&amp;</span>"##
            ),
            "{html}"
        );
        assert!(!terminal.render().into_string().contains("history"));
    }

    #[test]
    fn a_smaller_screen_keeps_the_prompt() {
        let mut terminal = Terminal::new(Size::parse("6 20").unwrap());
        terminal.write(b"1\r\n2\r\n3\r\n4\r\n5\r\n$");
        terminal.resize(Size::parse("4 20").unwrap());
        let html = terminal.render().into_string();
        assert!(
            html.contains("<div>1</div><div>2</div></div>")
                && html.contains(r#"<div>$<span class="cursor">"#),
            "{html}"
        );
    }

    #[test]
    fn a_narrower_screen_keeps_whole_lines() {
        let mut terminal = create_terminal();
        terminal.write(b"0123456789abcdef\r\nshort\r\n$");
        terminal.resize(Size::parse("4 8").unwrap());
        let html = terminal.render().into_string();
        let (history, screen) = html.split_once(r#"id="screen""#).unwrap();
        assert!(history.contains("<div>0123456789abcdef</div>"), "{html}");
        assert!(screen.contains(r#"<div>short</div><div>$<span class="cursor">"#), "{html}");
    }

    #[test]
    fn no_output_and_no_size_causes_a_panic() {
        let mut random = fastrand::Rng::with_seed(1);
        let texts = [
            "a",
            "漢",
            "e\u{301}",
            "\r",
            "\n",
            "\t",
            "\x08",
            "\x1b7",
            "\x1b8",
            "\x1bM",
            "\x1bc",
            "\x1b[?1049h",
            "\x1b[?1049l",
            "\x1b[?6h",
            "<",
        ];
        for _ in 0..100 {
            let mut terminal = create_terminal();
            for step in 0..200 {
                let first = random.u8(..30);
                let second = random.u8(..30);
                let command = char::from(random.u8(b'@'..b'u'));
                match random.u8(..20) {
                    0 => terminal.resize(Size::parse(&format!("{} {first}", second / 3)).unwrap()),
                    1..6 => drop(terminal.write(format!("\x1b[{first};{second}{command}").as_bytes())),
                    _ => drop(terminal.write(texts[random.usize(..texts.len())].as_bytes())),
                }
                assert!(step % 20 > 0 || terminal.render().into_string().contains("screen"));
            }
        }
    }
}

//! Tables without borders, in the style of kubectl.

use super::{Ink, Style, sanitize, use_colours};
use comfy_table::{Cell, Color, ColumnConstraint, ContentArrangement, Width, presets::NOTHING};

/// Spaces that comfy-table adds to the content of each column, one on each side.
const PADDING: u16 = 2;

/// Table for the terminal.
pub struct Table {
    table: comfy_table::Table,
    /// Text below each row; empty if the table has none.
    notes: Vec<String>,
}

impl Table {
    /// Returns an empty table with these column headers.
    pub fn new(headers: &[&str]) -> Self {
        let mut table = Table::without_headers();
        table.table.set_header(headers.iter().map(Cell::new));
        table
    }

    /// Returns an empty table without headers.
    pub fn without_headers() -> Self {
        let mut table = comfy_table::Table::new();
        table.load_style(NOTHING);
        table.set_content_arrangement(ContentArrangement::Disabled);
        Table { table, notes: Vec::new() }
    }

    /// Adds a row. On a terminal, cells that hold a known state are coloured.
    pub fn add_row(&mut self, cells: Vec<String>) {
        let use_colours = use_colours();
        // A green word beside a red or yellow one would say that all is well.
        let is_well = cells.iter().filter_map(|text| state_colour(text)).all(|colour| colour == Color::Green);
        self.table.add_row(cells.into_iter().map(|text| {
            let cell = Cell::new(sanitize(&text));
            match state_colour(&text).filter(|colour| use_colours && (is_well || *colour != Color::Green)) {
                Some(colour) => cell.fg(colour),
                None => cell,
            }
        }));
    }

    /// Sets a text for each row, which is printed below it. The table must have headers, and no wrapped column.
    pub(super) fn set_notes(&mut self, notes: Vec<String>) {
        self.notes = notes;
    }

    /// Returns the widths of the columns, without padding.
    pub fn widths(&self) -> Vec<u16> {
        self.table.column_max_content_widths()
    }

    /// Sets minimum column widths, to align the table with a previous one.
    pub fn set_min_widths(&mut self, widths: &[u16]) {
        let constraint = |width: &u16| ColumnConstraint::LowerBoundary(Width::Fixed(width + PADDING));
        self.table.set_constraints(widths.iter().map(constraint));
    }

    /// Wraps the texts in the last column between words, if they are longer than `width`.
    pub fn wrap_last_column(&mut self, width: usize) {
        let width = u16::try_from(width).unwrap_or(u16::MAX).saturating_add(PADDING);
        let last = self.table.column_count().saturating_sub(1);
        if let Some(column) = self.table.column_mut(last) {
            column.set_constraint(ColumnConstraint::UpperBoundary(Width::Fixed(width)));
        }
    }

    /// Returns the text of the table, without trailing spaces.
    pub fn render(&self) -> String {
        let mut text = String::new();
        let mut notes = std::iter::once("").chain(self.notes.iter().map(String::as_str));
        for line in self.table.to_string().lines() {
            // The first character of each line is the left padding of the first column.
            text.extend([line.strip_prefix(' ').unwrap_or(line).trim_end(), "\n"]);
            if let Some(note) = notes.next().filter(|note| !note.is_empty()) {
                text += &Style::detect().wrap("    ", 4, &[(Ink::Plain, &sanitize(note))]);
                text.push('\n');
            }
        }
        text
    }
}

/// Returns the colour of a cell that holds a known state.
fn state_colour(text: &str) -> Option<Color> {
    match text {
        "running" | "ready" | "complete" | "leader" => Some(Color::Green),
        "failing" | "expired" | "failed" | "rejected" | "down" | "orphaned" | "paused" | "rolled back"
        | "rollback paused" => Some(Color::Red),
        "pending" | "new" | "preparing" | "starting" | "assigned" | "accepted" | "drained" | "cordoned"
        | "troubled" | "shutting down" | "unknown" | "waiting" | "stopping" | "updating" | "rolling back"
        | "removing" | "needs attention" | "overdue" => Some(Color::Yellow),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(table: &mut Table, cells: [&str; 3]) {
        table.add_row(cells.map(str::to_owned).to_vec());
    }

    #[test]
    fn columns_are_aligned_without_trailing_spaces() {
        let mut table = Table::new(&["NAME", "STATE", "MESSAGE"]);
        row(&mut table, ["shop/web.1", "running", ""]);
        row(&mut table, ["a", "failed", "no such image"]);
        let expected = "\
NAME        STATE    MESSAGE
shop/web.1  running
a           failed   no such image
";
        assert_eq!(table.render(), expected);
    }

    #[test]
    fn later_rows_are_aligned_with_earlier_ones() {
        let mut first = Table::new(&["NAME", "STATE", "MESSAGE"]);
        row(&mut first, ["shop/web.1", "running", ""]);
        let mut later = Table::without_headers();
        row(&mut later, ["b", "down", "x"]);
        later.set_min_widths(&first.widths());
        assert_eq!(later.render(), "b           down     x\n");
    }

    #[test]
    fn control_characters_are_removed() {
        let mut table = Table::without_headers();
        row(&mut table, ["a\u{1b}[31mred", "two\nlines", "tab\there"]);
        assert_eq!(table.render(), "a [31mred  two lines  tab here\n");
    }
}

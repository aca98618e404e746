//! Tables without borders, in the style of kubectl.
//!
//! If the terminal is too narrow, a `Layout` selects the columns that stay in the rows. The other cells are
//! printed below their row, as `header: text`. Commands that print rows over time, such as `--watch`, keep
//! the layout of their first table, so that later rows line up with it.

use super::{
    Ink, Style, find_terminal_width,
    fit::{KEPT_COLUMNS, SPACING},
    measure, note_commands, use_colours,
};
use comfy_table::{Cell, Color, ColumnConstraint, ContentArrangement, Width, presets::NOTHING};
use std::sync::atomic::{AtomicBool, Ordering};
use wharf_units::text::{clean_output_line, escape_value};

/// Start of the lines below a row.
const NOTE_INDENT: &str = "    ";
/// Columns that can quote the output of a program. All others have names and values.
const OUTPUT_COLUMNS: [&str; 5] = ["MESSAGE", "PROBLEM", "REASON", "RESULT", "ERROR"];

static HIDES_HEADERS: AtomicBool = AtomicBool::new(false);

/// Lets all tables of this process omit their line of headers, for `--no-headers`.
pub fn hide_headers() {
    HIDES_HEADERS.store(true, Ordering::Relaxed);
}

/// Table for the terminal. Cells for which the terminal is too narrow are printed below their row.
pub struct Table {
    headers: Vec<String>,
    rows: Vec<Vec<String>>,
    /// Text below each row; empty if the table has none.
    notes: Vec<String>,
    /// Width at which the texts of the last column are wrapped.
    wrapped_width: Option<usize>,
    /// Layout of the printed table that this table continues.
    continued: Option<Layout>,
    terminal_width: Option<usize>,
}

/// The columns that are printed in the rows, each as `(index, width)`. The cells of all other columns go
/// below their row.
#[derive(Clone)]
pub struct Layout(Vec<(usize, usize)>);

/// Order in which columns get a place in the rows.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ColumnPriority {
    First,
    Name,
    Important,
    Other,
    Empty,
}

impl Layout {
    /// Returns whether the columns exceed the terminal. A single column is always accepted.
    fn is_too_wide(&self, terminal_width: Option<usize>) -> bool {
        let needed: usize = self.0.iter().map(|(_, width)| width + SPACING).sum();
        // `needed` includes a spacing after the last column, which is not printed.
        self.0.len() > 1 && terminal_width.is_some_and(|width| needed > width + SPACING)
    }
}

impl Table {
    /// Returns an empty table with these column headers.
    pub fn new(headers: &[&str]) -> Self {
        Table {
            headers: headers.iter().map(ToString::to_string).collect(),
            rows: Vec::new(),
            notes: Vec::new(),
            wrapped_width: None,
            continued: None,
            terminal_width: find_terminal_width(),
        }
    }

    /// Returns an empty table without headers.
    pub fn without_headers() -> Self {
        Table::new(&[])
    }

    /// Adds a row, and cleans its cells. On a terminal, cells that hold a known state are coloured.
    pub fn add_row(&mut self, mut cells: Vec<String>) {
        clean_row(&self.headers, &mut cells);
        self.rows.push(cells);
    }

    /// Sets a text for each row, which is printed below it. The table must have no wrapped column.
    pub(super) fn set_notes(&mut self, notes: Vec<String>) {
        self.notes = notes;
    }

    /// Wraps the texts in the last column between words, if they are longer than `width`. The caller has made
    /// the other columns fit.
    pub fn wrap_last_column(&mut self, width: usize) {
        self.wrapped_width = Some(width);
    }

    /// Returns the text of one of several tables that look like a single table. The caller keeps `first`
    /// between the calls. If it is `None`, this table is the first: it prints the headers, and stores its
    /// layout there.
    pub fn render_after(mut self, first: &mut Option<Layout>) -> String {
        self.continued.clone_from(first);
        if first.is_none() {
            *first = Some(self.choose_layout());
        }
        self.render()
    }

    /// Returns the columns that fit into the terminal. Columns get their place in the order of their
    /// priority, and narrow ones first among those with the same priority. A table that continues another
    /// table keeps its columns as far as they fit.
    fn choose_layout(&self) -> Layout {
        let measure_column = |column: usize| {
            let texts = self.rows.iter().chain([&self.headers]).filter_map(|row| row.get(column));
            texts.map(|text| measure(text)).max().unwrap_or(0)
        };
        if let Some(Layout(columns)) = &self.continued {
            let mut layout = Layout(
                columns.iter().map(|&(column, width)| (column, width.max(measure_column(column)))).collect(),
            );
            // Drop columns only from the right, so that the others stay below their headers.
            while layout.is_too_wide(self.terminal_width) {
                layout.0.pop();
            }
            return layout;
        }
        let count = self.rows.iter().chain([&self.headers]).map(Vec::len).max().unwrap_or(0);
        let mut columns = Vec::from_iter((0..count).map(|column| (column, measure_column(column))));
        // The caller of `wrap_last_column` has already made the table fit.
        if self.wrapped_width.is_some() {
            return Layout(columns);
        }
        columns.sort_by_key(|&(column, width)| (self.rank_column(column), width));
        let mut layout = Layout(Vec::new());
        for column in columns {
            layout.0.push(column);
            if layout.is_too_wide(self.terminal_width) {
                layout.0.pop();
            }
        }
        // Restore the order of the columns.
        layout.0.sort_unstable();
        layout
    }

    fn rank_column(&self, column: usize) -> ColumnPriority {
        let is_empty = || self.rows.iter().filter_map(|row| row.get(column)).all(String::is_empty);
        match self.headers.get(column).map_or("", String::as_str) {
            _ if column == 0 => ColumnPriority::First,
            "NAME" | "USER" => ColumnPriority::Name,
            header if KEPT_COLUMNS.contains(&header) => ColumnPriority::Important,
            _ if is_empty() => ColumnPriority::Empty,
            _ => ColumnPriority::Other,
        }
    }

    /// Returns the text of the table, without trailing spaces.
    pub fn render(&self) -> String {
        let layout = self.choose_layout();
        let has_headers =
            !self.headers.is_empty() && self.continued.is_none() && !HIDES_HEADERS.load(Ordering::Relaxed);
        let mut table = comfy_table::Table::new();
        table.load_style(NOTHING);
        table.set_content_arrangement(ContentArrangement::Disabled);
        if has_headers {
            table.set_header(
                layout.0.iter().filter_map(|(column, _)| self.headers.get(*column)).map(Cell::new),
            );
        }
        let has_colours = use_colours();
        for row in &self.rows {
            table.add_row(create_cells(row, &layout, has_colours));
        }
        // In comfy-table, the width of a column includes its padding.
        let convert = |width: usize| Width::Fixed(u16::try_from(width + SPACING).unwrap_or(u16::MAX));
        if self.continued.is_some() {
            table.set_constraints(
                layout.0.iter().map(|(_, width)| ColumnConstraint::LowerBoundary(convert(*width))),
            );
        }
        if let Some(width) = self.wrapped_width
            && let Some(column) = table.column_mut(layout.0.len().saturating_sub(1))
        {
            column.set_constraint(ColumnConstraint::UpperBoundary(convert(width)));
        }
        let mut text = String::new();
        for (number, line) in table.lines().enumerate() {
            // The first character of each line is the left padding of the first column.
            text.extend([line.strip_prefix(' ').unwrap_or(&line).trim_end(), "\n"]);
            // Each line after the headers is one row. A wrapped table has more lines than rows, but nothing
            // to print below them.
            if let Some(index) = number.checked_sub(usize::from(has_headers)) {
                text += &self.render_notes(index, &layout);
            }
        }
        text
    }

    /// Returns the lines below a row: its cells that are not in the layout, each after its header, and its
    /// note.
    fn render_notes(&self, index: usize, layout: &Layout) -> String {
        let cells = self.rows.get(index).into_iter().flatten().enumerate();
        let moved = cells.filter(|(column, _)| layout.0.iter().all(|(shown, _)| shown != column));
        let labelled = moved.map(|(column, text)| {
            let label = self.headers.get(column).map(|header| format!("{}:", header.to_lowercase()));
            (label.unwrap_or_default(), text.clone())
        });
        let note = self.notes.get(index).map(|note| (String::new(), note.clone()));
        let notes = Vec::from_iter(labelled.chain(note).filter(|(_, text)| !text.is_empty()));
        if notes.is_empty() {
            return String::new();
        }
        let parts = Vec::from_iter(
            notes
                .iter()
                .flat_map(|(label, text)| [(Ink::Faint, label.as_str()), (Ink::Plain, text.as_str())]),
        );
        Style::detect().wrap(NOTE_INDENT, NOTE_INDENT.len(), &parts) + "\n"
    }
}

/// Turns each cell of a row into one line of visible characters.
pub(super) fn clean_row(headers: &[impl AsRef<str>], cells: &mut [String]) {
    for (column, cell) in cells.iter_mut().enumerate() {
        let is_output = headers.get(column).is_some_and(|header| OUTPUT_COLUMNS.contains(&header.as_ref()));
        let text = note_commands(cell);
        *cell = if is_output { clean_output_line(text) } else { escape_value(text) };
    }
}

fn create_cells(row: &[String], layout: &Layout, has_colours: bool) -> Vec<Cell> {
    // Green is only used if no other cell of the row is red or yellow, because it would suggest that all is
    // well.
    let is_well = || row.iter().filter_map(|text| state_colour(text)).all(|colour| colour == Color::Green);
    let create_cell = |text: &String| match state_colour(text)
        .filter(|colour| has_colours && (*colour != Color::Green || is_well()))
    {
        Some(colour) => Cell::new(text).fg(colour),
        None => Cell::new(text),
    };
    layout.0.iter().filter_map(|(column, _)| row.get(*column)).map(create_cell).collect()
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
        assert_eq!(later.render_after(&mut Some(first.choose_layout())), "b           down     x\n");
    }

    #[test]
    fn cells_that_do_not_fit_go_below_their_row() {
        let create = |cells| {
            let mut table = Table { terminal_width: Some(20), ..Table::new(&["NAME", "IMAGE", "STATE"]) };
            row(&mut table, cells);
            table
        };
        let mut layout = None;
        for (cells, expected) in [
            (
                ["web.1", "example.org/web:1", "running"],
                "NAME   STATE\nweb.1  running\n    image: example.org/web:1\n",
            ),
            (["db.1", "", "new"], "db.1   new\n"),
            (["db.1", "db:2", "waiting for a node"], "db.1\n    image: db:2 state: waiting for a node\n"),
        ] {
            assert_eq!(create(cells).render_after(&mut layout), expected);
        }
    }

    #[test]
    fn a_long_name_stays_in_its_row() {
        let mut table = Table { terminal_width: Some(20), ..Table::new(&["ROLE", "NAME", "AGE"]) };
        row(&mut table, ["user", "a-longer-name", "7m"]);
        assert_eq!(table.render(), "ROLE  NAME\nuser  a-longer-name\n    age: 7m\n");
    }

    #[test]
    fn values_are_escaped_and_output_is_cleaned() {
        let mut table = Table::new(&["NAME", "VALUE", "MESSAGE"]);
        row(&mut table, ["東京  a", "a\n\u{202e}", "\x1b[31mred\x1b[K\nline"]);
        assert_eq!(table.render(), "NAME     VALUE        MESSAGE\n東京  a  a\\n\\u{202e}  red line\n");
    }
}

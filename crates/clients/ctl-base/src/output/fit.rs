//! Fits tables into the width of the terminal. While a table is too wide, `Grid::fit` takes these steps, from
//! the smallest loss of information to the largest:
//!
//! 1. Remove empty columns.
//! 2. Remove the registries from image names, and the years from times.
//! 3. Remove columns that have the same text in all rows, except for measurements.
//! 4. Shorten the texts of some columns with an ellipsis.
//! 5. Remove other columns from the right, except the important ones.
//!
//! A last column with sentences, such as `MESSAGE`, is wrapped instead, so the steps count it at its wrapped
//! width.

use super::{
    IS_TERMINAL,
    advice::find_commands,
    cells::{measure, take_end, take_start},
    table::clean_row,
};

/// Width of the tables that people read, if standard output is not a terminal.
pub const DEFAULT_WIDTH: usize = 100;
/// Spaces between two columns.
pub(super) const SPACING: usize = 2;
/// Columns that are never left out: they identify a row, or are what people look for.
pub(super) const KEPT_COLUMNS: [&str; 9] =
    ["NAME", "NODE", "STATE", "PORTS", "TIME", "ACTION", "RUNNING", "RULE", "RESULT"];
/// Columns with sentences. They are never left out either, and are wrapped if they are the last.
const WRAPPED_COLUMNS: [&str; 4] = ["MESSAGE", "PROBLEM", "CHANGES", "EVENTS"];
/// Columns that can be shortened, in this order. The end of an image name identifies it better than its
/// start.
const SHORTENED_COLUMNS: [&str; 7] = ["LABELS", "OPTIONS", "RUNTIMES", "ADDRESSES", "PORTS", "RULE", "IMAGE"];
/// Columns with measurements. A steady value tells as much as a changing value.
const MEASURED_COLUMNS: [&str; 4] = ["CPU", "MEMORY", "DISK", "REQUESTS"];
/// Length that shortened texts keep at least.
const MIN_SHORTENED_LENGTH: usize = 12;
/// Smallest width of a column whose text is wrapped.
const MIN_WRAPPED_WIDTH: usize = 24;
/// Length up to which words are neither split nor shortened, such as the last part of an image's name.
const MAX_WORD_LENGTH: usize = 40;

/// Rows of a table, with their headers.
pub struct Grid {
    /// Header of each column.
    pub headers: Vec<&'static str>,
    /// Cells of each row.
    pub rows: Vec<Vec<String>>,
}

/// Returns the width of the terminal. Without one, returns the value of `COLUMNS`, if that is exported.
pub fn find_terminal_width() -> Option<usize> {
    if !*IS_TERMINAL {
        return std::env::var("COLUMNS").ok()?.parse().ok().filter(|width| *width > 0);
    }
    terminal_size::terminal_size().map(|(width, _)| usize::from(width.0))
}

/// Returns a table that fits into the terminal. Without a terminal, programs may read the table, so it keeps
/// its columns.
pub fn fit_table(headers: Vec<&'static str>, rows: Vec<Vec<String>>) -> super::Table {
    let mut grid = Grid::new(headers, rows);
    let Some(width) = find_terminal_width() else {
        return grid.into_table(/* wrapped_width */ None);
    };
    grid.fit(width);
    grid.into_wrapped_table(width)
}

impl Grid {
    /// Cleans the cells, because escapes change their width.
    pub fn new(headers: Vec<&'static str>, mut rows: Vec<Vec<String>>) -> Self {
        for row in &mut rows {
            clean_row(&headers, row);
        }
        Grid { headers, rows }
    }

    /// Returns the table. Texts in its last column are wrapped if they are longer than `wrapped_width`.
    pub fn into_table(self, wrapped_width: Option<usize>) -> super::Table {
        let mut table = super::Table::new(&self.headers);
        for row in self.rows {
            table.add_row(row);
        }
        if let Some(width) = wrapped_width {
            table.wrap_last_column(width);
        }
        table
    }

    /// Returns the table with the sentences of its last column wrapped. If they have too little room, or a
    /// command would be split, they go below their rows.
    pub fn into_wrapped_table(mut self, width: usize) -> super::Table {
        let splits_command = self.find_excess(width) > 0
            && self.rows.iter().filter_map(|row| row.last()).any(|text| find_commands(text).next().is_some());
        if (self.fits_when_wrapped(width) && !splits_command) || !self.ends_with_sentences() {
            let wrapped_width = self.find_wrapped_width(width);
            return self.into_table(wrapped_width);
        }
        self.headers.pop();
        let notes = self.rows.iter_mut().filter_map(Vec::pop).collect();
        let mut table = self.into_table(/* wrapped_width */ None);
        table.set_notes(notes);
        table
    }

    fn ends_with_sentences(&self) -> bool {
        self.headers.last().is_some_and(|header| WRAPPED_COLUMNS.contains(header))
    }

    /// Returns the width of the longest text in a column.
    fn column_width(&self, column: usize) -> usize {
        let texts = self.rows.iter().map(|row| measure(&row[column]));
        texts.chain([self.headers[column].len()]).max().unwrap_or(0)
    }

    /// Returns how many cells the table is wider than `width`.
    fn find_excess(&self, width: usize) -> usize {
        let texts: usize = (0..self.headers.len()).map(|column| self.column_width(column)).sum();
        (texts + SPACING * self.headers.len().saturating_sub(1)).saturating_sub(width)
    }

    /// Returns whether the table fits into `width` if the sentences in its last column are wrapped.
    fn fits_when_wrapped(&self, width: usize) -> bool {
        self.find_excess(width + self.find_wrappable_width()) == 0
    }

    /// Makes the table as narrow as `width`, as far as possible, with the steps in the module's comment.
    pub fn fit(&mut self, width: usize) {
        self.remove_columns(width, |_, texts| texts.iter().all(|text| text.is_empty()));
        self.shorten_images(width);
        self.shorten_times(width);
        self.remove_columns(width, |header, texts| {
            !MEASURED_COLUMNS.contains(&header)
                && texts.len() > 1
                && texts.iter().all(|text| *text == texts[0])
        });
        self.shorten_columns(width + self.find_wrappable_width());
        self.remove_columns(width, |_, _| true);
    }

    /// Returns the width for the last column, if its text has to be wrapped.
    pub fn find_wrapped_width(&self, width: usize) -> Option<usize> {
        let saved = self.find_excess(width).min(self.find_wrappable_width());
        (saved > 0).then(|| self.column_width(self.headers.len() - 1) - saved)
    }

    /// Returns by how much the table becomes narrower if its messages are wrapped between words.
    fn find_wrappable_width(&self) -> usize {
        if !self.ends_with_sentences() {
            return 0;
        }
        let last = self.headers.len() - 1;
        let narrowest = self.find_longest(last, |text| text.split(' ').max_by_key(|word| measure(word)));
        self.column_width(last).saturating_sub(narrowest.max(MIN_WRAPPED_WIDTH))
    }

    /// Returns the length of the longest word that `select` finds in a column, up to [`MAX_WORD_LENGTH`].
    fn find_longest(&self, column: usize, select: fn(&str) -> Option<&str>) -> usize {
        let words = self.rows.iter().filter_map(|row| select(&row[column]));
        words.map(measure).max().unwrap_or(0).min(MAX_WORD_LENGTH)
    }

    /// Removes columns from the right while the table is too wide, if `is_removable` is true for their header
    /// and texts. Important columns and columns with sentences are only removed if they are empty.
    fn remove_columns(&mut self, width: usize, is_removable: impl Fn(&str, &[&str]) -> bool) {
        for column in (0..self.headers.len()).rev() {
            if self.fits_when_wrapped(width) {
                return;
            }
            let texts: Vec<&str> = self.rows.iter().map(|row| row[column].as_str()).collect();
            let is_kept =
                KEPT_COLUMNS.iter().chain(&WRAPPED_COLUMNS).any(|kept| *kept == self.headers[column]);
            if is_removable(self.headers[column], &texts) && (!is_kept || texts.concat().is_empty()) {
                self.headers.remove(column);
                for row in &mut self.rows {
                    row.remove(column);
                }
            }
        }
    }

    /// Removes the year and the fraction of a second from times, if the table is too wide.
    fn shorten_times(&mut self, width: usize) {
        let Some(column) = self.headers.iter().position(|header| *header == "TIME") else { return };
        if self.fits_when_wrapped(width) {
            return;
        }
        for row in &mut self.rows {
            if let Ok(time) = row[column].parse::<jiff::Timestamp>() {
                row[column] = time.strftime("%m-%d %TZ").to_string();
            }
        }
    }

    /// Removes the registries from the names of images, if the table is too wide.
    pub fn shorten_images(&mut self, width: usize) {
        let Some(column) = self.headers.iter().position(|header| *header == "IMAGE") else { return };
        if self.find_excess(width) > 0 {
            for row in &mut self.rows {
                row[column] = strip_registry(&row[column]).to_owned();
            }
        }
    }

    /// Shortens texts while the table is too wide.
    pub fn shorten_columns(&mut self, width: usize) {
        for shortened in SHORTENED_COLUMNS {
            let Some(column) = self.headers.iter().position(|header| *header == shortened) else { continue };
            let keep_end = shortened == "IMAGE";
            // The last part of an image's name, such as `web:2`, stays complete. The ellipsis before it takes
            // one more character.
            let min_length =
                if keep_end { self.find_longest(column, |image| image.rsplit('/').next()) + 1 } else { 0 };
            let available = self.column_width(column).saturating_sub(self.find_excess(width));
            let available = available.max(min_length).max(MIN_SHORTENED_LENGTH);
            for row in &mut self.rows {
                row[column] = shorten(&row[column], available, keep_end);
            }
        }
    }
}

/// Returns the name of an image without its registry: `team/web:2` for `10.0.0.20:5000/team/web:2`.
fn strip_registry(image: &str) -> &str {
    match image.split_once('/') {
        Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => rest,
        _ => image,
    }
}

/// Shortens a string to `max_length` cells, including an ellipsis. Omits its start if `keep_end` is set,
/// and otherwise its end.
fn shorten(text: &str, max_length: usize, keep_end: bool) -> String {
    if measure(text) <= max_length {
        return text.to_owned();
    }
    if keep_end {
        format!("…{}", take_end(text, max_length - 1))
    } else {
        format!("{}…", take_start(text, max_length - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grid(headers: &[&'static str], rows: &[&[&str]]) -> Grid {
        let rows = rows.iter().map(|row| row.iter().map(ToString::to_string).collect()).collect();
        Grid { headers: headers.to_vec(), rows }
    }

    #[test]
    fn columns_that_tell_no_rows_apart_are_left_out() {
        let headers = ["NAME", "NODE", "STATE", "IMAGE", "VERSION", "PID", "ROLLOUT", "MESSAGE"];
        let image = "10.77.0.20:5000/team/web:2";
        let rows: [&[&str]; 2] = [
            &["shop/web.1", "a1", "running", image, "1", "17", "", ""],
            &["shop/web.2", "a1", "running", image, "1", "18", "", "a long reason for the state"],
        ];
        let fitted = |width: usize| {
            let mut grid = grid(&headers, &rows);
            grid.fit(width);
            grid
        };
        assert_eq!(fitted(200).headers, headers);
        assert_eq!(fitted(100).headers, ["NAME", "NODE", "STATE", "IMAGE", "VERSION", "PID", "MESSAGE"]);
        let narrow = fitted(56);
        assert_eq!(narrow.headers, ["NAME", "NODE", "STATE", "PID", "MESSAGE"]);
        assert_eq!(narrow.find_wrapped_width(56), Some(24));
        assert_eq!(fitted(200).find_wrapped_width(200), None);
    }

    #[test]
    fn a_steady_measurement_keeps_its_column() {
        let mut steps =
            grid(&["NAME", "MEMORY", "SENT/S"], &[&["a", "1 MiB", "1 B"], &["a", "1 MiB", "2 B"]]);
        steps.fit(12);
        assert_eq!(steps.headers, ["NAME", "MEMORY"]);
    }

    #[test]
    fn names_of_images_lose_their_registry_first() {
        let mut images = grid(&["NAME", "IMAGE"], &[&["a", "10.77.0.20:5000/team/web:2"], &["b", "nginx"]]);
        images.fit(20);
        assert_eq!([&images.rows[0][1], &images.rows[1][1]], ["team/web:2", "nginx"]);
        assert_eq!(shorten("team/frontend:2026.12.1", 12, true), "…d:2026.12.1");
        assert_eq!(shorten("8080->80,8443->443", 12, false), "8080->80,84…");
        assert_eq!(shorten("東京東京東京東京", 12, false), "東京東京東…");
    }

    #[test]
    fn rows_that_differ_in_all_columns_fit_without_split_words() {
        let headers = [
            "NAME",
            "NODE",
            "STATE",
            "RESTARTS",
            "DESIRED",
            "AGE",
            "ADDRESSES",
            "IMAGE",
            "VERSION",
            "PID",
            "ID",
            "MESSAGE",
        ];
        let missing = "10.77.0.20:5000/team/nothing:1";
        let message = format!("image {missing} does not exist in its registry");
        let mut grid = grid(
            &headers,
            &[
                &[
                    "shop/web.1",
                    "a1",
                    "running",
                    "0",
                    "running",
                    "5m",
                    "10.64.4.7",
                    "nginx:1.27-alpine",
                    "1",
                    "1234",
                    "k3",
                    "",
                ],
                &["shop/app.1", "a2", "failed", "3", "shutdown", "9s", "", missing, "2", "", "k4", &message],
            ],
        );
        grid.fit(100);
        let wrapped = grid.find_wrapped_width(100).unwrap();
        let others: usize =
            (0..grid.headers.len() - 1).map(|column| grid.column_width(column) + SPACING).sum();
        assert!(
            wrapped >= missing.len() && others + wrapped <= 100,
            "{others} + {wrapped}: {:?}",
            grid.headers
        );
        assert!(grid.rows[0].iter().all(|text| !text.contains('…')), "{:?}", grid.rows[0]);
    }
}

//! Builds tables of objects. Each kind of object provides its own `Row` of cells (trait `Described`). A cell
//! with `is_wide` is only shown with `-o wide`.

#[cfg(test)]
mod tests;

use super::{
    Table,
    fit::{DEFAULT_WIDTH, Grid, find_terminal_width, fit_table},
    time::{format_age, format_distance, format_due, format_exact_time},
};
use wharf_image::{ImageName, parse_shared_name};
use wharf_proto::{
    display::strip_digest,
    kinds::{Described, Row, Value},
    v1::{Object, object},
};
use wharf_units::format_bytes;

/// Returns the table of a list, which fits into the terminal. All objects have the kind of the first one.
pub fn object_table(objects: &[Object], wide: bool) -> Table {
    build_table(objects, wide, find_terminal_width())
}

/// Returns the table of some rows with all its columns.
pub(super) fn row_table(rows: impl IntoIterator<Item = Row>, wide: bool) -> Table {
    create_grid(rows, wide)
        .map_or_else(Table::without_headers, |grid| grid.into_table(/* wrapped_width */ None))
}

/// Returns the table of some rows, which fits into the terminal. A wide table keeps all its columns.
pub fn fit_rows(rows: impl IntoIterator<Item = Row>, wide: bool) -> Table {
    if wide {
        return row_table(rows, wide);
    }
    create_grid(rows, wide).map_or_else(Table::without_headers, |grid| fit_table(grid.headers, grid.rows))
}

pub(super) fn list_rows(objects: &[Object]) -> impl Iterator<Item = Row> {
    objects.iter().filter_map(Object::message).map(Described::row)
}

/// Returns the table of a list for a terminal of this width. Without a terminal, programs may read the table,
/// so it keeps its columns.
fn build_table(objects: &[Object], wide: bool, width: Option<usize>) -> Table {
    let Some(mut grid) = create_grid(list_rows(objects), wide) else { return Table::without_headers() };
    match width {
        // The user has asked for all columns. Columns that do not fit go below their rows.
        Some(width) if wide => grid.shorten_images(width),
        Some(width) => {
            grid.fit(width);
            return grid.into_wrapped_table(width);
        }
        // Without a terminal, all columns stay, and only long texts are shortened.
        None if !wide => {
            grid.shorten_images(DEFAULT_WIDTH);
            if matches!(objects, [Object { object: Some(object::Object::Service(_)) }, ..]) {
                grid.shorten_columns(DEFAULT_WIDTH);
            }
        }
        None => {}
    }
    grid.into_table(/* wrapped_width */ None)
}

/// Returns the texts of the rows with the headings of the first row, or `None` if there is no row.
fn create_grid(rows: impl IntoIterator<Item = Row>, wide: bool) -> Option<Grid> {
    let mut rows = rows.into_iter().peekable();
    let headers =
        rows.peek()?.0.iter().filter(|cell| wide || !cell.is_wide).map(|cell| cell.heading).collect();
    Some(Grid::new(headers, rows.map(|row| format_row(row, wide)).collect()))
}

fn format_row(row: Row, wide: bool) -> Vec<String> {
    row.0.into_iter().filter(|cell| wide || !cell.is_wide).map(|cell| format_value(cell.value)).collect()
}

/// Returns the text of a cell.
pub fn format_value(value: Value) -> String {
    match value {
        Value::Text(text) | Value::Code(text) => text,
        Value::Image(image) => format_image(&image),
        Value::Services(names) => names.join(","),
        Value::Size(bytes) => format_bytes(bytes),
        Value::Age(millis) => format_age(millis),
        Value::Time(millis) => format_exact_time(millis),
        Value::Distance(millis) => format_distance(millis),
        Value::Due(millis) => format_due(millis),
        Value::Joined(values) => values.into_iter().map(format_value).collect(),
    }
}

/// Returns the name of an image for tables, without its digest. Images that users have built or pulled with
/// `docker` are stored below `docker/` in the cluster's registry. They are shown with their original short
/// name, such as `nginx:1`.
fn format_image(image: &str) -> String {
    let name = strip_digest(image);
    let parsed = name.parse::<ImageName>().ok();
    let original =
        parsed.and_then(|name| parse_shared_name(name.repository(), name.tag().unwrap_or("latest")));
    let Some(original) = original.map(|original| original.to_string()) else { return name.to_owned() };
    let short = original.strip_prefix("docker.io/").unwrap_or(&original);
    strip_digest(short.strip_prefix("library/").unwrap_or(short)).to_owned()
}

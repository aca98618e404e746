//! Sorts lists, and builds tables, by paths into the JSON of their items.

use super::{Table, hide_headers, print_line};
use crate::{
    cli::{Column, FieldPath, Format, ListArgs},
    failure::{Failure, Result},
};
use serde_json::Value;
use std::cmp::Ordering;

/// Cell of a value that is missing or empty. An empty cell would shift the fields that a script reads.
const NONE: &str = "<none>";

/// Converts an item to JSON. Objects need [`super::to_json`] instead, which masks passwords.
///
/// # Errors
/// If it cannot be serialised.
pub fn serialize_item<T: serde::Serialize>(item: &T) -> Result<Value> {
    serde_json::to_value(item).map_err(|error| Failure::failed(error.to_string()))
}

/// Prints a list in the chosen order. `print` gets the items, unless the user has chosen columns. `convert`
/// returns the JSON of an item.
///
/// # Errors
/// If an item cannot be converted, or standard output cannot be written.
pub fn print_items<T>(
    items: Vec<T>,
    args: &ListArgs,
    convert: impl Fn(&T) -> Result<Value>,
    print: impl FnOnce(Vec<T>, Format) -> Result<()>,
) -> Result<()> {
    if args.no_headers {
        hide_headers();
    }
    let items = sort_items(items, args.sort_by.as_ref(), &convert)?;
    if args.output.columns.is_empty() {
        print(items, args.output.format)
    } else {
        print_columns(&items, &args.output.columns, convert)
    }
}

/// Sorts items by the value at `path`, in ascending order. Items without a value come first.
///
/// # Errors
/// If an item cannot be converted.
pub fn sort_items<T>(
    items: Vec<T>,
    path: Option<&FieldPath>,
    convert: impl Fn(&T) -> Result<Value>,
) -> Result<Vec<T>> {
    let Some(path) = path else { return Ok(items) };
    let mut keyed = Vec::new();
    for item in items {
        let document = convert(&item)?;
        keyed.push((path.select(&document).first().copied().cloned(), item));
    }
    if !keyed.is_empty() && keyed.iter().all(|(key, _)| key.is_none()) {
        eprintln!("warning: no object has a value at the path of --sort-by; -o json shows the fields");
    }
    keyed.sort_by(|(one, _), (other, _)| compare(one.as_ref(), other.as_ref()));
    Ok(keyed.into_iter().map(|(_, item)| item).collect())
}

fn compare(one: Option<&Value>, other: Option<&Value>) -> Ordering {
    match (one, other) {
        (Some(Value::Number(one)), Some(Value::Number(other))) => {
            one.as_f64().unwrap_or_default().total_cmp(&other.as_f64().unwrap_or_default())
        }
        (Some(one), Some(other)) => split_digits(&format_value(one)).cmp(&split_digits(&format_value(other))),
        _ => one.is_some().cmp(&other.is_some()),
    }
}

/// Returns a key by which `web.2` precedes `web.10`: runs of digits compare by their length first.
fn split_digits(text: &str) -> Vec<(usize, &[u8])> {
    let runs = text.as_bytes().chunk_by(|one, other| one.is_ascii_digit() == other.is_ascii_digit());
    runs.map(|run| (if run.iter().all(u8::is_ascii_digit) { run.len() } else { usize::MAX }, run)).collect()
}

fn format_value(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns the table of chosen columns. Several values in one cell are separated by commas.
pub(super) fn create_table<T>(
    items: &[T],
    columns: &[Column],
    convert: impl Fn(&T) -> Result<Value>,
) -> Result<Table> {
    let mut table = Table::new(&Vec::from_iter(columns.iter().map(|column| column.header.as_str())));
    for item in items {
        let document = convert(item)?;
        let cells = columns.iter().map(|column| {
            let text = Vec::from_iter(column.path.select(&document).into_iter().map(format_value)).join(",");
            if text.is_empty() { NONE.to_owned() } else { text }
        });
        table.add_row(cells.collect());
    }
    Ok(table)
}

/// Prints the table of chosen columns.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_columns<T>(
    items: &[T],
    columns: &[Column],
    convert: impl Fn(&T) -> Result<Value>,
) -> Result<()> {
    if items.is_empty() {
        eprintln!("no objects found");
        return Ok(());
    }
    print_line(create_table(items, columns, convert)?.render().trim_end())
}

//! Rows of tables and lines of details. The terminal and the console each show the values in their own way.

use std::collections::BTreeMap;
use wharf_cluster::{access::find_owner, model::RUN_STACK};

/// Content of a cell. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug)]
pub enum Value {
    /// Plain text.
    Text(String),
    /// Text that must not be wrapped, such as an address.
    Code(String),
    /// Name of an image.
    Image(String),
    /// Full names of services.
    Services(Vec<String>),
    /// Number of bytes.
    Size(u64),
    /// Past time, shown as its distance from now; 0 for none.
    Age(u64),
    /// Time, shown with its date; 0 for none.
    Time(u64),
    /// Time in the future or in the past, shown as its distance from now.
    Distance(u64),
    /// Time at which something is due, which is now if it has passed.
    Due(u64),
    /// Values without anything between them.
    Joined(Vec<Value>),
}

// This needs `Value` not to implement `Display`.
impl<T: std::fmt::Display> From<T> for Value {
    fn from(value: T) -> Self {
        Value::Text(value.to_string())
    }
}

/// Value with its heading or label.
#[derive(Clone, Debug)]
pub struct Cell {
    /// Heading of the column, or label of the line.
    pub heading: &'static str,
    /// True if only wide tables have the column.
    pub is_wide: bool,
    /// Content.
    pub value: Value,
}

/// Cells of an object. In a table, all objects of a kind have the same headings.
#[derive(Clone, Debug, Default)]
pub struct Row(pub Vec<Cell>);

impl Row {
    /// Appends a cell.
    pub(super) fn with(mut self, heading: &'static str, value: impl Into<Value>) -> Self {
        self.0.push(Cell { heading, is_wide: false, value: value.into() });
        self
    }

    /// Appends a cell that only wide tables have.
    pub(super) fn with_wide(mut self, heading: &'static str, value: impl Into<Value>) -> Self {
        self.0.push(Cell { heading, is_wide: true, value: value.into() });
        self
    }
}

/// Formats labels or options as `KEY=VALUE`, separated by commas.
pub(super) fn format_labels(labels: &BTreeMap<String, String>) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

/// Returns the stack that owns an object: the `declaring` stack, or if that is empty, the stack in the
/// object's labels.
pub(super) fn format_owner(name: &str, declaring: &str, labels: Option<&BTreeMap<String, String>>) -> String {
    let owner =
        labels.map(|labels| find_owner(name, Some(declaring).filter(|stack| !stack.is_empty()), labels));
    owner.filter(|owner| *owner != RUN_STACK).unwrap_or(declaring).to_owned()
}

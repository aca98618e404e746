//! Rows of tables and lines of details. The terminal and the console each show the values in their own way.

use std::collections::BTreeMap;
use wharf_model::RUN_STACK;
use wharf_replicated::access::find_owner;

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

// `Value` must not implement `Display`, or this would conflict with the standard `From<T> for T`.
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
    /// Content of the cell.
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

/// Formats the CPUs of some amounts; empty if they are unknown.
pub(super) fn format_cpus_of(amounts: Option<crate::v1::Reservation>) -> String {
    amounts.map(|amounts| crate::display::format_cpus(amounts.nano_cpus)).unwrap_or_default()
}

/// Formats the memory of some amounts; empty if they are unknown.
pub(super) fn format_memory_of(amounts: Option<crate::v1::Reservation>) -> String {
    amounts.map(|amounts| crate::display::format_bytes(amounts.memory)).unwrap_or_default()
}

/// Formats labels or options as `KEY=VALUE`, separated by commas.
pub(super) fn format_labels(labels: &BTreeMap<String, String>) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

/// Returns the stack that owns a volume, network, secret or config: the stack that declares it (`declaring`,
/// which is empty if none does), or else the stack in its labels. Returns an empty text if it has no stack.
pub(super) fn format_owner(name: &str, declaring: &str, labels: Option<&BTreeMap<String, String>>) -> String {
    let Some(labels) = labels else { return declaring.to_owned() };
    let declaring_stack = if declaring.is_empty() { None } else { Some(declaring) };
    let owner = find_owner(name, declaring_stack, labels);
    // `find_owner` assigns objects without a stack to `RUN_STACK`, which is not worth showing.
    if owner == RUN_STACK { declaring.to_owned() } else { owner.to_owned() }
}

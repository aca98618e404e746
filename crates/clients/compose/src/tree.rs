//! YAML tree whose nodes know their positions.

mod builder;

use std::cell::Cell;
use std::path::Path;

use indexmap::IndexMap;

use crate::report::Pos;

pub(crate) use builder::{MAX_FILE_BYTES, parse_documents};

/// Mapping that keeps the order of its keys.
pub(crate) type Map = IndexMap<String, Entry>;

/// Value with the position of its key.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) key_pos: Pos,
    pub(crate) value: Node,
}

/// YAML node.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) pos: Pos,
    pub(crate) tag: MergeTag,
    pub(crate) value: Value,
}

/// Tag that controls merging with the same key of an earlier file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum MergeTag {
    /// Use the merge rule of the key.
    #[default]
    None,
    /// `!reset`: remove the key.
    Reset,
    /// `!override`: replace the earlier value.
    Override,
}

/// Content of a node.
#[derive(Debug, Clone)]
pub(crate) enum Value {
    Null,
    Scalar(Scalar),
    List(Vec<Node>),
    Map(Map),
}

/// Scalar as written in the file. Its type is determined when it is used.
#[derive(Debug, Clone)]
pub(crate) struct Scalar {
    pub(crate) text: String,
    pub(crate) style: Style,
}

/// Notation of a scalar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// The text was cleared after an error in its interpolation, which has been reported.
    Invalid,
    /// Without quotes: can be a number or a boolean.
    Plain,
    /// Text: quoted, a block, or the result of interpolation.
    Text,
}

impl Node {
    pub(crate) fn new(pos: Pos, value: Value) -> Node {
        Node { pos, tag: MergeTag::None, value }
    }

    /// Creates a node with a string.
    pub(crate) fn text(pos: Pos, text: impl Into<String>) -> Node {
        Node::new(pos, Value::Scalar(Scalar { text: text.into(), style: Style::Text }))
    }

    /// Creates a mapping whose keys all have the same position, for expanding short forms.
    pub(crate) fn object<'a>(pos: Pos, entries: impl IntoIterator<Item = (&'a str, Node)>) -> Node {
        let entries = entries.into_iter().map(|(key, value)| (key.to_owned(), Entry { key_pos: pos, value }));
        Node::new(pos, Value::Map(entries.collect()))
    }

    pub(crate) fn as_map(&self) -> Option<&Map> {
        match &self.value {
            Value::Map(map) => Some(map),
            Value::Null | Value::Scalar(_) | Value::List(_) => None,
        }
    }

    pub(crate) fn as_map_mut(&mut self) -> Option<&mut Map> {
        match &mut self.value {
            Value::Map(map) => Some(map),
            Value::Null | Value::Scalar(_) | Value::List(_) => None,
        }
    }

    pub(crate) fn as_text(&self) -> Option<&str> {
        match &self.value {
            Value::Scalar(scalar) => Some(&scalar.text),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    /// Returns whether two nodes have the same content. Positions are ignored.
    pub(crate) fn is_equivalent(&self, other: &Node) -> bool {
        match (&self.value, &other.value) {
            (Value::Null, Value::Null) => true,
            (Value::Scalar(a), Value::Scalar(b)) => a.text == b.text,
            (Value::List(a), Value::List(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.is_equivalent(b))
            }
            (Value::Map(a), Value::Map(b)) => {
                a.len() == b.len()
                    && a.iter().all(|(key, a)| b.get(key).is_some_and(|b| a.value.is_equivalent(&b.value)))
            }
            _ => false,
        }
    }

    /// Returns the cost of the node for a [`Budget`]: one unit, and one more for every 32 bytes of text.
    pub(crate) fn weight(&self) -> usize {
        match &self.value {
            Value::Null => 1,
            Value::Scalar(scalar) => calculate_text_weight(&scalar.text),
            Value::List(items) => 1 + items.iter().map(Node::weight).sum::<usize>(),
            Value::Map(map) => {
                1 + map
                    .iter()
                    .map(|(key, entry)| calculate_text_weight(key) + entry.value.weight())
                    .sum::<usize>()
            }
        }
    }

    /// Describes the node for error messages.
    pub(crate) fn describe(&self) -> String {
        match &self.value {
            Value::Null => "nothing".to_owned(),
            Value::List(_) => "a list".to_owned(),
            Value::Map(_) => "a mapping".to_owned(),
            Value::Scalar(Scalar { text, style: Style::Plain }) if is_bool(text) => {
                format!("the boolean {text}")
            }
            Value::Scalar(Scalar { text, style: Style::Plain }) if is_number(text) => {
                format!("the number {text}")
            }
            Value::Scalar(Scalar { text, .. }) if text.chars().count() > 60 => {
                format!("the string {:?}...", text.chars().take(60).collect::<String>())
            }
            Value::Scalar(Scalar { text, .. }) => format!("the string {text:?}"),
        }
    }
}

fn calculate_text_weight(text: &str) -> usize {
    1 + text.len() / 32
}

/// Returns whether a plain scalar is a boolean. `yes`, `no`, `on` and `off` of YAML 1.1 are strings.
pub(crate) fn is_bool(text: &str) -> bool {
    matches!(text, "true" | "True" | "TRUE" | "false" | "False" | "FALSE")
}

fn is_number(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '-' | '+' | '.'))
        && text.parse::<f64>().is_ok()
}

/// Remaining cost of all trees in one load. It limits the memory that a small input can use.
#[derive(Debug)]
pub(crate) struct Budget {
    remaining: Cell<usize>,
}

impl Budget {
    pub(crate) fn new(units: usize) -> Budget {
        Budget { remaining: Cell::new(units) }
    }

    /// Subtracts a cost. Returns false if the remaining budget is too small.
    pub(crate) fn spend(&self, units: usize) -> bool {
        let left = self.remaining.get().checked_sub(units);
        self.remaining.set(left.unwrap_or(0));
        left.is_some()
    }

    /// Subtracts the cost of copying a text into a value that is paid for already.
    pub(crate) fn spend_on_copy(&self, text: &str) -> bool {
        self.spend(text.len() / 32)
    }

    /// Subtracts the cost of copying a directory into a path. One of a usual length is free.
    pub(crate) fn spend_on_directory(&self, directory: &Path) -> bool {
        self.spend(directory.as_os_str().len().saturating_sub(256) / 32)
    }
}

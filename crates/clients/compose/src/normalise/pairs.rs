//! Converts lists of `KEY=VALUE` to mappings.

use crate::report::Report;
use crate::tree::{Entry, Map, Node, Scalar, Style, Value};

/// Converts a list of `KEY=VALUE` to a mapping. A key without `=` has no value.
pub(crate) fn convert_pairs_to_map(node: &mut Node, path: &str, report: &mut Report) {
    let Value::List(items) = &mut node.value else { return };
    let mut map = Map::new();
    for item in std::mem::take(items) {
        match &item.value {
            Value::Scalar(scalar) => {
                let (key, value) = match scalar.text.split_once('=') {
                    Some((key, value)) => {
                        let value = Scalar { text: value.to_owned(), style: Style::Text };
                        (key, Node::new(item.pos, Value::Scalar(value)))
                    }
                    None => (scalar.text.as_str(), Node::new(item.pos, Value::Null)),
                };
                if key.is_empty() {
                    report.error(item.pos, format!("{path}: the key before = is missing"));
                } else {
                    map.insert(key.to_owned(), Entry { key_pos: item.pos, value });
                }
            }
            // A common mistake is `- KEY: VALUE`, so the hint shows the item in the right form.
            Value::Map(inner) => {
                let message = format!("{path}: expected KEY=VALUE, found a mapping");
                match inner.iter().next() {
                    Some((key, entry)) if inner.len() == 1 => {
                        let value = entry.value.as_text().unwrap_or_default();
                        let pair = format!("{key}={}", report.find_written(entry.value.pos, value));
                        report.error_hint(item.pos, message, format!("write {pair:?}"));
                    }
                    _ => report.error(item.pos, message),
                }
            }
            Value::Null | Value::List(_) => {
                report.error(item.pos, format!("{path}: expected KEY=VALUE, found {}", item.describe()));
            }
        }
    }
    node.value = Value::Map(map);
}

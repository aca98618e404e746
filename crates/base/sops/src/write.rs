//! Prints decrypted files. Equal values give equal text, however often they were encrypted.

use crate::tree::{Key, Map, Value};

pub(crate) fn format_dotenv(map: &Map) -> String {
    let format_line = |(key, value): &(Key, Value)| {
        format!("{}={}\n", key.text, value.as_text().unwrap_or_default().replace('\n', "\\n"))
    };
    map.iter().map(format_line).collect()
}

pub(crate) fn format_json(map: &Map) -> String {
    let mut text = String::new();
    write_json(&mut text, &Value::Map(map.clone()), 0);
    text + "\n"
}

pub(crate) fn format_yaml(documents: &[Map]) -> String {
    let format_document = |map: &Map| {
        let mut text = String::new();
        write_yaml(&mut text, &Value::Map(map.clone()), 0);
        format!("{}\n", text.trim_start())
    };
    documents.iter().map(format_document).collect::<Vec<_>>().join("---\n")
}

/// Returns a string in the notation that JSON and YAML share.
fn quote(text: &str) -> String {
    let mut quoted = String::new();
    for c in serde_json::Value::from(text).to_string().chars() {
        match c {
            // YAML forbids these, or takes them for line breaks.
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                quoted += &format!("\\u{:04x}", u32::from(c));
            }
            _ => quoted.push(c),
        }
    }
    quoted
}

/// Formats a scalar or an empty collection. Returns `None` for a collection with members.
fn format_leaf(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some("null".to_owned()),
        Value::Text(bytes) => Some(quote(&String::from_utf8_lossy(bytes))),
        Value::Plain(text) | Value::Encrypted(text) => Some(text.clone()),
        Value::List(items) => items.is_empty().then(|| "[]".to_owned()),
        Value::Map(map) => map.is_empty().then(|| "{}".to_owned()),
    }
}

/// Returns the members of a collection. The members of a list have no key.
fn list_members(value: &Value) -> Vec<(Option<&Key>, &Value)> {
    match value {
        Value::List(items) => items.iter().map(|item| (None, item)).collect(),
        Value::Map(map) => map.iter().map(|(key, value)| (Some(key), value)).collect(),
        Value::Null | Value::Text(_) | Value::Plain(_) | Value::Encrypted(_) => Vec::new(),
    }
}

fn write_json(text: &mut String, value: &Value, depth: usize) {
    if let Some(leaf) = format_leaf(value) {
        text.push_str(&leaf);
        return;
    }
    let (open, close) = if matches!(value, Value::List(_)) { ("[", "]") } else { ("{", "}") };
    for (index, (key, member)) in list_members(value).into_iter().enumerate() {
        let key = key.map(|key| quote(&key.text) + ": ").unwrap_or_default();
        text.push_str(if index == 0 { open } else { "," });
        text.extend(["\n", "\t".repeat(depth + 1).as_str(), key.as_str()]);
        write_json(text, member, depth + 1);
    }
    text.extend(["\n", "\t".repeat(depth).as_str(), close]);
}

/// Appends a value after its `key:` or `-`: a leaf on the same line, and each member of a collection on a new
/// one.
fn write_yaml(text: &mut String, value: &Value, depth: usize) {
    if let Some(leaf) = format_leaf(value) {
        text.extend([" ", leaf.as_str()]);
        return;
    }
    for (key, member) in list_members(value) {
        let start = match key {
            Some(key) if key.is_quoted => quote(&key.text) + ":",
            Some(key) => format!("{}:", key.text),
            None => "-".to_owned(),
        };
        text.extend(["\n", "  ".repeat(depth).as_str(), start.as_str()]);
        write_yaml(text, member, depth + 1);
    }
}

//! Formats the parts of a serialized spec as text, never as JSON.

use serde_json::{Map, Value};
use wharf_units::text::quote_value;

/// Way to write the texts of users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notation {
    /// As they are.
    Plain,
    /// In quotes where needed, so that two different values never look alike.
    Exact,
}

impl Notation {
    /// Formats a text in a place where an empty text is a value too.
    pub(super) fn format_text(self, text: &str) -> String {
        match self {
            Notation::Plain => text.to_owned(),
            Notation::Exact => quote_value(text),
        }
    }

    /// Formats any value. The result is empty if the value is missing or an empty text.
    pub(super) fn format_value(self, value: &Value) -> String {
        match value {
            Value::Null => String::new(),
            Value::Bool(value) => value.to_string(),
            Value::Number(number) => number.to_string(),
            Value::String(text) if text.is_empty() => String::new(),
            Value::String(text) => self.format_text(text),
            Value::Array(values) => {
                Vec::from_iter(values.iter().map(|item| self.format_item(item))).join(" ")
            }
            Value::Object(parts) => self.format_object(parts),
        }
    }

    /// Formats an item of a list or of a map, where an empty text is a value too.
    pub(super) fn format_item(self, value: &Value) -> String {
        value.as_str().map_or_else(|| self.format_value(value), |text| self.format_text(text))
    }

    /// Formats an object in a list, such as a mount: the main value, then all settings that differ from their
    /// defaults.
    fn format_object(self, parts: &Map<String, Value>) -> String {
        // This is how an enum variant with fields is serialized: `{"Volume": {"name": "data"}}`.
        if let Some((variant, inner)) = parts.iter().next().filter(|(key, _)| starts_uppercase(key))
            && parts.len() == 1
        {
            return match inner {
                Value::Object(_) => format!("{} {}", to_kebab_case(variant), self.format_value(inner)),
                _ => self.format_value(inner),
            };
        }
        // An object with a `kind` and a `target` is a mount.
        if let (Some(Value::Object(kind)), Some(target)) = (parts.get("kind"), parts.get("target")) {
            return self.format_mount(kind, &self.format_value(target), parts);
        }
        let mut words = Vec::new();
        for (key, value) in parts {
            match value {
                Value::Bool(false) => {}
                // The names of a hook's variables must not be taken for enum variants.
                Value::Object(variables) if key == "environment" => {
                    words.extend(variables.iter().map(|(name, value)| {
                        format!("{key}.{}={}", self.format_text(name), self.format_item(value))
                    }));
                }
                _ => {
                    let text = self.format_value(value);
                    if !text.is_empty() {
                        words.push(format!("{key}={text}"));
                    }
                }
            }
        }
        words.join(" ")
    }

    /// Formats a mount as in Compose's short syntax, followed by other options: `data:/var/lib/db:ro
    /// nocopy=true`. `parts` is the whole serialized mount, and `kind` is its enum, such as `{"Volume":
    /// {"name": "data"}}`.
    fn format_mount(self, kind: &Map<String, Value>, target: &str, parts: &Map<String, Value>) -> String {
        let mut text = target.to_owned();
        let mut options = Vec::new();
        for (variant, inner) in kind {
            let Value::Object(inner) = inner else { continue };
            let source = inner.get("name").or_else(|| inner.get("source"));
            let source = source.map(|source| self.format_value(source)).unwrap_or_default();
            if !source.is_empty() {
                text = format!("{source}:{target}");
            } else if variant == "Tmpfs" {
                text = format!("tmpfs:{target}");
            }
            for (key, value) in inner.iter().filter(|(key, _)| !matches!(key.as_str(), "name" | "source")) {
                let value = match value.as_u64() {
                    Some(mode) if key == "mode" => format!("{mode:04o}"),
                    _ => self.format_value(value),
                };
                // `create_host_path` only reflects whether the file uses the short or the long syntax, so it
                // is not shown.
                if !matches!(value.as_str(), "" | "false") && key != "create_host_path" {
                    options.push(format!("{key}={value}"));
                }
            }
        }
        if parts.get("read_only") == Some(&Value::Bool(true)) {
            text.push_str(":ro");
        }
        options.into_iter().fold(text, |text, option| format!("{text} {option}"))
    }
}

fn starts_uppercase(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_uppercase())
}

/// Converts `StopFirst` to `stop-first`, as in a Compose file.
pub(super) fn to_kebab_case(text: &str) -> String {
    let mut words = String::new();
    for c in text.chars() {
        if c.is_ascii_uppercase() && !words.is_empty() {
            words.push('-');
        }
        words.push(c.to_ascii_lowercase());
    }
    words
}

//! Tree of the keys and values of a YAML, JSON or dotenv file. Maps keep the order of the file, because SOPS
//! hashes the values in this order to detect changes.

/// Start of an encrypted value.
pub(crate) const ENCRYPTED: &str = "ENC[AES256_GCM,";

pub(crate) type Map = Vec<(Key, Value)>;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) text: String,
    pub(crate) is_quoted: bool,
    pub(crate) line: usize,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Value {
    Null,
    /// String, which is valid UTF-8 except in a binary file.
    Text(Vec<u8>),
    /// Value that YAML writes without quotes: a number, a boolean, a time, or a simple string.
    Plain(String),
    /// Value in the form `ENC[…]`.
    Encrypted(String),
    List(Vec<Value>),
    Map(Map),
}

impl Value {
    pub(crate) fn from_text(text: String) -> Self {
        if text.starts_with(ENCRYPTED) { Value::Encrypted(text) } else { Value::Text(text.into_bytes()) }
    }

    /// Returns a scalar as it is written.
    pub(crate) fn as_text(&self) -> Option<&str> {
        match self {
            Value::Text(bytes) => std::str::from_utf8(bytes).ok(),
            Value::Plain(text) | Value::Encrypted(text) => Some(text),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }
}

pub(crate) fn find<'a>(map: &'a Map, name: &str) -> Option<&'a Value> {
    map.iter().find(|(key, _)| key.text == name).map(|(_, value)| value)
}

pub(crate) fn find_text<'a>(map: &'a Map, name: &str) -> Option<&'a str> {
    find(map, name)?.as_text()
}

//! Parses the formats in which SOPS writes encrypted files.

use std::collections::BTreeMap;

use granit_parser::{Event, Parser, ScalarStyle, StrInput, options};

use crate::{
    Error,
    tree::{Key, Map, Value, find, find_text},
};

/// Largest depth of nested collections.
const MAX_DEPTH: usize = 64;

/// Content of an encrypted file, and what SOPS has added.
pub(crate) struct Parsed {
    pub(crate) documents: Vec<Map>,
    pub(crate) metadata: Map,
    /// Encrypted data key by recipient.
    pub(crate) keys: BTreeMap<String, String>,
}

/// Parses lines of `NAME=VALUE`. Names that begin with `sops_` are metadata, and lose this prefix.
pub(crate) fn parse_dotenv(text: &str) -> Result<Parsed, Error> {
    // Git may have converted all line endings to CRLF, which shows in the line with the MAC. Otherwise, a
    // carriage return belongs to its value.
    let has_crlf_endings = text.split('\n').any(|line| line.starts_with("sops_mac=") && line.ends_with('\r'));
    let mut values = Map::new();
    let mut metadata = Map::new();
    for (index, line) in text.split('\n').enumerate() {
        let line = if has_crlf_endings { line.strip_suffix('\r').unwrap_or(line) } else { line };
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let malformed = || Error::damaged(format_args!("line {} is not NAME=VALUE", index + 1));
        let (name, value) = line.split_once('=').ok_or_else(malformed)?;
        let (map, name) = match name.strip_prefix("sops_") {
            Some(name) => (&mut metadata, name),
            None => (&mut values, name),
        };
        let key = Key { text: name.to_owned(), is_quoted: false, line: index + 1 };
        map.push((key, Value::from_text(value.replace("\\n", "\n"))));
    }
    let keys = list_dotenv_keys(&metadata);
    Ok(Parsed { documents: vec![values], metadata, keys })
}

/// Returns the encrypted data key by recipient. In dotenv, recipient number N has the two entries
/// `age__list_N__map_recipient` and `age__list_N__map_enc`.
fn list_dotenv_keys(metadata: &Map) -> BTreeMap<String, String> {
    let fields: BTreeMap<&str, &str> =
        metadata.iter().filter_map(|(key, value)| Some((key.text.as_str(), value.as_text()?))).collect();
    let keys = fields.iter().filter_map(|(name, recipient)| {
        let number = name.strip_prefix("age__list_")?.strip_suffix("__map_recipient")?;
        let key = fields.get(format!("age__list_{number}__map_enc").as_str())?;
        Some(((*recipient).to_owned(), (*key).to_owned()))
    });
    keys.collect()
}

/// Parses YAML or JSON. Returns `None` if a document is not a map, or none has the key `sops` at its top.
pub(crate) fn parse_yaml(text: &str) -> Result<Option<Parsed>, Error> {
    let options = options! {
        emit_comments: false,
        flow_nesting_limit: MAX_DEPTH,
        block_nesting_limit: MAX_DEPTH,
    };
    let mut reader = Reader(Parser::new_from_str_with_options(text, options));
    let mut documents = Vec::new();
    let mut metadata = None;
    loop {
        match reader.read_event()? {
            (Event::StreamEnd, _) => break,
            (Event::StreamStart | Event::DocumentStart(..) | Event::DocumentEnd, _) => {}
            (event, line) => {
                let Value::Map(mut map) = reader.read_value(event, line, 0)? else { return Ok(None) };
                // The key `sops` is removed from each document. All have the same metadata, so the first is
                // kept.
                if let Some(index) = map.iter().position(|(key, _)| key.text == "sops")
                    && let (_, Value::Map(found)) = map.remove(index)
                {
                    metadata.get_or_insert(found);
                }
                documents.push(map);
            }
        }
    }
    Ok(metadata.map(|metadata| Parsed { documents, keys: list_yaml_keys(&metadata), metadata }))
}

/// Returns the encrypted data key by recipient, from the list `age` with entries `{recipient, enc}`.
fn list_yaml_keys(metadata: &Map) -> BTreeMap<String, String> {
    let Some(Value::List(entries)) = find(metadata, "age") else { return BTreeMap::new() };
    let read = |entry: &Value| {
        let Value::Map(entry) = entry else { return None };
        Some((find_text(entry, "recipient")?.to_owned(), find_text(entry, "enc")?.to_owned()))
    };
    entries.iter().filter_map(read).collect()
}

struct Reader<'a>(Parser<'a, StrInput<'a>>);

impl<'a> Reader<'a> {
    /// Returns the next event and its line.
    fn read_event(&mut self) -> Result<(Event<'a>, usize), Error> {
        match self.0.next_event() {
            Some(Ok((event, span))) => Ok((event, span.start.line())),
            Some(Err(error)) => Err(create_syntax_error(error.marker().line())),
            None => Ok((Event::StreamEnd, 0)),
        }
    }

    /// Reads the value that begins with `event`, including all values nested in it.
    fn read_value(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<Value, Error> {
        match event {
            Event::Scalar(text, style, ..) => Ok(match Value::from_text(text.to_string()) {
                Value::Text(_) if matches!(style, ScalarStyle::Plain) => match &*text {
                    "" | "~" | "null" => Value::Null,
                    _ => Value::Plain(text.into_owned()),
                },
                value => value,
            }),
            Event::SequenceStart(..) if depth < MAX_DEPTH => {
                let mut items = Vec::new();
                loop {
                    match self.read_event()? {
                        (Event::SequenceEnd, _) => return Ok(Value::List(items)),
                        (event, line) => items.push(self.read_value(event, line, depth + 1)?),
                    }
                }
            }
            Event::MappingStart(..) if depth < MAX_DEPTH => {
                let mut map = Map::new();
                loop {
                    let key = match self.read_event()? {
                        (Event::MappingEnd, _) => return Ok(Value::Map(map)),
                        (Event::Scalar(text, style, ..), line) => {
                            let is_quoted = !matches!(style, ScalarStyle::Plain);
                            Key { text: text.into_owned(), is_quoted, line }
                        }
                        (_, line) => return Err(create_syntax_error(line)),
                    };
                    let (event, line) = self.read_event()?;
                    map.push((key, self.read_value(event, line, depth + 1)?));
                }
            }
            // An alias, which SOPS never writes, or a collection that is nested too deeply.
            _ => Err(create_syntax_error(line)),
        }
    }
}

fn create_syntax_error(line: usize) -> Error {
    Error::damaged(format_args!("line {line} is not as SOPS writes it"))
}

//! Recognises files that SOPS has encrypted, decrypts their values, and checks that none was changed.
//!
//! SOPS leaves the keys of a YAML, JSON or dotenv file readable, and replaces each value with
//! `ENC[AES256_GCM,data:…,iv:…,tag:…,type:…]`. Each value is authenticated together with its path of keys, so
//! it cannot be moved. The metadata under `sops` contains the encrypted data key, and an encrypted SHA-512
//! hash of all values (the "MAC"), which detects added and removed values.

use std::{collections::BTreeMap, fmt};

use aes_gcm::{
    AesGcm,
    aead::{AeadInPlace, KeyInit, consts::U32},
    aes::Aes256,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use ring::digest::{Context, SHA256, SHA512, digest};
use wharf_units::read_text;

use crate::{
    Error,
    read::{self, Parsed},
    tree::{ENCRYPTED, Key, Map, Value, find_text},
    write,
};

/// Key with which the values of one file are encrypted.
pub type DataKey = [u8; 32];

/// SOPS uses nonces of 32 bytes, which ring does not accept.
type Cipher = AesGcm<Aes256, U32>;

/// Longest path of keys in bytes. It is authenticated again for each value below it.
const MAX_PATH_BYTES: usize = 4096;

/// Format of a decrypted file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Lines of `NAME=VALUE`.
    Dotenv,
    /// The file is a YAML document.
    Yaml,
    /// The file is a JSON document.
    Json,
    /// Any bytes, encrypted as one value.
    Binary,
}

/// Entry at the top of a file.
pub struct Variable {
    /// Name of the entry.
    pub name: String,
    /// Value, or `None` while it is encrypted.
    pub value: Option<String>,
    /// Line of the encrypted file.
    pub line: usize,
}

/// File that SOPS has encrypted.
#[derive(Clone, PartialEq, Eq)]
pub struct EncryptedFile {
    format: Format,
    documents: Vec<Map>,
    metadata: Map,
    /// Encrypted data key by recipient.
    keys: BTreeMap<String, String>,
}

impl fmt::Debug for EncryptedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EncryptedFile").field("format", &self.format).finish_non_exhaustive()
    }
}

impl EncryptedFile {
    /// Parses a file. Returns `None` if SOPS has not encrypted it. The content decides on the format. Only
    /// JSON with the single key `data` needs the `name`: it is a binary file unless the name ends with
    /// `.json`.
    ///
    /// # Errors
    /// If the file is encrypted, but damaged or not for keys of age.
    pub fn parse(name: &str, content: &[u8]) -> Result<Option<Self>, Error> {
        let Ok(text) = read_text(content, content.len()) else { return Ok(None) };
        let text = text.as_str();
        if is_encrypted_value(text) {
            return Err(Error::new(
                "it is one value of an encrypted file; encrypt its plain content with: sops encrypt",
            ));
        }
        if !has_encrypted_mac(text) {
            return Ok(None);
        }
        let format = detect_format(text)?;
        let parsed = match format {
            Format::Dotenv => Some(read::parse_dotenv(text)?),
            // JSON is valid YAML, except that it may be indented with tabs. Replacing them changes no value,
            // because JSON escapes the tabs in strings.
            Format::Json | Format::Binary => read::parse_yaml(&text.replace('\t', " "))?,
            Format::Yaml => read::parse_yaml(text)?,
        };
        let Some(Parsed { documents, metadata, keys }) = parsed else { return Ok(None) };
        // Only a prefix is compared, because dotenv flattens nested metadata into names such as
        // `key_groups__list_0…`.
        if keys.is_empty() && metadata.iter().any(|(key, _)| key.text.starts_with("key_groups")) {
            return Err(Error::new(
                "several key groups are not supported; list all recipients in one group in .sops.yaml, and run: sops updatekeys FILE",
            ));
        }
        if keys.is_empty() {
            return Err(Error::new(
                "it has no recipient of age; add one with: sops rotate -i --add-age RECIPIENT FILE",
            ));
        }
        // SOPS stores a binary file as JSON with the single key `data`.
        let has_only_data = documents.iter().flatten().map(|(key, _)| key.text.as_str()).eq(["data"]);
        let is_binary = format == Format::Json && has_only_data && !name.ends_with(".json");
        let format = if is_binary { Format::Binary } else { format };
        Ok(Some(EncryptedFile { format, documents, metadata, keys }))
    }

    /// Returns the format of the decrypted file.
    #[must_use]
    pub fn format(&self) -> Format {
        self.format
    }

    /// Returns the encrypted data key by recipient, for [`unlock`](crate::unlock).
    #[must_use]
    pub fn encrypted_keys(&self) -> &BTreeMap<String, String> {
        &self.keys
    }

    /// Returns the entries of a file of variables. Their names and their unencrypted values need no key.
    ///
    /// # Errors
    /// If the file is binary, or has nested values.
    pub fn list_variables(&self) -> Result<Vec<Variable>, Error> {
        if self.format == Format::Binary {
            return Err(Error::new(
                "it is encrypted as one value, which hides the names of its variables; encrypt it with: sops encrypt \
                 --input-type dotenv --output-type dotenv",
            ));
        }
        list_variables(&self.documents)
    }

    /// Returns the same entries as [`EncryptedFile::list_variables`], with all values.
    ///
    /// # Errors
    /// If the file was changed, or has nested values.
    pub fn decrypt_variables(&self, key: &DataKey) -> Result<Vec<Variable>, Error> {
        let mut variables = list_variables(&self.decrypt_documents(key)?)?;
        // SOPS encrypts the float 1.0 as the text `1` with `type:float`, and prints `1.0` for such a
        // variable. So the decimal is added here too, but only for YAML: in JSON, SOPS also marks real
        // integers as floats.
        for (variable, (_, stored)) in variables.iter_mut().zip(self.documents.iter().flatten()) {
            if self.format == Format::Yaml
                && matches!(stored, Value::Encrypted(text) if text.ends_with(",type:float]"))
                && let Some(value) = variable.value.as_mut().filter(|value| value.parse::<i64>().is_ok())
            {
                value.push_str(".0");
            }
        }
        Ok(variables)
    }

    /// Returns the content of the decrypted file, without comments.
    ///
    /// # Errors
    /// If the file was changed.
    pub fn decrypt(&self, key: &DataKey) -> Result<Vec<u8>, Error> {
        let documents = self.decrypt_documents(key)?;
        let merged = || documents.concat();
        Ok(match self.format {
            Format::Dotenv => write::format_dotenv(&merged()).into_bytes(),
            Format::Yaml => write::format_yaml(&documents).into_bytes(),
            Format::Json => write::format_json(&merged()).into_bytes(),
            Format::Binary => match merged().pop() {
                Some((_, Value::Text(bytes))) => bytes,
                _ => return Err(Error::new("its data is no string; if it is JSON, end its name with .json")),
            },
        })
    }

    /// Returns the documents with all values decrypted, after checking them against the MAC.
    fn decrypt_documents(&self, key: &DataKey) -> Result<Vec<Map>, Error> {
        let field = |name: &str| find_text(&self.metadata, name).unwrap_or_default();
        let mut decryptor = Decryptor {
            cipher: Cipher::new(key.into()),
            hash: Context::new(&SHA512),
            hashes_plain_values: field("mac_only_encrypted") != "true",
        };
        if !decryptor.hashes_plain_values {
            // SOPS starts the hash with these bytes in this mode, so that the setting itself is
            // authenticated.
            decryptor.hash.update(digest(&SHA256, b"sops").as_ref());
        }
        let mut documents = self.documents.clone();
        for document in &mut documents {
            decryptor.decrypt_map(document, "")?;
        }
        // The MAC is authenticated with the time of the last change, in place of a path.
        let stored = decrypt_value(&decryptor.cipher, field("mac"), field("lastmodified"));
        let computed = hex::encode_upper(decryptor.hash.finish());
        if stored.is_none_or(|(mac, _)| mac != computed.as_bytes()) {
            return Err(Error::damaged("its values do not match its MAC"));
        }
        Ok(documents)
    }
}

/// Returns whether an encrypted value follows a key that ends in `mac`, as in `mac: ENC[…`, `"mac": "ENC[…`
/// or `sops_mac=ENC[…`. Every file that SOPS has encrypted has one.
fn has_encrypted_mac(text: &str) -> bool {
    text.match_indices(ENCRYPTED)
        .any(|(at, _)| text[..at].trim_end_matches([' ', '\t', '"', '\'', ':', '=']).ends_with("mac"))
}

/// Returns the syntax of an encrypted file. A binary file looks like JSON until it is parsed.
fn detect_format(text: &str) -> Result<Format, Error> {
    if text.lines().any(|line| line.starts_with("sops_mac=")) {
        Ok(Format::Dotenv)
    } else if text.lines().any(|line| line == "[sops]") {
        Err(Error::new("INI is not supported; encrypt the file with: sops encrypt --input-type binary"))
    } else if text.trim_start().starts_with('{') {
        Ok(Format::Json)
    } else {
        Ok(Format::Yaml)
    }
}

/// Returns whether a text is a value that SOPS has encrypted. It cannot be decrypted without the rest of its
/// file.
#[must_use]
pub fn is_encrypted_value(text: &str) -> bool {
    text.starts_with(ENCRYPTED)
}

fn list_variables(documents: &[Map]) -> Result<Vec<Variable>, Error> {
    let convert = |(key, value): &(Key, Value)| {
        let value = match (value, value.as_text()) {
            (Value::Encrypted(_), _) => None,
            (Value::Null, _) => Some(String::new()),
            (_, Some(text)) => Some(text.to_owned()),
            (_, None) => {
                let name = &key.text;
                return Err(Error::new(format!(
                    "{name:.80?} is no text or number, so it cannot be a variable"
                )));
            }
        };
        Ok(Variable { name: key.text.clone(), value, line: key.line })
    };
    documents.iter().flatten().map(convert).collect()
}

/// Decrypts values in the order of their file, and computes their MAC.
struct Decryptor {
    cipher: Cipher,
    hash: Context,
    /// Unencrypted values are part of the MAC too. The setting `mac_only_encrypted` turns that off.
    hashes_plain_values: bool,
}

impl Decryptor {
    /// Decrypts the values of a map in place. `path` has the keys above it, each followed by a colon, as in
    /// `database:users:`. The items of a list have the path of the list.
    fn decrypt_map(&mut self, map: &mut Map, path: &str) -> Result<(), Error> {
        for (key, value) in map {
            let path = format!("{path}{}:", key.text);
            if path.len() > MAX_PATH_BYTES {
                let line = key.line;
                return Err(Error::new(format!(
                    "the keys above line {line} have more than {MAX_PATH_BYTES} bytes"
                )));
            }
            self.decrypt(value, &path)?;
        }
        Ok(())
    }

    fn decrypt(&mut self, value: &mut Value, path: &str) -> Result<(), Error> {
        match value {
            Value::Map(map) => self.decrypt_map(map, path)?,
            Value::List(items) => {
                // SOPS turns a comment in a list into an encrypted item.
                items.retain(
                    |item| !matches!(item, Value::Encrypted(text) if text.ends_with(",type:comment]")),
                );
                for item in items {
                    self.decrypt(item, path)?;
                }
            }
            Value::Encrypted(text) => {
                let damaged =
                    || Error::damaged(format_args!("{:.80?} is damaged", path.trim_end_matches(':')));
                let (plain, kind) = decrypt_value(&self.cipher, text, path).ok_or_else(damaged)?;
                self.hash.update(&plain);
                let decrypted = match kind {
                    "str" | "bytes" => Value::Text(plain),
                    // SOPS encrypts booleans as `True` and `False`.
                    "bool" => Value::Plain(String::from_utf8_lossy(&plain).to_lowercase()),
                    _ => Value::Plain(String::from_utf8_lossy(&plain).into_owned()),
                };
                *value = decrypted;
            }
            Value::Text(bytes) if self.hashes_plain_values => self.hash.update(bytes),
            Value::Plain(text) if self.hashes_plain_values => self.hash.update(normalise(text).as_bytes()),
            Value::Null | Value::Text(_) | Value::Plain(_) => {}
        }
        Ok(())
    }
}

/// Returns the form in which the MAC has an unencrypted scalar: booleans as in Python, and numbers without an
/// exponent.
fn normalise(text: &str) -> String {
    match (text, text.parse::<f64>()) {
        ("true", _) => "True".to_owned(),
        ("false", _) => "False".to_owned(),
        (_, Ok(number)) if number.is_finite() && text.contains('e') => number.to_string(),
        _ => text.to_owned(),
    }
}

/// Decrypts `ENC[…]`, and returns the value with its type. `context` is authenticated with it.
fn decrypt_value<'a>(cipher: &Cipher, text: &'a str, context: &str) -> Option<(Vec<u8>, &'a str)> {
    let mut fields = text.strip_prefix(ENCRYPTED)?.strip_suffix(']')?.split(',');
    let mut decode = |name: &str| STANDARD.decode(fields.next()?.strip_prefix(name)?).ok();
    let mut data = decode("data:")?;
    let nonce = <[u8; 32]>::try_from(decode("iv:")?).ok()?;
    let tag = <[u8; 16]>::try_from(decode("tag:")?).ok()?;
    cipher.decrypt_in_place_detached(&nonce.into(), context.as_bytes(), &mut data, &tag.into()).ok()?;
    Some((data, fields.next()?.strip_prefix("type:")?))
}

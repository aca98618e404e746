//! Deserialization of shared texts, and quotes for shells.

use serde::{Deserialize, Deserializer};
use std::sync::Arc;

/// Deserializes a string that is usually empty, such as the message of a task. Empty strings share one
/// allocation.
pub(crate) fn deserialize_shared<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<str>, D::Error> {
    let text: Arc<str> = Deserialize::deserialize(deserializer)?;
    Ok(if text.is_empty() { Arc::default() } else { text })
}

/// Quotes a word for a shell. Admins copy the commands in errors and remedies, and users and nodes choose
/// their words.
#[must_use]
pub fn quote(word: &str) -> String {
    if word.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/@".contains(c)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace(char::is_control, "?").replace('\'', r"'\''"))
}

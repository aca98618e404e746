//! Deserialization of shared texts.

use serde::{Deserialize, Deserializer};
use std::sync::Arc;

/// Deserializes a string that is usually empty, such as the message of a task. Empty strings share one
/// allocation.
pub fn deserialize_shared<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<str>, D::Error> {
    let text: Arc<str> = Deserialize::deserialize(deserializer)?;
    Ok(if text.is_empty() { Arc::default() } else { text })
}

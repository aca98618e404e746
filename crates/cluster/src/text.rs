//! Deserialization of shared texts, and advice that the state can store.

use crate::level::Level;
use serde::{Deserialize, Deserializer};
use std::sync::Arc;
use wharf_units::CommandLine;

/// Deserializes a string that is usually empty, such as the message of a task. Empty strings share one
/// allocation.
pub(crate) fn deserialize_shared<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<str>, D::Error> {
    let text: Arc<str> = Deserialize::deserialize(deserializer)?;
    Ok(if text.is_empty() { Arc::default() } else { text })
}

/// Returns the command that creates a network, whose name may have spaces. The state stores refusals, so all
/// controllers must write the same text.
pub(crate) fn advise_network_creation(level: Level, name: &str) -> String {
    let command = CommandLine::wharf(["network", "create", name]);
    if level >= Level::NINTH { command.to_string() } else { command.words().join(" ") }
}

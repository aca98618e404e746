//! Entries of the audit log, and the server that gets a copy of them.

use super::{Blob, is_default};
use crate::ids::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Something that a caller has done or tried. It contains names, but never values: no secret, environment
/// value, argument of a command or text of an error. The fields have short stored names, because each change
/// in Raft's log has an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditEntry {
    /// Name of the caller; empty if it has not proved one.
    #[serde(rename = "u")]
    pub user: String,
    /// IP address of the caller; empty for a local socket.
    #[serde(rename = "f")]
    pub address: String,
    /// Action, such as `service.scale`.
    #[serde(rename = "a")]
    pub action: String,
    /// Stacks that the action concerns, separated by commas; empty for the whole cluster.
    #[serde(rename = "s", skip_serializing_if = "is_default")]
    pub stack: String,
    /// Name of the object.
    #[serde(rename = "o", skip_serializing_if = "is_default")]
    pub object: String,
    /// Further names and numbers, such as the names of the secrets that a service gets.
    #[serde(rename = "d", skip_serializing_if = "is_default")]
    pub detail: String,
    /// Result. The state machine sets the result of a command.
    #[serde(rename = "r", skip_serializing_if = "is_default")]
    pub result: AuditResult,
    /// Number of further equal attempts that this entry stands for.
    #[serde(rename = "n", skip_serializing_if = "is_default")]
    pub repeated: u32,
}

/// Result of an action.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AuditResult {
    /// The action was carried out.
    #[default]
    Done,
    /// The action was allowed to begin. The log does not have its end.
    Allowed,
    /// The caller lacks the right, or has not proved who it is.
    Refused,
    /// The object does not exist.
    NotFound,
    /// The object exists already, or has changed in the meantime.
    Conflict,
    /// The request is invalid, or not possible in the current state.
    Failed,
}

impl AuditResult {
    /// Returns whether the action took place.
    #[must_use]
    pub fn is_success(self) -> bool {
        matches!(self, AuditResult::Done | AuditResult::Allowed)
    }
}

/// Entry with its place in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// Number, counted from 1. A gap shows that entries were dropped.
    #[serde(rename = "n")]
    pub sequence: u64,
    /// Time at which it was recorded.
    #[serde(rename = "t")]
    pub at: Timestamp,
    /// Content of the record.
    #[serde(rename = "e")]
    pub entry: AuditEntry,
}

/// HTTP server to which the leader sends all entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditServer {
    /// URL, without a user or a password.
    pub url: String,
    /// Certificates of further trusted authorities, PEM.
    pub ca_pem: String,
    /// Encrypted value of the header `Authorization`.
    pub authorization: Option<Blob>,
    /// Number of the last entry that the server has accepted.
    pub delivered: u64,
}

/// Longest list or detail in an entry, in bytes.
pub const MAX_DETAIL_BYTES: usize = 4096;

impl AuditEntry {
    /// Creates an entry about an object of the whole cluster.
    pub fn new(action: &str, object: impl Into<String>) -> Self {
        AuditEntry { action: action.to_owned(), object: object.into(), ..AuditEntry::default() }
    }

    /// Combines the entries of several objects into one, whose object, detail and stack are lists with
    /// commas. Each stack is listed once.
    pub fn merge(action: &str, mut parts: impl Iterator<Item = AuditEntry>) -> Self {
        let mut merged = AuditEntry { action: action.to_owned(), ..parts.next().unwrap_or_default() };
        for part in parts {
            append(&mut merged.object, ",", &part.object);
            append(&mut merged.detail, ",", &part.detail);
            if merged.stack.len() < MAX_DETAIL_BYTES
                && !merged.stack.split(',').any(|stack| stack == part.stack)
            {
                append(&mut merged.stack, ",", &part.stack);
            }
        }
        merged
    }

    /// Sets the stack.
    pub fn in_stack(self, stack: &str) -> Self {
        AuditEntry { stack: stack.to_owned(), ..self }
    }

    /// Sets the detail.
    #[must_use]
    pub fn with_detail(self, detail: impl Into<String>) -> Self {
        AuditEntry { detail: detail.into(), ..self }
    }

    /// Adds a list to the detail, unless it is empty.
    pub fn with_names<'a>(mut self, title: &str, names: impl Iterator<Item = &'a str>) -> Self {
        append(&mut self.detail, "; ", &list_names(title, names));
        self
    }

    /// Sets the stack of an entry that has none, because its object does not exist yet.
    #[must_use]
    pub fn or_in_stack(self, stack: &str) -> Self {
        if self.stack.is_empty() { self.in_stack(stack) } else { self }
    }
}

fn append(list: &mut String, separator: &str, item: &str) {
    if !item.is_empty() {
        if !list.is_empty() {
            list.push_str(separator);
        }
        list.push_str(item);
    }
}

/// Returns `title a, b`, or an empty text without names.
pub fn list_names<'a>(title: &str, names: impl Iterator<Item = &'a str>) -> String {
    let names: BTreeSet<&str> = names.collect();
    if names.is_empty() { String::new() } else { format!("{title} {}", Vec::from_iter(names).join(", ")) }
}

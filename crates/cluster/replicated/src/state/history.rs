//! History for users: the latest few thousand events as text. The texts are part of the replicated state: if
//! a text is reworded, replicas of different versions store different texts. So texts stay as they are, even
//! if they use older words than the rest of the program.

use imbl::Vector;
use serde::{Deserialize, Serialize};
use std::{fmt::Display, sync::Arc};
use wharf_model::{ids::Timestamp, is_default};

/// Largest number of stored records.
const MAX_RECORDS: usize = 4096;
/// Number of latest records among which a repetition is searched.
const REPETITION_WINDOW: usize = 1024;

/// Event in the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Sequence number. A gap means that older records were deleted, or that an event was repeated and has a
    /// later record.
    pub sequence: u64,
    /// Time of the event.
    pub at: Timestamp,
    /// Kind of the object: `stack`, `service`, `task`, `node`, `controller`, `cluster`, …
    pub kind: Arc<str>,
    /// Name of the object, for example `shop/web.3`.
    pub name: Arc<str>,
    /// Action, in one or a few words: `created`, `failed`.
    pub action: Arc<str>,
    /// Details, if any.
    pub message: Arc<str>,
    /// Number of earlier events with the same content whose records this one replaced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub repeated: u32,
    /// Stack of the object at that time, unless its name contains it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stack: Option<Arc<str>>,
}

/// Latest records, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct History {
    /// Each new version of the state copies the chunks at both ends, which is cheaper with pointers.
    records: Vector<Arc<Record>>,
    /// Sequence number of the next record.
    next: u64,
}

impl History {
    pub(super) fn records(&self) -> &Vector<Arc<Record>> {
        &self.records
    }

    /// Restores a record from a snapshot. Older records must be restored first.
    pub(super) fn restore(&mut self, record: Record) {
        self.next = record.sequence + 1;
        self.records.push_back(Arc::new(record));
    }

    /// Adds a record.
    pub(super) fn push(&mut self, at: Timestamp, content: Content) {
        self.add(at, content, 0);
    }

    /// Adds a record that replaces an earlier one with the same content, if there is one, and counts the
    /// repetitions.
    pub(super) fn push_repeatable(&mut self, at: Timestamp, content: Content) {
        let has_same_content = |record: &Arc<Record>| {
            *record.name == *content.name
                && *record.action == *content.action
                && *record.message == *content.message
                && *record.kind == *content.kind
                && record.stack == content.stack
        };
        let distance_from_end = self.records.iter().rev().take(REPETITION_WINDOW).position(has_same_content);
        let mut repeated = 0;
        if let Some(distance) = distance_from_end {
            let replaced = self.records.remove(self.records.len() - 1 - distance);
            repeated = replaced.repeated.saturating_add(1);
        }
        self.add(at, content, repeated);
    }

    fn add(&mut self, at: Timestamp, content: Content, repeated: u32) {
        let Content { kind, name, action, message, stack } = content;
        let record = Record {
            sequence: self.next,
            at,
            kind: kind.into(),
            name: name.into(),
            action,
            message,
            repeated,
            stack,
        };
        self.next += 1;
        self.records.push_back(Arc::new(record));
        if self.records.len() > MAX_RECORDS {
            self.records.pop_front();
        }
    }
}

/// Content of a record.
pub(crate) struct Content {
    kind: &'static str,
    pub(super) name: String,
    action: Arc<str>,
    message: Arc<str>,
    pub(super) stack: Option<Arc<str>>,
}

impl Content {
    pub(super) fn new(kind: &'static str, name: impl Display, action: &str, message: &str) -> Self {
        let name = name.to_string();
        Content { kind, name, action: action.into(), message: message.into(), stack: None }
    }
}

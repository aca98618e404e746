//! History for users: the latest few thousand events as text. The texts are part of the replicated state: if
//! a text is reworded, replicas of different versions store different texts. So texts stay as they are, even
//! if they use older words than the rest of the program.

use super::State;
use crate::replay::records::has_plain_records;
use imbl::Vector;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt::Display, sync::Arc};
use wharf_model::{ids::Timestamp, is_default};

/// Largest number of stored records.
const MAX_RECORDS: usize = 4096;
/// Number of records to which a full history is reduced. Dropping many at once keeps the work for each small.
const REDUCED_RECORDS: usize = MAX_RECORDS / 8 * 7;
/// Milliseconds after which a record is dropped first, so that stacks of the past keep no share.
const PROTECTED_AGE: u64 = 7 * 24 * 3_600_000;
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
    /// Time of the first of these events, if it is known.
    #[serde(default, skip_serializing_if = "is_default")]
    pub first_at: Option<Timestamp>,
    /// Stack of the object at that time, unless its name contains it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stack: Option<Arc<str>>,
}

impl Record {
    /// Returns the stack to whose share the record counts. It is empty for the cluster's own objects.
    fn find_share(&self) -> &str {
        match (&self.stack, &*self.kind) {
            (Some(stack), _) => stack,
            (None, "stack" | "source") => &self.name,
            (None, _) => self.name.split_once('/').map_or("", |(stack, _)| stack),
        }
    }
}

impl State {
    /// Adds a record that replaces an earlier one with the same content, if there is one.
    pub(super) fn record_repeatable(&mut self, content: Content) {
        let keeps_first_time = !has_plain_records(self);
        self.history.push_repeatable(self.now, content, keeps_first_time);
    }

    /// Drops records if the history is full.
    pub(super) fn limit_history(&mut self) {
        if has_plain_records(self) {
            while self.history.records.len() > MAX_RECORDS {
                self.history.records.pop_front();
            }
        } else if self.history.records.len() > MAX_RECORDS {
            self.history.reduce(self.now);
        }
    }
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
        self.add(at, content, 0, /* first_at */ None);
    }

    /// Adds a record that replaces an earlier one with the same content, if there is one, and counts the
    /// repetitions.
    fn push_repeatable(&mut self, at: Timestamp, content: Content, keeps_first_time: bool) {
        let has_same_content = |record: &Arc<Record>| {
            *record.name == *content.name
                && *record.action == *content.action
                && *record.message == *content.message
                && *record.kind == *content.kind
                && record.stack == content.stack
        };
        let distance_from_end = self.records.iter().rev().take(REPETITION_WINDOW).position(has_same_content);
        let mut repeated = 0;
        let mut first_at = None;
        if let Some(distance) = distance_from_end {
            let replaced = self.records.remove(self.records.len() - 1 - distance);
            repeated = replaced.repeated.saturating_add(1);
            if keeps_first_time {
                first_at = if replaced.repeated == 0 { Some(replaced.at) } else { replaced.first_at };
            }
        }
        self.add(at, content, repeated, first_at);
    }

    fn add(&mut self, at: Timestamp, content: Content, repeated: u32, first_at: Option<Timestamp>) {
        let Content { kind, name, action, message, stack } = content;
        let record = Record {
            sequence: self.next,
            at,
            kind: kind.into(),
            name: name.into(),
            action,
            message,
            repeated,
            first_at,
            stack,
        };
        self.next += 1;
        self.records.push_back(Arc::new(record));
    }

    /// Drops old records, and then the oldest ones of the stacks that have the most. So a busy stack pushes
    /// out only its own records.
    fn reduce(&mut self, now: Timestamp) {
        while self.records.len() > REDUCED_RECORDS
            && self.records.front().is_some_and(|oldest| now.0.saturating_sub(oldest.at.0) > PROTECTED_AGE)
        {
            self.records.pop_front();
        }
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for record in &self.records {
            *counts.entry(record.find_share()).or_default() += 1;
        }
        // The largest share that all stacks can have at once. Smaller stacks leave their rest to the others.
        let mut sizes = Vec::from_iter(counts.values().copied());
        sizes.sort_unstable();
        let mut free = REDUCED_RECORDS;
        let mut share = 0;
        for (position, size) in sizes.iter().enumerate() {
            share = free / (sizes.len() - position);
            if *size > share {
                break;
            }
            free -= size;
        }
        let mut excess = self.records.len().saturating_sub(REDUCED_RECORDS);
        let mut kept = Vector::new();
        for record in &self.records {
            let count = counts.entry(record.find_share()).or_default();
            if excess > 0 && *count > share {
                *count -= 1;
                excess -= 1;
            } else {
                kept.push_back(record.clone());
            }
        }
        self.records = kept;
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

    /// Returns the same content with another action; `None` if it has that action already.
    pub(super) fn restate(&self, action: &str) -> Option<Self> {
        let stack = self.stack.clone();
        (*self.action != *action)
            .then(|| Content { stack, ..Content::new(self.kind, &self.name, action, &self.message) })
    }
}

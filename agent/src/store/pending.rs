//! Changes that are not on the disk yet. Only the latest value of each record is kept, so that a disk that
//! rejects writes for a long time costs no more memory than the records themselves.

use std::collections::BTreeMap;

/// Key of a changed record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// A task as it was assigned.
    Task(u64),
    /// Status of a task.
    Status(u64),
    /// Image of a standalone container.
    Image(u64),
    /// Single record with this name.
    Record(&'static str),
}

/// Changes that are written together. `None` removes a record.
pub(super) type Batch = BTreeMap<Key, Option<Vec<u8>>>;

/// Changes that wait to be written, and the number of calls that have added changes.
#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    changes: Batch,
    additions: u64,
}

impl PendingWrites {
    /// Adds changes that must be written in one transaction.
    pub(super) fn add(&mut self, changes: impl IntoIterator<Item = (Key, Option<Vec<u8>>)>) {
        self.changes.extend(changes);
        self.additions += 1;
    }

    /// Returns how often changes were added. The writer compares this number with the number of the last
    /// written batch, to find out whether a change is on the disk.
    pub(super) fn count(&self) -> u64 {
        self.additions
    }

    /// Takes all waiting changes, with the value of [`Self::count`] that they cover. Returns `None` if there
    /// are none.
    pub(super) fn take(&mut self) -> Option<(Batch, u64)> {
        (!self.changes.is_empty()).then(|| (std::mem::take(&mut self.changes), self.additions))
    }

    /// Adds a batch again that could not be written. Newer changes of the same records take precedence.
    pub(super) fn restore(&mut self, batch: Batch) {
        for (key, value) in batch {
            self.changes.entry(key).or_insert(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_batch_does_not_replace_newer_changes() {
        let mut pending = PendingWrites::default();
        pending.add([(Key::Status(1), Some(vec![1])), (Key::Status(2), Some(vec![2]))]);
        let (batch, covered) = pending.take().unwrap();
        assert_eq!((batch.len(), covered), (2, 1));
        pending.add([(Key::Status(1), None)]);
        pending.restore(batch);
        let (batch, covered) = pending.take().unwrap();
        assert_eq!(covered, 2);
        assert_eq!(batch, Batch::from([(Key::Status(1), None), (Key::Status(2), Some(vec![2]))]));
        assert!(pending.take().is_none());
    }
}

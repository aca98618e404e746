//! Ring buffer with the paths of the objects that this process has changed last. A standby asks its primary
//! for the changes after the *position* (the count of changes) that it has copied, so that it need not
//! compare all objects.

use std::collections::{BTreeSet, VecDeque};

use object_store::path::Path;
use parking_lot::Mutex;

use super::{Storage, layout};

/// Number of changes in memory. A standby that has missed more compares the whole store.
const CAPACITY: usize = 10_000;

#[derive(Default)]
pub(super) struct Journal(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    /// Number of changes by this process.
    position: u64,
    paths: VecDeque<String>,
}

impl Journal {
    /// Returns a guard that records a change of `paths` when it is dropped. So the change is also recorded if
    /// the write fails, because it may still have taken effect.
    pub(super) fn begin<'a>(&'a self, paths: &'a [Path]) -> Change<'a> {
        Change { journal: self, paths }
    }
}

/// Running change of objects.
pub(super) struct Change<'a> {
    journal: &'a Journal,
    paths: &'a [Path],
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        let mut entries = self.journal.0.lock();
        // Objects that standbys do not copy, such as unfinished uploads, are not recorded.
        for path in self.paths.iter().filter(|path| layout::find_copied_kind(path.as_ref()).is_some()) {
            if entries.paths.len() == CAPACITY {
                entries.paths.pop_front();
            }
            entries.paths.push_back(path.to_string());
            entries.position += 1;
        }
    }
}

impl Storage {
    /// Returns the number of changes by this process. Copies from a primary do not count.
    pub(crate) fn position(&self) -> u64 {
        self.objects.journal.0.lock().position
    }

    /// Returns the objects that have changed after a position, or `None` if the journal does not contain all
    /// these changes.
    pub(crate) fn list_changes(&self, after: u64) -> Option<BTreeSet<String>> {
        let entries = self.objects.journal.0.lock();
        let missed = usize::try_from(entries.position.checked_sub(after)?).ok()?;
        // The missed changes are the last entries. If there are more than the buffer has, the oldest are
        // lost.
        let start = entries.paths.len().checked_sub(missed)?;
        Some(entries.paths.range(start..).cloned().collect())
    }
}

//! Stores the view (the controllers' description of the networks) for the next agent process: a snapshot of
//! the whole view, and a journal of the changes since.
//!
//! The first line of the journal is the checksum of the snapshot that it belongs to. So the journal is
//! ignored once the snapshot is replaced, even if an agent version that knows no journal has replaced it.
//! Each further line is one change. Both files are in the run directory, which does not survive a restart of
//! the machine, so they need no fsync.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use wharf_files::{Durability, write_atomically};

use crate::network::NetworkError;
use crate::network::view::{ClusterView, ViewChange};

/// Names of the files.
const WHOLE_VIEW: &str = "networks.json";
const JOURNAL: &str = "networks.journal";
/// Lowest limit for the size of the journal. If the snapshot is larger, its size is the limit, so that
/// writing a new snapshot costs no more than the changes did.
const MIN_JOURNAL_BYTES: usize = 64 << 10;

/// Files of the view.
#[derive(Debug)]
pub(super) struct ViewFile {
    directory: PathBuf,
    /// View that the files contain; `None` before the first write, and after a failed one.
    stored: Option<ClusterView>,
    /// Bytes by which the journal may still grow.
    journal_bytes_left: usize,
}

impl ViewFile {
    pub(super) fn new(directory: &Path) -> Self {
        ViewFile { directory: directory.to_owned(), stored: None, journal_bytes_left: 0 }
    }

    /// Loads the latest view that an agent process stored since the machine was started. Without one, the
    /// node has no networks until the controllers describe them again.
    pub(super) fn load(&self) -> ClusterView {
        let whole = fs::read(self.directory.join(WHOLE_VIEW)).unwrap_or_default();
        let Ok(mut view) = serde_json::from_slice(&whole) else { return ClusterView::default() };
        let journal = fs::read(self.directory.join(JOURNAL)).unwrap_or_default();
        if let Some(changes) = journal.strip_prefix(format_header(&whole).as_bytes()) {
            // The last change is incomplete if the agent was killed while it wrote it.
            let changes = serde_json::Deserializer::from_slice(changes).into_iter::<ViewChange>();
            for change in changes.map_while(Result::ok) {
                change.apply_to(&mut view);
            }
        }
        view
    }

    pub(super) fn save(&mut self, view: ClusterView) -> Result<(), NetworkError> {
        self.write(&view).map_err(NetworkError::io("store the networks in", &self.directory))?;
        self.stored = Some(view);
        Ok(())
    }

    /// Appends the change to the journal if possible. Otherwise writes a new snapshot and starts a new
    /// journal: on the first write, after a failed write, if the journal is full, or if a `ViewChange` cannot
    /// express the change.
    fn write(&mut self, view: &ClusterView) -> io::Result<()> {
        let journal = self.directory.join(JOURNAL);
        // `stored` stays `None` until `save` has seen this write succeed.
        if let Some(change) = self.stored.take().and_then(|stored| ViewChange::between(&stored, view)) {
            if change == ViewChange::default() {
                return Ok(());
            }
            let mut line = serde_json::to_vec(&change)?;
            line.push(b'\n');
            if line.len() <= self.journal_bytes_left {
                self.journal_bytes_left -= line.len();
                return File::options().append(true).open(journal)?.write_all(&line);
            }
        }
        let whole = serde_json::to_vec(view)?;
        write_atomically(&self.directory.join(WHOLE_VIEW), &whole, 0o600, Durability::None)?;
        self.journal_bytes_left = whole.len().max(MIN_JOURNAL_BYTES);
        write_atomically(&journal, format_header(&whole).as_bytes(), 0o600, Durability::None)
    }
}

fn format_header(whole_view: &[u8]) -> String {
    format!("{:08x}\n", crc32fast::hash(whole_view))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::StoredNode;
    use crate::network::test_updates::RandomUpdates;

    #[test]
    fn the_next_agent_finds_the_last_complete_change() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = ViewFile::new(directory.path());
        let mut view = ClusterView::default();
        let mut updates = RandomUpdates::new(1);
        let journal = directory.path().join(JOURNAL);
        let count_changes = || fs::read_to_string(&journal).unwrap().lines().count() - 1;
        for step in 0.. {
            let previous = view.clone();
            view.apply_update(updates.create_update());
            file.save(view.clone()).unwrap();
            assert_eq!(file.load(), view, "step {step}");
            if step > 100 && count_changes() > 1 && previous != view {
                let bytes = fs::read(&journal).unwrap();
                fs::write(&journal, &bytes[..bytes.len() - 5]).unwrap();
                assert_eq!(file.load(), previous);
                break;
            }
            assert!(step < 1000, "the journal is never used");
        }
        // A journal does not apply to a whole view that was replaced.
        let empty = ClusterView::default();
        fs::write(directory.path().join(WHOLE_VIEW), serde_json::to_vec(&empty).unwrap()).unwrap();
        assert_eq!(file.load(), empty);
    }

    #[test]
    fn the_views_of_levels_8_and_9_are_read() {
        for node in [8, 9].map(StoredNode::unpack) {
            node.read_json::<ClusterView>(&format!("run/{WHOLE_VIEW}"));
            assert_eq!(ViewFile::new(&node.find("run")).load().tasks.len(), 3);
        }
    }
}

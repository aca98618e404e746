//! Takes a point in rounds, while programs write. Each round reads only the files that may have changed since
//! the previous one, so the programs have to be paused only for the last.

mod files;
mod writer;

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::fs::Metadata;
use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use wharf_image::rootfs::file_copy::FileHandle;
use wharf_proto::v1::StoredPoint;

use super::content::TICK;
use super::live::Live;
use super::manifest::{Content, Entry, Header, Manifest};
use super::receipt::Receipt;
use super::roles::Role;
use super::space::choose_return_reserve;
use super::store::Store;
use crate::tasks::task::to_timestamp;
use crate::volumes::mirror::Version;
use crate::volumes::mirror::description::IsKnown;
use files::{Exempt, Files, Tracked};

/// Where a point has the content of its files.
pub(crate) enum Keeping {
    OnNode,
    /// Files that have not changed since the backup with this id stay there, and the others are copied. The
    /// empty id stands for the node's latest backup.
    InBackup(String),
}

/// Point that is being taken. Dropping it deletes what it has stored.
pub(crate) struct Draft {
    pub(super) live: Live,
    files: Files,
    /// Result of the latest round.
    pub(super) entries: Vec<Arc<Entry>>,
    /// Start of the latest round, if that was the last one.
    last_round: Option<u64>,
}

impl Draft {
    pub(crate) fn begin(store: Store, live: Live, keeping: Keeping) -> io::Result<Self> {
        let receipt = match keeping {
            Keeping::OnNode => None,
            Keeping::InBackup(id) => {
                Receipt::read(&store).filter(|found| id.is_empty() || found.backup == id)
            }
        };
        let mut files = Files::open(store, &live, receipt.map_or(Exempt::Nothing, Exempt::Saved))?;
        if let Exempt::Nothing = files.exempt {
            files.continue_latest_point()?;
        }
        Ok(Draft { live, files, entries: Vec::new(), last_round: None })
    }

    /// Begins the draft that a backup uploads. It has no content for files with the `streamed` versions.
    pub(super) fn begin_upload(store: Store, live: Live, streamed: HashSet<Version>) -> io::Result<Self> {
        let files = Files::open(store, &live, Exempt::Streamed(streamed))?;
        Ok(Draft { live, files, entries: Vec::new(), last_round: None })
    }

    pub(super) fn store(&self) -> &Store {
        &self.files.store
    }

    /// Makes the next round copy the streamed files that `is_chosen` accepts.
    pub(super) fn stop_streaming(&mut self, is_chosen: &dyn Fn(Version) -> bool) {
        self.files.stop_streaming(is_chosen);
    }

    /// Returns the number of links that a file had in the latest round.
    pub(super) fn count_links(&self, version: Version) -> Option<u64> {
        self.files.tracked.get(&version.id()).map(|tracked| tracked.links)
    }

    /// Brings the draft up to date, and returns the number of bytes that this has taken. After an error, the
    /// draft must be dropped.
    pub(crate) fn run_round(&mut self, is_last: bool) -> io::Result<u64> {
        let Draft { live, files, .. } = self;
        let live: &Live = live;
        let count = files.tracked.len();
        let previous = std::mem::replace(&mut files.tracked, HashMap::with_capacity(count));
        files.bytes = 0;
        files.may_wait = !is_last;
        let began = to_timestamp(SystemTime::now()).0;
        let round = RefCell::new(Round { files, previous, entries: Vec::with_capacity(count), began });
        let is_known: IsKnown<'_> = &mut |metadata, path| round.borrow_mut().add_known(metadata, path);
        // Without earlier files, the question would only cost time.
        let is_known = if count == 0 { None } else { Some(is_known) };
        live.walk_except(is_known, &mut |handle, entry, has_content| {
            round.borrow_mut().add(live, handle, entry, has_content)
        })?;
        let entries = round.into_inner().entries;
        self.files.writer.finish()?;
        self.files.flusher.finish()?;
        self.entries = entries;
        self.last_round = is_last.then_some(began);
        Ok(self.files.bytes)
    }

    /// After the last round: stores the point. That of a release is needed, and gets the reserve for its
    /// return.
    pub(crate) fn keep(&mut self, name: &str) -> io::Result<StoredPoint> {
        let Draft { live, files, entries, last_round } = self;
        let examined =
            last_round.take().ok_or_else(|| io::Error::other("the point has not had its last round"))?;
        // No further round may write to the copies.
        files.tracked.clear();
        let entries = entries.drain(..).map(Arc::unwrap_or_clone).collect();
        let mut manifest = Manifest::new(Header { examined, ..create_header(live, name, "") }, entries);
        if let Exempt::Saved(receipt) = &files.exempt
            && manifest.header.summary.shared_bytes > 0
        {
            manifest.header.summary.backup.clone_from(&receipt.backup);
        }
        files.pool.write(&manifest)?;
        if Role::of(name).is_none() {
            files
                .store
                .reserve(name, choose_return_reserve(&files.store.volumes, manifest.entries.len())?)?;
        }
        Ok(manifest.header.summary)
    }
}

/// Returns whether the attributes of a file that were read after `time` hold for as long as its version does.
/// A change within one tick would not show in the version.
fn precedes(version: Version, time: u64) -> bool {
    version.changed.unsigned_abs() / 1_000_000 + TICK.as_millis() as u64 <= time
}

/// Walk of a draft through the live files.
struct Round<'a> {
    files: &'a mut Files,
    /// Files of the previous round that this one has not met yet.
    previous: HashMap<(u64, u64), Tracked>,
    entries: Vec<Arc<Entry>>,
    /// Milliseconds since the Unix epoch.
    began: u64,
}

impl Round<'_> {
    /// Takes over a file of the previous round. Returns false if it may have changed.
    fn add_known(&mut self, metadata: &Metadata, path: &[u8]) -> bool {
        let version = Version::of(metadata);
        let Some(tracked) = self.previous.remove(&version.id()) else { return false };
        let entry =
            tracked.entry.clone().filter(|entry| tracked.version == version && entry.path[..] == *path);
        let Some(entry) = entry else {
            self.previous.insert(version.id(), tracked);
            return false;
        };
        self.entries.push(entry);
        self.files.tracked.insert(version.id(), tracked);
        true
    }

    fn add(
        &mut self,
        live: &Live,
        handle: &FileHandle,
        mut entry: Entry,
        has_content: bool,
    ) -> io::Result<()> {
        if !has_content {
            self.entries.push(Arc::new(entry));
            return Ok(());
        }
        let version = Version::of(handle.metadata());
        // A file that is renamed during the walk can be met twice.
        let mut tracked = match self.files.tracked.remove(&version.id()) {
            Some(tracked) => Tracked { blocks: None, ..tracked },
            None => self.files.update(live, handle, self.previous.remove(&version.id()))?,
        };
        let original = (tracked.is_settled && self.files.has_exact_times).then_some(tracked.version);
        entry.content = Some(Content { original, ..tracked.content.clone() });
        let entry = Arc::new(entry);
        tracked.entry = (precedes(version, self.began) && original == Some(version)).then(|| entry.clone());
        self.files.tracked.insert(version.id(), tracked);
        self.entries.push(entry);
        Ok(())
    }
}

pub(super) fn create_header(live: &Live, name: &str, backup: &str) -> Header {
    let summary = StoredPoint {
        name: name.to_owned(),
        created: to_timestamp(SystemTime::now()).0,
        backup: backup.to_owned(),
        ..StoredPoint::default()
    };
    Header {
        summary,
        location: live.location.clone(),
        owner: live.owner.clone(),
        is_in_place: live.is_in_place,
        ..Header::default()
    }
}

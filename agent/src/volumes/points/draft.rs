//! Takes a point in rounds, while programs write. Each round reads only the files that may have changed since
//! the previous one, so the programs have to be paused only for the last.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io;
use std::time::SystemTime;

use tonic::codegen::Bytes;
use wharf_image::rootfs::file_copy::FileHandle;
use wharf_proto::v1::{PointEstimate, StoredPoint};

use super::choice::{Candidate, Databases, Urgency, choose_copies};
use super::content::{
    Known, TICK, count_bytes, describe_content, has_changed_within, hash_file, is_idle, is_settled,
    read_blocks, update_copy,
};
use super::expiry::count_promised_bytes;
use super::live::Live;
use super::manifest::{Content, Entry, Header, Manifest, Version};
use super::store::{Pool, Store};
use crate::tasks::task::to_timestamp;
use crate::volumes::mirror::blocks::BlockHashes;
use crate::volumes::mirror::replica::clone_file;
use crate::volumes::mirror::scanner::{QUIET_TIME, has_exact_times};
use crate::volumes::room::{check_free_space, make_room, measure_disk};

/// Result of the choice between copying and sharing.
#[derive(Default)]
struct Survey {
    /// Devices and inodes of the files that are shared.
    shared: HashSet<(u64, u64)>,
    estimate: PointEstimate,
}

/// `backup_began` is a time in milliseconds since the Unix epoch.
fn survey(store: &Store, live: &Live, known: &Known, backup_began: Option<u64>) -> io::Result<Survey> {
    let mut survey = Survey::default();
    let mut paths: Vec<Bytes> = Vec::new();
    let mut files = Vec::new();
    let mut candidates = Vec::new();
    live.walk(&mut |handle, entry, has_content| {
        if !has_content {
            return Ok(());
        }
        let metadata = handle.metadata();
        let (version, bytes) = (Version::of(metadata), count_bytes(metadata));
        survey.estimate.bytes += bytes;
        paths.push(entry.path.clone());
        if live.can_clone || version.size == 0 || known.find_copy(version).is_some() {
            return Ok(());
        }
        let is_open = !is_idle(&File::open(handle.path())?);
        let changed = version.changed.unsigned_abs() / 1_000_000 + TICK.as_millis() as u64;
        let urgency = if has_changed_within(metadata, if is_open { QUIET_TIME } else { TICK }) {
            Urgency::Changing
        } else if backup_began.is_some_and(|began| changed >= began) {
            Urgency::Exposed
        } else {
            Urgency::Quiet
        };
        candidates.push(Candidate { bytes, modified: version.modified, urgency });
        files.push((version.id(), entry.path));
        Ok(())
    })?;
    let databases = Databases::find(paths.iter().map(|path| &path[..]));
    for (candidate, (_, path)) in candidates.iter_mut().zip(&files) {
        if databases.contains(path) {
            candidate.urgency = candidate.urgency.min(Urgency::Exposed);
        }
    }
    let (free, reserve) = measure_disk(&store.volumes)?;
    let room = free.saturating_sub(reserve).saturating_sub(count_promised_bytes(&store.volumes)?);
    // Without exact times, the last round has to read each copied file.
    let is_frugal = backup_began.is_some() || !has_exact_times(live.directory());
    for (index, is_copied) in choose_copies(&candidates, room, is_frugal).into_iter().enumerate() {
        if is_copied {
            survey.estimate.needed_bytes += candidates[index].bytes;
        } else {
            survey.estimate.shared_bytes += candidates[index].bytes;
            survey.shared.insert(files[index].0);
        }
    }
    Ok(survey)
}

/// Returns what a point would cost, if it gets a backup where that is possible. Reads no content.
pub(crate) fn estimate(store: &Store, live: &Live, has_repository: bool) -> io::Result<PointEstimate> {
    let now = to_timestamp(SystemTime::now()).0;
    let survey = survey(store, live, &Known::load(store)?, has_repository.then_some(now))?;
    Ok(PointEstimate { now, ..survey.estimate })
}

/// Regular file of a draft.
struct Tracked {
    /// The hash of a shared file is empty until a round has read it.
    content: Content,
    /// Version of the file when it was read.
    version: Version,
    /// True if a write after that is certain to change the version, on a file system with exact times.
    is_settled: bool,
    /// Hashes of a copy that belongs to this draft alone, and is no reflink.
    blocks: Option<BlockHashes>,
}

/// Point that is being taken. Dropping it deletes what it has stored.
pub(crate) struct Draft {
    live: Live,
    files: Files,
    /// Result of the last round; `None` before that.
    entries: Option<Vec<Entry>>,
}

struct Files {
    store: Store,
    pool: Pool,
    known: Known,
    /// By device and inode, so that a renamed directory costs nothing.
    tracked: HashMap<(u64, u64), Tracked>,
    has_exact_times: bool,
    /// Bytes that the present round has written or hashed.
    bytes: u64,
}

impl Draft {
    /// Chooses the shared files and links them, and makes room for the others. `backup_began` is the time of
    /// the point's backup in milliseconds since the Unix epoch.
    pub(crate) fn begin(store: Store, live: Live, backup_began: Option<u64>) -> io::Result<Self> {
        let known = Known::load(&store)?;
        let Survey { shared, estimate } = survey(&store, &live, &known, backup_began)?;
        make_room_for_return(&store, estimate.needed_bytes.saturating_mul(2))?;
        let mut files = Files {
            pool: Pool::open(&store)?,
            store,
            known,
            tracked: HashMap::new(),
            has_exact_times: has_exact_times(live.directory()),
            bytes: 0,
        };
        if !shared.is_empty() {
            live.walk(&mut |handle, _, has_content| {
                if has_content && shared.contains(&Version::of(handle.metadata()).id()) {
                    files.share(handle, live.can_link)?;
                }
                Ok(())
            })?;
            // A write after the hashing must not get the same ctime as the link.
            std::thread::sleep(TICK);
        }
        Ok(Draft { live, files, entries: None })
    }

    /// Brings the draft up to date, and returns the number of bytes that this has taken. After an error, the
    /// draft must be dropped.
    pub(crate) fn run_round(&mut self, is_last: bool) -> io::Result<u64> {
        let Draft { live, files, .. } = self;
        let mut previous = std::mem::take(&mut files.tracked);
        let mut entries = Vec::new();
        files.bytes = 0;
        live.walk(&mut |handle, mut entry, has_content| {
            if has_content {
                let id = Version::of(handle.metadata()).id();
                // A file that is renamed during the walk can be met twice.
                let tracked = match files.tracked.remove(&id) {
                    Some(tracked) => Tracked { blocks: None, ..tracked },
                    None => files.update(live, handle, previous.remove(&id))?,
                };
                let is_reliable = tracked.is_settled && files.has_exact_times;
                let original = is_reliable.then_some(tracked.version);
                entry.content = Some(Content { original, ..tracked.content.clone() });
                files.tracked.insert(id, tracked);
            }
            if is_last {
                entries.push(entry);
            }
            Ok(())
        })?;
        self.entries = is_last.then_some(entries);
        Ok(self.files.bytes)
    }

    /// After the last round: stores the point as a needed one. `backup` may be empty.
    pub(crate) fn keep(self, name: &str, backup: &str) -> io::Result<StoredPoint> {
        let Draft { live, files, entries } = self;
        let entries = entries.ok_or_else(|| io::Error::other("the point has not had its last round"))?;
        let mut manifest = Manifest::new(create_header(&live, name, backup), entries);
        let StoredPoint { bytes, shared_bytes, .. } = manifest.header.summary;
        manifest.header.return_bytes = if live.can_clone { 0 } else { bytes - shared_bytes };
        // An earlier attempt of the same release needs no room any more.
        let earlier = files.store.find_header(name).ok().flatten().map_or(0, |header| header.return_bytes);
        make_room_for_return(&files.store, manifest.header.return_bytes.saturating_sub(earlier))?;
        files.store.write(&manifest)?;
        Ok(manifest.header.summary)
    }
}

pub(super) fn create_header(live: &Live, name: &str, backup: &str) -> Header {
    let summary = StoredPoint {
        name: name.to_owned(),
        created: to_timestamp(SystemTime::now()).0,
        backup: backup.to_owned(),
        ..StoredPoint::default()
    };
    Header { summary, location: live.location.clone(), ..Header::default() }
}

/// Makes room for `bytes`, beside that for the returns of all needed points.
fn make_room_for_return(store: &Store, bytes: u64) -> io::Result<()> {
    if bytes == 0 {
        return Ok(());
    }
    make_room(&store.volumes, bytes.saturating_add(count_promised_bytes(&store.volumes)?))
        .map_err(|error| io::Error::other(format!("no room for a restore point and its return: {error}")))
}

impl Files {
    /// Begins to share a file, unless a program has started to write to it. The next round then copies it.
    fn share(&mut self, handle: &FileHandle, can_link: bool) -> io::Result<()> {
        let file = File::open(handle.path())?;
        let before = Version::of(handle.metadata());
        if !is_settled(&file, handle.metadata()) {
            return Ok(());
        }
        let number = if can_link { self.pool.link(handle) } else { None };
        let version = Version::of(&file.metadata()?);
        if version.resembles(before) {
            let content = Content {
                hash: self.known.find_hash(before).cloned().unwrap_or_default(),
                file: number.unwrap_or(0),
                is_link: number.is_some(),
                ..describe_content(handle.metadata())
            };
            self.tracked.insert(version.id(), Tracked { content, version, is_settled: true, blocks: None });
        }
        Ok(())
    }

    fn update(&mut self, live: &Live, handle: &FileHandle, previous: Option<Tracked>) -> io::Result<Tracked> {
        let metadata = handle.metadata();
        let version = Version::of(metadata);
        let Some(mut tracked) = previous else { return self.copy(live, handle, None) };
        let is_unchanged = tracked.is_settled && tracked.version == version;
        if tracked.content.is_copy {
            return if is_unchanged && self.has_exact_times {
                Ok(tracked)
            } else {
                self.copy(live, handle, Some(tracked))
            };
        }
        if is_unchanged && !tracked.content.hash.is_empty() {
            return Ok(tracked);
        }
        // A new owner or name is no reason for a copy.
        if version.resembles(tracked.version) {
            let file = File::open(handle.path())?;
            tracked.is_settled = is_unchanged || is_settled(&file, metadata);
            tracked.version = version;
            let hash = hash_file(&read_blocks(&file, version.size, &live.cancelled))?;
            self.bytes += tracked.content.bytes;
            if tracked.content.hash.is_empty() || tracked.content.hash == hash {
                tracked.content.hash = hash;
                return Ok(tracked);
            }
        }
        self.copy(live, handle, None)
    }

    /// Copies a file. `previous` has its copy of the previous round.
    fn copy(&mut self, live: &Live, handle: &FileHandle, previous: Option<Tracked>) -> io::Result<Tracked> {
        let metadata = handle.metadata();
        let version = Version::of(metadata);
        let mut content = Content { is_copy: true, ..describe_content(metadata) };
        if version.size == 0 {
            return Ok(Tracked { content, version, is_settled: false, blocks: None });
        }
        if let Some(content) = self.known.find_copy(version).cloned()
            && self.pool.hold(content.file)
        {
            return Ok(Tracked { content, version, is_settled: true, blocks: None });
        }
        let file = File::open(handle.path())?;
        let is_settled = is_settled(&file, metadata);
        let own = previous.and_then(|previous| Some((previous.content, previous.blocks?)));
        let (copy, mut blocks, present_bytes) = if let Some((earlier, blocks)) = own {
            content.file = earlier.file;
            (File::options().write(true).open(self.store.locate_file(earlier.file))?, blocks, earlier.bytes)
        } else {
            let (number, copy) = self.pool.create()?;
            content.file = number;
            if live.can_clone && clone_file(&file, &copy)? {
                // The file may have grown since it was examined.
                content.size = copy.metadata()?.len();
                return Ok(Tracked { content, version, is_settled, blocks: None });
            }
            (copy, BlockHashes::new(), 0)
        };
        check_free_space(&self.store.volumes, content.bytes.saturating_sub(present_bytes))?;
        let (hash, written) =
            update_copy(&read_blocks(&file, version.size, &live.cancelled), &copy, &mut blocks)?;
        content.hash = hash;
        self.bytes += written;
        Ok(Tracked { content, version, is_settled, blocks: Some(blocks) })
    }
}

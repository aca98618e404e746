//! Gives each regular file of a draft its content: a copy that an earlier point has, a new copy, or a backup.

use std::collections::{HashMap, HashSet};
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use tonic::codegen::Bytes;
use wharf_image::rootfs::file_copy::FileHandle;

use super::precedes;
use super::writer::Writer;
use crate::volumes::flusher::Flusher;
use crate::volumes::mirror::Version;
use crate::volumes::mirror::blocks::{BlockHashes, hash_block};
use crate::volumes::mirror::replica::clone_file;
use crate::volumes::mirror::settling::has_exact_times;
use crate::volumes::points::content::{
    BLOCK_SIZE, Known, TICK, combine_hashes, describe_content, has_changed_within, hash_file, is_settled,
    read_blocks, update_copy_with,
};
use crate::volumes::points::copies::Copies;
use crate::volumes::points::live::Live;
use crate::volumes::points::manifest::{Content, Entry};
use crate::volumes::points::receipt::Receipt;
use crate::volumes::points::space::{choose_return_reserve, claim_room, measure_room, survey};
use crate::volumes::points::store::{Pool, Store};

/// Bytes that are copied between two looks at the free space.
const CREDIT: u64 = 16 << 20;
/// Size of a file from which it is cheaper to wait a tick than to read the file again.
const WORTH_WAITING: u64 = 16 << 20;

/// Files that need no copy.
pub(super) enum Exempt {
    Nothing,
    /// A confirmed backup has them.
    Saved(Receipt),
    /// A backup reads them in the live directory, if they are settled.
    Streamed(HashSet<Version>),
}

impl Exempt {
    fn contains(&self, version: Version) -> bool {
        match self {
            Exempt::Nothing => false,
            Exempt::Saved(receipt) => receipt.paths.contains_key(&version),
            Exempt::Streamed(versions) => versions.contains(&version),
        }
    }
}

/// Regular file of a draft.
pub(super) struct Tracked {
    pub(super) content: Content,
    /// Version of the file when it was read.
    pub(super) version: Version,
    /// Its number of links at that time; 0 if an earlier point has read it.
    pub(super) links: u64,
    /// True if a write after that is certain to change the version, on a file system with exact times.
    pub(super) is_settled: bool,
    /// Hashes of a copy that belongs to this draft alone, and is no reflink.
    pub(super) blocks: Option<BlockHashes>,
    /// Its entry, if that is certain to hold for as long as the file has this version and this path.
    pub(super) entry: Option<Arc<Entry>>,
}

impl Tracked {
    fn settled(content: Content, file: &Metadata) -> Self {
        let (version, links) = (Version::of(file), file.nlink());
        Tracked { content, version, links, is_settled: true, blocks: None, entry: None }
    }
}

pub(super) struct Files {
    pub(super) store: Store,
    /// It precedes `pool`, because its thread has to end before that deletes the files.
    pub(super) writer: Writer,
    pub(super) flusher: Flusher,
    pub(super) pool: Pool,
    pub(super) exempt: Exempt,
    /// By device and inode, so that a renamed directory costs nothing.
    pub(super) tracked: HashMap<(u64, u64), Tracked>,
    pub(super) has_exact_times: bool,
    /// Bytes that the present round has written or hashed.
    pub(super) bytes: u64,
    /// False while the programs are paused.
    pub(super) may_wait: bool,
    /// Loaded for the first file that has changed.
    copies: Option<Copies>,
    known: Known,
    /// Size of the draft's own copies.
    claimed: u64,
    /// Bytes that may be copied before the next look at the free space.
    credit: u64,
    /// Space to leave for the return, once room has been made for all files.
    spare: Option<u64>,
}

impl Files {
    pub(super) fn open(store: Store, live: &Live, exempt: Exempt) -> io::Result<Self> {
        let pool = Pool::open(&store)?;
        let room = measure_room(&store.volumes)?;
        Ok(Files {
            writer: Writer::default(),
            flusher: Flusher::new(store.directory.clone()),
            pool,
            known: if let Exempt::Saved(_) = exempt { Known::load(&store)? } else { Known::default() },
            exempt,
            tracked: HashMap::new(),
            has_exact_times: has_exact_times(live.directory()),
            bytes: 0,
            may_wait: true,
            copies: None,
            claimed: 0,
            // Files that take a small part of the room are not worth a survey, unless the disk is nearly
            // full.
            credit: if room > 8 * CREDIT { (room / 16).clamp(CREDIT, 16 * CREDIT) } else { 0 },
            spare: None,
            store,
        })
    }

    /// Treats the latest point as a previous round, so that an unchanged file is not even opened.
    pub(super) fn continue_latest_point(&mut self) -> io::Result<()> {
        let Some(latest) = self.store.list_headers()?.pop() else { return Ok(()) };
        // The files of a point that cannot be read are copied again.
        let Ok(point) = self.store.read(&latest.summary.name) else { return Ok(()) };
        self.pool.hold_all(point.contents().map(|content| content.file));
        let present = self.store.list_numbers()?;
        for entry in point.entries {
            if let Some(content) = entry.content.clone()
                && let Some(version) = content.original
                && (content.size == 0 || present.contains(&content.file))
                && content.backup_path.is_empty()
                && !content.is_link
                && precedes(version, point.header.examined)
            {
                let entry = Some(Arc::new(entry));
                let tracked = Tracked { content, version, links: 0, is_settled: true, blocks: None, entry };
                self.tracked.insert(version.id(), tracked);
            }
        }
        Ok(())
    }

    pub(super) fn stop_streaming(&mut self, is_chosen: &dyn Fn(Version) -> bool) {
        if let Exempt::Streamed(versions) = &mut self.exempt {
            versions.retain(|version| !is_chosen(*version));
            self.tracked.retain(|_, tracked| tracked.content.is_copy || !is_chosen(tracked.version));
            self.spare = None;
        }
    }

    /// Returns the content of a file. `previous` is that of the previous round.
    pub(super) fn update(
        &mut self,
        live: &Live,
        handle: &FileHandle,
        previous: Option<Tracked>,
    ) -> io::Result<Tracked> {
        let metadata = handle.metadata();
        let (version, mut content) = (Version::of(metadata), describe_content(metadata));
        let previous = match previous {
            Some(known) if known.is_settled && known.version == version && self.has_exact_times => {
                return Ok(known);
            }
            other => other,
        };
        if version.size == 0 {
            return Ok(Tracked::settled(Content { is_copy: true, ..content }, metadata));
        }
        if let Exempt::Saved(receipt) = &self.exempt
            && let Some(path) = receipt.paths.get(&version)
        {
            if self.known.find_hash(version).is_none() {
                self.bytes += content.bytes;
            }
            content.hash = self.known.hash(handle, &live.cancelled)?;
            return Ok(Tracked::settled(Content { backup_path: path.clone(), ..content }, metadata));
        }
        let file = File::open(handle.path())?;
        if self.may_wait && version.size >= WORTH_WAITING && has_changed_within(metadata, TICK) {
            std::thread::sleep(TICK);
        }
        let is_settled = is_settled(&file, metadata);
        if is_settled && self.exempt.contains(version) {
            return Ok(Tracked::settled(content, metadata));
        }
        let own = previous.and_then(|previous| Some((previous.content, previous.blocks?)));
        if own.is_none()
            && let Some(content) = self.share_copy(live, &file, metadata, is_settled)?
        {
            return Ok(Tracked::settled(content, metadata));
        }
        let (content, blocks) = self.copy(live, &file, metadata, own)?;
        Ok(Tracked { is_settled, blocks, ..Tracked::settled(content, metadata) })
    }

    /// Returns the copy of an earlier point that equals a file.
    fn share_copy(
        &mut self,
        live: &Live,
        file: &File,
        metadata: &Metadata,
        is_settled: bool,
    ) -> io::Result<Option<Content>> {
        let copies = load_once(&mut self.copies, &self.store)?;
        let mut found = copies.find(Version::of(metadata));
        // A file that is being written gets a copy of its own, which later rounds can update.
        if found.is_none() && is_settled && !live.can_clone && copies.may_have(metadata) {
            let hash = hash_file(&read_blocks(file, metadata.len(), &live.cancelled))?;
            let content = Content { hash, ..describe_content(metadata) };
            self.bytes += content.bytes;
            found = copies.find_equal(&content);
        }
        Ok(found.cloned().filter(|content| self.pool.hold(content.file)))
    }

    /// Copies a file. `own` is its copy of the previous round.
    fn copy(
        &mut self,
        live: &Live,
        file: &File,
        metadata: &Metadata,
        own: Option<(Content, BlockHashes)>,
    ) -> io::Result<(Content, Option<BlockHashes>)> {
        let mut content = Content { is_copy: true, ..describe_content(metadata) };
        if own.is_none() && !live.can_clone && content.size <= BLOCK_SIZE && !content.is_sparse() {
            return self.copy_block(live, file, content);
        }
        let (copy, mut blocks, present_bytes) = if let Some((earlier, blocks)) = own {
            content.file = earlier.file;
            let copy = File::options().write(true).open(self.store.locate_file(earlier.file))?;
            copy.set_len(content.size)?;
            (copy, blocks, earlier.bytes)
        } else {
            let (number, copy) = self.pool.create()?;
            content.file = number;
            if live.can_clone && clone_file(file, &copy)? {
                // The file may have grown since it was examined.
                return Ok((Content { size: copy.metadata()?.len(), hash: Bytes::new(), ..content }, None));
            }
            (copy, BlockHashes::new(), 0)
        };
        self.claim(live, content.bytes.saturating_sub(present_bytes))?;
        // The copies for a backup never have to reach the disk.
        let flushes = self.may_wait && !matches!(self.exempt, Exempt::Streamed(_));
        let mut count = |bytes| if flushes { self.flusher.add(bytes) } else { Ok(()) };
        let reader = read_blocks(file, content.size, &live.cancelled);
        let (hash, written) = update_copy_with(&reader, &copy, &mut blocks, &mut count)?;
        self.bytes += written;
        Ok((Content { hash, ..content }, Some(blocks)))
    }

    /// Gives a file with a single block a new copy, which exists at the end of the round.
    fn copy_block(
        &mut self,
        live: &Live,
        file: &File,
        content: Content,
    ) -> io::Result<(Content, Option<BlockHashes>)> {
        self.claim(live, content.bytes)?;
        let data = read_blocks(file, content.size, &live.cancelled).read_block(0)?;
        let blocks = BlockHashes::from([(0, hash_block(&data))]);
        let number = self.pool.hold_new();
        self.writer.add(self.store.locate_file(number), data)?;
        self.bytes += content.size;
        Ok((Content { file: number, hash: combine_hashes(content.size, &blocks), ..content }, Some(blocks)))
    }

    /// Makes room for further bytes. The first look at the free space makes room for all files, so that a
    /// point that does not fit fails at once, and names all the space that it lacks.
    fn claim(&mut self, live: &Live, bytes: u64) -> io::Result<()> {
        if bytes > self.credit {
            // The free space has to show all earlier copies.
            self.writer.finish()?;
            let (pending, spare) = match self.spare {
                Some(spare) => (bytes, spare),
                None => self.measure_rest(live)?,
            };
            claim_room(&self.store.volumes, pending.max(bytes), spare)?;
            self.spare = Some(spare);
            self.credit = measure_room(&self.store.volumes)?.saturating_sub(spare).min(CREDIT).max(bytes);
        }
        self.credit -= bytes;
        self.claimed += bytes;
        Ok(())
    }

    /// Returns the size of the files that still have to be copied, and the reserve for the return.
    fn measure_rest(&mut self, live: &Live) -> io::Result<(u64, u64)> {
        let copies = load_once(&mut self.copies, &self.store)?;
        let (exempt, pool) = (&self.exempt, &mut self.pool);
        // A copy that is held stays when its point gives way.
        let found = survey(live, &mut |file| {
            let version = Version::of(file);
            exempt.contains(version)
                || copies.find(version).is_some_and(|copy| pool.hold(copy.file))
                || copies.may_have(file)
        })?;
        let spare = match exempt {
            Exempt::Streamed(_) => 0,
            Exempt::Nothing | Exempt::Saved(_) => choose_return_reserve(&self.store.volumes, found.files)?,
        };
        Ok((found.needed_bytes.saturating_sub(self.claimed), spare))
    }
}

fn load_once<'a>(copies: &'a mut Option<Copies>, store: &Store) -> io::Result<&'a Copies> {
    match copies {
        Some(copies) => Ok(copies),
        None => Ok(copies.insert(Copies::load(store)?)),
    }
}

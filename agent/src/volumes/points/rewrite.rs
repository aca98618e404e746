//! Writes the files of a point into a directory.
//!
//! A present file is never written: it stays, is unlinked, or moves into the store. No file is ever in both.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{iter, thread};

use parking_lot::Mutex;
use rustix::fs::{CWD, renameat, syncfs};
use tokio_util::sync::CancellationToken;
use tonic::codegen::Bytes;
use wharf_proto::v1::file_update::Update;
use wharf_proto::v1::{FileUpdate, NoArguments};

use super::content::{BLOCK_SIZE, is_idle, read_blocks, update_copy};
use super::live::{open_below, open_parent, to_path};
use super::manifest::Entry;
use crate::volumes::mirror::blocks::BlockHashes;
use crate::volumes::mirror::{Replica, UpdateSink};

/// Number of small files that a thread takes at once.
const BATCH_SIZE: usize = 64;
const MAX_THREADS: usize = 4;

/// File with the content of an entry.
pub(super) enum Source {
    Copy(PathBuf),
    /// It leaves the store, which needs no space.
    Move(PathBuf),
}

/// Changes that turn a directory into the files of a point.
#[derive(Default)]
pub(super) struct Rewrite {
    /// Present files that go.
    pub(super) going: Vec<Bytes>,
    /// Those of them that are further hard links to another one.
    pub(super) going_links: Vec<Bytes>,
    /// Those of them that the store gets, with their places there.
    pub(super) stashed: Vec<(Bytes, PathBuf)>,
    /// True if these may be moved instead of copied.
    pub(super) can_move: bool,
    /// Present files that stay.
    pub(super) staying: HashSet<Bytes>,
    /// Those of them that have the right attributes.
    pub(super) unchanged: HashSet<Bytes>,
    /// Sources of the other regular files, unless they are empty.
    pub(super) sources: HashMap<Bytes, Source>,
}

impl Rewrite {
    /// Leaves the files in place that neither the `wanted` point nor the `other` one of the return has, and
    /// the directories around them. A program of the host has created them while the return was running.
    pub(super) fn spare_unknown_files(&mut self, wanted: &[Entry], other: &[Entry]) -> io::Result<()> {
        if self.going.is_empty() {
            return Ok(());
        }
        let wanted: HashSet<&Path> = wanted.iter().map(|entry| to_path(&entry.path)).collect();
        let other: HashSet<&Path> = other.iter().map(|entry| to_path(&entry.path)).collect();
        let going = self.going.iter().map(|path| to_path(path));
        let unknown = going.filter(|path| !wanted.contains(path) && !other.contains(path));
        let spared: HashSet<PathBuf> = unknown.flat_map(Path::ancestors).map(Path::to_owned).collect();
        let mut going = self.going.iter().map(|path| to_path(path));
        if let Some(path) = going.find(|path| spared.contains(*path) && wanted.contains(path)) {
            return Err(io::Error::other(format!(
                "a program has created files in {} during the return, which replaces that directory: move them \
                 away, and try again",
                path.display()
            )));
        }
        self.going.retain(|path| !spared.contains(to_path(path)));
        self.going_links.retain(|path| !spared.contains(to_path(path)));
        Ok(())
    }

    /// After an error, the directory has a part of its files. A new comparison continues from there.
    pub(super) fn apply(
        &self,
        entries: &[Entry],
        root: &Path,
        cancelled: &CancellationToken,
    ) -> io::Result<()> {
        let mut replica = Replica::create(root.to_owned())?;
        // A file moves into the store only with its last link.
        for path in &self.going_links {
            send(&mut replica, path, Update::Remove(NoArguments {}), cancelled)?;
        }
        let directory = File::open(root)?;
        self.stash(&directory, cancelled)?;
        // Removing comes first, so that a size limit is never exceeded.
        for path in &self.going {
            send(&mut replica, path, Update::Remove(NoArguments {}), cancelled)?;
        }
        let write = |replica: &mut Replica, entries: &[&Entry]| {
            entries.iter().try_for_each(|entry| self.write_entry(replica, &directory, entry, cancelled))
        };
        let is_small_copy = |entry: &&Entry| {
            entry.content.as_ref().is_some_and(|content| content.size <= BLOCK_SIZE)
                && matches!(self.sources.get(&entry.path), Some(Source::Copy(_)))
        };
        let (directories, files): (Vec<&Entry>, Vec<&Entry>) =
            entries.iter().partition(|entry| entry.file_type.mode == libc::S_IFDIR);
        let (small_copies, others): (Vec<&Entry>, Vec<&Entry>) = files.into_iter().partition(is_small_copy);
        write(&mut replica, &directories)?;
        write_in_parallel(root, &small_copies, &write)?;
        // A hard link needs its first path, and a move takes the source of copies away.
        write(&mut replica, &others)?;
        replica.set_directory_times()
    }

    fn write_entry(
        &self,
        replica: &mut Replica,
        directory: &File,
        entry: &Entry,
        cancelled: &CancellationToken,
    ) -> io::Result<()> {
        let Entry { path, file_type, attributes, .. } = entry;
        if !self.staying.contains(path) && !path.is_empty() {
            let source = self.sources.get(path);
            let move_in = |file: &Path| -> io::Result<()> {
                let (parent, name) = open_parent(directory, to_path(path))?;
                Ok(renameat(CWD, file, parent, name)?)
            };
            // A mount or a quota within the data refuses the move.
            if !matches!(source, Some(Source::Move(file)) if move_in(file).is_ok()) {
                send(replica, path, Update::Create(file_type.clone()), cancelled)?;
                if let Some(Source::Move(file) | Source::Copy(file)) = source {
                    fill(replica, path, &open_source(file)?, cancelled)?;
                }
            }
        }
        // The time of a directory changes with its entries.
        let is_current = self.unchanged.contains(path) && file_type.mode != libc::S_IFDIR;
        if file_type.same_as.is_empty() && !is_current {
            send(replica, path, Update::Attributes(attributes.clone()), cancelled)?;
        }
        Ok(())
    }

    fn stash(&self, directory: &File, cancelled: &CancellationToken) -> io::Result<()> {
        let mut copies = Vec::new();
        for (path, target) in &self.stashed {
            let (parent, name) = open_parent(directory, to_path(path))?;
            let original = open_below(directory, to_path(path)).ok_or(io::ErrorKind::NotFound)?;
            let file = File::open(original.path())?;
            let is_alone = original.metadata().nlink() == 1 && is_idle(&file);
            if self.can_move && is_alone && renameat(parent, name, CWD, target).is_ok() {
                continue;
            }
            // A file of the store must be whole as soon as it has its number. Until then, it has one that no
            // point has, so that it is deleted after a failure.
            let unfinished = target.with_file_name(fastrand::u64(1..).to_string());
            let copy = File::options().write(true).create_new(true).mode(0o600).open(&unfinished)?;
            update_copy(
                &read_blocks(&file, original.metadata().len(), cancelled),
                &copy,
                &mut BlockHashes::new(),
            )?;
            copies.push((unfinished, target));
        }
        let Some((_, first)) = copies.first() else { return Ok(()) };
        let store = File::open(wharf_files::parent(first))?;
        syncfs(&store)?;
        for (unfinished, target) in copies {
            fs::rename(unfinished, target)?;
        }
        store.sync_all()
    }
}

/// Opens a file of the store. A new access time would make the disk write its inode, too.
fn open_source(path: &Path) -> io::Result<File> {
    // An agent without root may use the flag only for its own files.
    File::options().read(true).custom_flags(libc::O_NOATIME).open(path).or_else(|_| File::open(path))
}

/// Shares files among several threads, because the processor limits the creation of small ones.
fn write_in_parallel(
    root: &Path,
    entries: &[&Entry],
    write: &(dyn Fn(&mut Replica, &[&Entry]) -> io::Result<()> + Sync),
) -> io::Result<()> {
    let threads = thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
    let batches = Vec::from_iter(entries.chunks(BATCH_SIZE));
    let threads = threads.min(batches.len());
    // Threads wait for each other in one directory, so they get batches that are far apart in the tree.
    let stride = batches.len().div_ceil(threads.max(1));
    let queue = Mutex::new((0..stride).flat_map(|first| batches.iter().skip(first).step_by(stride)));
    let work = || -> io::Result<()> {
        let mut replica = Replica::create(root.to_owned())?;
        iter::from_fn(|| queue.lock().next()).try_for_each(|batch| write(&mut replica, batch))
    };
    thread::scope(|scope| {
        let spawn = |_| thread::Builder::new().spawn_scoped(scope, work);
        let helpers = (1..threads).map(spawn).collect::<io::Result<Vec<_>>>()?;
        // The calling thread takes batches, too, because `volumes::progress` watches its I/O counters.
        work()?;
        for helper in helpers {
            helper.join().map_err(|_| io::Error::other("a thread panicked"))??;
        }
        Ok(())
    })
}

fn send(
    replica: &mut Replica,
    path: &Bytes,
    update: Update,
    cancelled: &CancellationToken,
) -> io::Result<()> {
    if cancelled.is_cancelled() {
        return Err(io::Error::other("the job was cancelled"));
    }
    replica.send(FileUpdate { path: path.clone(), update: Some(update) })
}

/// Gives the empty file at `path` the content of `source`.
pub(super) fn fill(
    replica: &mut Replica,
    path: &Bytes,
    source: &File,
    cancelled: &CancellationToken,
) -> io::Result<()> {
    if replica.clone_data(path, source)? {
        return Ok(());
    }
    let metadata = source.metadata()?;
    let reader = read_blocks(source, metadata.len(), cancelled);
    let file = replica.open(path)?;
    let is_one_block = (1..=reader.block_size).contains(&reader.size) && metadata.blocks() > 0;
    let offsets = if is_one_block { vec![0] } else { reader.list_blocks()? };
    // Writing the last block sets the size, unless the file ends with a hole.
    if offsets.last().is_none_or(|last| last + reader.block_size < reader.size) {
        file.set_len(reader.size)?;
    }
    offsets.into_iter().try_for_each(|offset| file.write_all_at(&reader.read_block(offset)?, offset))
}

//! Writes the files of a point into a directory.
//!
//! A present file is never written: it stays, is unlinked, or moves into the store. No file is ever in both.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, renameat, syncfs};
use tokio_util::sync::CancellationToken;
use tonic::codegen::Bytes;
use wharf_proto::v1::file_update::Update;
use wharf_proto::v1::{FileUpdate, NoArguments};

use super::content::{is_idle, read_blocks, update_copy};
use super::live::{open_below, open_parent, to_path};
use super::manifest::Entry;
use crate::volumes::mirror::blocks::BlockHashes;
use crate::volumes::mirror::{Replica, UpdateSink};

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
        let send = |replica: &mut Replica, path: &Bytes, update| {
            if cancelled.is_cancelled() {
                return Err(io::Error::other("the job was cancelled"));
            }
            replica.send(FileUpdate { path: path.clone(), update: Some(update) })
        };
        // A file moves into the store only with its last link.
        for path in &self.going_links {
            send(&mut replica, path, Update::Remove(NoArguments {}))?;
        }
        let directory = File::open(root)?;
        self.stash(&directory, cancelled)?;
        // Removing comes first, so that a size limit is never exceeded.
        for path in &self.going {
            send(&mut replica, path, Update::Remove(NoArguments {}))?;
        }
        for Entry { path, file_type, attributes, .. } in entries {
            if !self.staying.contains(path) && !path.is_empty() {
                let source = self.sources.get(path);
                let move_in = |file: &Path| -> io::Result<()> {
                    let (parent, name) = open_parent(&directory, to_path(path))?;
                    Ok(renameat(CWD, file, parent, name)?)
                };
                // A mount or a quota within the data refuses the move.
                if !matches!(source, Some(Source::Move(file)) if move_in(file).is_ok()) {
                    send(&mut replica, path, Update::Create(file_type.clone()))?;
                    if let Some(Source::Move(file) | Source::Copy(file)) = source {
                        fill(&mut replica, path, &File::open(file)?, cancelled)?;
                    }
                }
            }
            // The time of a directory changes with its entries.
            let is_current = self.unchanged.contains(path) && file_type.mode != libc::S_IFDIR;
            if file_type.same_as.is_empty() && !is_current {
                send(&mut replica, path, Update::Attributes(attributes.clone()))?;
            }
        }
        replica.set_directory_times()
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
    let reader = read_blocks(source, source.metadata()?.len(), cancelled);
    let file = replica.open(path)?;
    let offsets = reader.list_blocks()?;
    // Writing the last block sets the size, unless the file ends with a hole.
    if offsets.last().is_none_or(|last| last + reader.block_size < reader.size) {
        file.set_len(reader.size)?;
    }
    offsets.into_iter().try_for_each(|offset| file.write_all_at(&reader.read_block(offset)?, offset))
}

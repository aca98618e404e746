//! Writes the files of a point into a directory.
//!
//! A present file is never written: it stays, or is unlinked. So the hard link of a point keeps its content.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use tokio_util::sync::CancellationToken;
use tonic::codegen::Bytes;
use wharf_proto::v1::file_update::Update;
use wharf_proto::v1::{FileUpdate, NoArguments};

use super::content::read_blocks;
use super::live::to_path;
use super::manifest::Entry;
use crate::volumes::mirror::{Replica, UpdateSink};

/// File with the content of an entry.
pub(super) enum Source {
    Link(PathBuf),
    Copy(PathBuf),
}

/// Changes that turn a directory into the files of a point.
#[derive(Default)]
pub(super) struct Rewrite {
    /// Present files that go.
    pub(super) going: Vec<Bytes>,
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
        // Removing comes first, so that a size limit is never exceeded.
        for path in &self.going {
            send(&mut replica, path, Update::Remove(NoArguments {}))?;
        }
        for Entry { path, file_type, attributes, .. } in entries {
            if !self.staying.contains(path) && !path.is_empty() {
                let source = self.sources.get(path);
                let is_linked =
                    matches!(source, Some(Source::Link(file)) if replica.link(path, file).is_ok());
                if !is_linked {
                    send(&mut replica, path, Update::Create(file_type.clone()))?;
                    if let Some(Source::Link(file) | Source::Copy(file)) = source {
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
}

/// Gives the empty file at `path` the content of `source`.
fn fill(replica: &mut Replica, path: &Bytes, source: &File, cancelled: &CancellationToken) -> io::Result<()> {
    if replica.clone_data(path, source)? {
        return Ok(());
    }
    let reader = read_blocks(source, source.metadata()?.len(), cancelled);
    let file = replica.open(path)?;
    file.set_len(reader.size)?;
    for offset in reader.list_blocks()? {
        file.write_all_at(&reader.read_block(offset)?, offset)?;
    }
    Ok(())
}

//! Presents the draft of a point to restic, which uploads it as a backup. All methods block.
//!
//! 1. The rounds of the draft copy only the files that change. The others are *streamed*: restic reads them
//!    in the live directory.
//! 2. The `stage` has all directories, and the copies under their names. After the last round, while the
//!    programs still wait, it is mounted above the live directory (`view`).
//! 3. The programs continue, and restic reads the view.
//! 4. If a streamed file has changed meanwhile, the backup is worthless. It begins again with a new moment,
//!    and with copies of these files and their `neighbours`.

mod neighbours;
mod stage;
mod view;

use std::collections::{HashMap, HashSet};
use std::fs::{DirBuilder, File, Metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::PathBuf;

use tokio::sync::SemaphorePermit;
use tonic::codegen::Bytes;
use wharf_image::rootfs::file_copy::{FileHandle, visit_tree};

use super::content::{count_bytes, is_recent};
use super::live::{open_below, to_path};
use super::manifest::Entry;
use super::space::measure_room;
use super::{Draft, Live, PointError, Receipt, Store};
use crate::volumes::mirror::Version;
use crate::volumes::mirror::settling::has_exact_times;
use stage::Stage;
use view::View;

/// Longest path of a directory that a system call accepts.
const MAX_PATH: usize = 4000;

/// Directories of a backup.
pub(crate) struct Layout {
    /// New directory on the disk of the store.
    pub(crate) stage: PathBuf,
    /// New directory in which restic finds the files.
    pub(crate) view: PathBuf,
    pub(crate) has_inner_mounts: bool,
    /// End of the error for a lack of space.
    pub(crate) alternative: &'static str,
}

/// Files of one backup.
pub(crate) struct Upload {
    /// Present from the last round on.
    view: Option<View>,
    descriptors: Option<SemaphorePermit<'static>>,
    stage: Stage,
    draft: Draft,
    layout: Layout,
    /// Reason why no file can be streamed.
    obstacle: Option<String>,
    /// Paths of the streamed files that have spoiled the latest attempt.
    changed: Vec<Bytes>,
    is_repeated: bool,
}

/// Returns the version of a file that restic reads in the live directory.
fn find_streamed(entry: &Entry) -> Option<Version> {
    entry.content.as_ref().filter(|content| !content.is_copy)?.original
}

impl Upload {
    /// Examines the data, and returns its size, too. If its unchanged files have at most `allowance` bytes,
    /// they are copied as well, so that the backup never has to be repeated.
    pub(crate) fn begin(store: Store, live: Live, layout: Layout, allowance: u64) -> io::Result<(Self, u64)> {
        let stage = Stage::create(layout.stage.clone())?;
        DirBuilder::new().recursive(true).mode(0o700).create(&layout.view)?;
        let (mut streamed, bytes) = choose_streamed(&live, measure_room(&store.volumes)?, allowance)?;
        let obstacle = if streamed.is_empty() {
            None
        } else if !has_exact_times(live.directory()) {
            Some("its file system is not ext4, XFS or btrfs".to_owned())
        } else if layout.has_inner_mounts {
            Some("a file system is mounted within the volume".to_owned())
        } else {
            let probed = View::probe(&layout.stage, &live.root(), &layout.view);
            probed.err().map(|error| format!("the node cannot use an overlay ({error})"))
        };
        if obstacle.is_some() {
            streamed.clear();
        }
        let draft = Draft::begin_upload(store, live, streamed)?;
        let (view, descriptors, changed) = (None, None, Vec::new());
        Ok((Upload { view, descriptors, stage, draft, layout, obstacle, changed, is_repeated: false }, bytes))
    }

    /// Copies the changes since the previous round, and returns their size. The last round also mounts the
    /// view.
    pub(crate) fn run_round(&mut self, is_last: bool) -> io::Result<u64> {
        (self.view, self.descriptors) = (None, None);
        let mut bytes = self.run_draft(is_last)?;
        let directories = self.draft.entries.iter().filter(|entry| entry.file_type.mode == libc::S_IFDIR);
        let directories = Vec::from_iter(directories.map(|entry| entry.path.clone()));
        if self.is_streaming() {
            self.descriptors = View::reserve(directories.len());
            if let Some(obstacle) = self.find_obstacle()? {
                (self.obstacle, self.descriptors) = (Some(obstacle.to_owned()), None);
                self.draft.stop_streaming(&|_| true);
                bytes += self.run_draft(is_last)?;
            }
        }
        self.stage.update(&self.draft)?;
        let Layout { stage, view, .. } = &self.layout;
        if is_last && self.is_streaming() {
            self.view = Some(View::overlay(stage, &self.draft.live.root(), view, &directories)?);
            // A file that is looked up survives its deletion. That lengthens the pause, so the first attempt
            // leaves it to the walk that collects the extras.
            if self.is_repeated {
                self.walk_view(&mut |_, _| {})?;
            }
        } else if is_last {
            self.view = Some(View::bind(stage, view)?);
        }
        Ok(bytes)
    }

    fn run_draft(&mut self, is_last: bool) -> io::Result<u64> {
        self.draft.run_round(is_last).map_err(|error| {
            let Some(PointError::NoRoom { .. }) = PointError::find(&error) else { return error };
            let error = format!("{error}; free that space{}", self.layout.alternative);
            io::Error::other(match &self.obstacle {
                Some(obstacle) => format!("all files have to be copied, because {obstacle}: {error}"),
                None => format!("the files that change have to be copied: {error}"),
            })
        })
    }

    /// Returns why an overlay would not show the files as they are.
    fn find_obstacle(&self) -> io::Result<Option<&'static str>> {
        if self.descriptors.is_none() {
            return Ok(Some("it has more directories than the agent may keep open"));
        }
        let device = self.draft.live.directory().metadata()?.dev();
        Ok(self.draft.entries.iter().find_map(|entry| {
            let Entry { path, file_type, attributes, .. } = &**entry;
            let is_whiteout = file_type.mode == libc::S_IFCHR && file_type.device == 0;
            let is_marked = attributes.extended.keys().any(|name| name.starts_with("trusted.overlay."));
            if (is_whiteout && file_type.same_as.is_empty()) || is_marked {
                Some("the volume has the layers of an overlay")
            } else if find_streamed(entry).is_some_and(|version| version.device != device) {
                Some("the volume contains another file system or a subvolume")
            } else {
                (path.len() > MAX_PATH).then_some("the volume has a very long path")
            }
        }))
    }

    /// Completes the stage after the last round, when the programs run again.
    pub(crate) fn finish(&self) -> io::Result<()> {
        self.stage.finish()
    }

    /// Returns whether restic reads files in the live directory.
    pub(crate) fn is_streaming(&self) -> bool {
        self.draft.entries.iter().any(|entry| find_streamed(entry).is_some())
    }

    /// Returns whether the name of an extended attribute is not UTF-8.
    pub(crate) fn has_binary_names(&self) -> bool {
        self.draft.entries.iter().any(|entry| !entry.attributes.binary_extended.is_empty())
    }

    /// Returns the paths of the streamed files that are not as they were in the last round.
    pub(crate) fn find_changed(&mut self) -> io::Result<&[Bytes]> {
        let entries = &self.draft.entries;
        // The entry of each path is that of its first link.
        let mut unconfirmed: HashMap<&[u8], &Entry> = HashMap::new();
        for entry in entries {
            let first = unconfirmed.get(&entry.file_type.same_as[..]).copied().unwrap_or(entry);
            if find_streamed(first).is_some() {
                unconfirmed.insert(&entry.path[..], first);
            }
        }
        let linked: HashSet<&Bytes> = entries.iter().map(|entry| &entry.file_type.same_as).collect();
        if !unconfirmed.is_empty() {
            self.walk_view(&mut |file, path| {
                let is_intact =
                    |entry: &&Entry| self.is_intact(entry, path, file, linked.contains(&entry.path));
                if unconfirmed.get(path).is_some_and(is_intact) {
                    unconfirmed.remove(path);
                }
            })?;
        }
        let mut changed = Vec::from_iter(unconfirmed.into_keys().map(Bytes::copy_from_slice));
        changed.sort();
        self.changed = changed;
        Ok(&self.changed)
    }

    /// Returns whether the file at `path` of the view, whose metadata is `now`, still fits its entry.
    fn is_intact(&self, entry: &Entry, path: &[u8], now: &Metadata, has_several_paths: bool) -> bool {
        let Some(before) = find_streamed(entry) else { return false };
        // The view shows the same file on another device.
        let version = Version { device: before.device, ..Version::of(now) };
        if version == before {
            return true;
        }
        let (live, attributes) = (&self.draft.live, &entry.attributes);
        let has_moved = || {
            open_below(live.directory(), to_path(path))
                .is_none_or(|file| file.metadata().ino() != before.inode)
        };
        // restic would no longer know that two paths are one file, or could mistake two files for one.
        let confuses_links = if now.nlink() > 1 { live.can_clone } else { has_several_paths };
        // A deletion, a new name and a new link change the ctime, too. Without one of these, a program may
        // have written and set the mtime back.
        version.resembles(before)
            && (now.mode() & 0o7777, now.uid(), now.gid())
                == (attributes.mode, attributes.user, attributes.group)
            && !confuses_links
            && (self.draft.count_links(before) != Some(now.nlink()) || has_moved())
    }

    /// Prepares another attempt, which copies the changed files, and up to `allowance` bytes around them.
    pub(crate) fn repeat(&mut self, allowance: u64) -> io::Result<()> {
        self.view = None;
        self.is_repeated = true;
        let allowance = if self.draft.live.can_clone {
            u64::MAX
        } else {
            allowance.min(measure_room(&self.draft.store().volumes)? / 2)
        };
        let streamed = Vec::from_iter(self.draft.entries.iter().filter_map(|entry| {
            Some((&entry.path[..], entry.content.as_ref()?.bytes, find_streamed(entry)?))
        }));
        let sizes = streamed.iter().map(|(path, bytes, _)| (*path, *bytes));
        let chosen = neighbours::choose(sizes, &self.changed, allowance);
        let versions: HashSet<Version> = streamed
            .into_iter()
            .filter(|(path, ..)| neighbours::list_ancestors(path).any(|ancestor| chosen.contains(ancestor)))
            .map(|(.., version)| version)
            .collect();
        self.draft.stop_streaming(&|version| versions.contains(&version));
        Ok(())
    }

    /// Returns the versions of the live files that a confirmed backup of the view has.
    pub(crate) fn create_receipt(&self) -> Receipt {
        let entries = self.draft.entries.iter();
        let paths = entries.filter_map(|entry| Some((entry.content.as_ref()?.original?, entry.path.clone())));
        Receipt { paths: paths.collect(), ..Receipt::default() }
    }

    fn walk_view(&self, visit: &mut dyn FnMut(&Metadata, &[u8])) -> io::Result<()> {
        let root = FileHandle::new(File::open(&self.layout.view)?.into())?;
        let visited = visit_tree(root, &mut |file, path| {
            if self.draft.live.cancelled.is_cancelled() {
                return Err(io::Error::other("the backup was cancelled"));
            }
            visit(file.metadata(), path);
            Ok(())
        });
        visited.map_err(io::Error::other)
    }
}

/// Returns the versions of the files that need no copy unless they change, and the size of all files. Copies
/// that are only a precaution take at most half of the `room`: first those of recently written files.
fn choose_streamed(live: &Live, room: u64, allowance: u64) -> io::Result<(HashSet<Version>, u64)> {
    let (mut streamed, mut recent) = (HashSet::new(), Vec::new());
    let (mut quiet_bytes, mut recent_bytes) = (0_u64, 0_u64);
    live.list_files(&mut |file, _| {
        // Subvolumes repeat inode numbers, but have one device number in an overlay. restic could take a
        // streamed file with several links for a copied one.
        if is_recent(file) || (live.can_clone && file.nlink() > 1) {
            recent.push(Version::of(file));
            recent_bytes += count_bytes(file);
        } else {
            streamed.insert(Version::of(file));
            quiet_bytes += count_bytes(file);
        }
    })?;
    let room = if live.can_clone { u64::MAX } else { room };
    if recent_bytes > room / 2 {
        streamed.extend(recent);
    } else if quiet_bytes <= allowance.min(room / 2 - recent_bytes) {
        streamed.clear();
    }
    Ok((streamed, quiet_bytes + recent_bytes))
}

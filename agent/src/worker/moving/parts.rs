//! Copies the *parts* of a task during its live migration. Each part is a directory:
//!
//! * the first checkpoint, and the last one, which has only the changes since the first
//! * the task's anonymous volumes, and its log
//! * the requirements, with which the new node checks that it can restore the container
//!
//! The leader selects one part at a time. On the old node, a `Scanner` sends the part's changes in rounds. On
//! the new node, a `Replica` applies them. The methods of `Parts` block.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use wharf_image::rootfs::file_copy::{FileHandle, measure_tree};
use wharf_model::ids::TaskId;
use wharf_proto::v1::{FileUpdates, StreamData, TaskPart, VolumeReply};

use crate::spec::anonymous_volumes_dir;
use crate::volumes::mirror::{Replica, Scanner};
use crate::volumes::room::{check_free_space, make_room_in};
use crate::worker::Worker;
use crate::worker::storage::volume_job::files::send_round;

/// Name of the directory of the first checkpoint. The last one is beside it, and refers to it.
pub(super) const FIRST_CHECKPOINT: &str = "first";
/// Name of the directory in which the last checkpoint is made, before its unchanged memory is omitted.
pub(super) const FULL_CHECKPOINT: &str = "full";

/// Copies of the parts of one task, on its old node or on its new one.
#[derive(Default)]
pub(super) struct Parts {
    selected: TaskPart,
    /// Directory of the selected part.
    directory: PathBuf,
    scanners: BTreeMap<TaskPart, Scanner>,
    replicas: BTreeMap<TaskPart, Replica>,
    /// On the new node: the size of the first checkpoint in bytes. `Job::sync_part` takes it, to warm that
    /// much memory for the restore.
    pub(super) first_checkpoint_size: Option<u64>,
}

impl Worker {
    /// Returns the directory of a part on this node.
    pub(super) fn find_part(&self, task: TaskId, part: TaskPart) -> PathBuf {
        let checkpoints = self.moves_dir().join(task.to_string());
        match part {
            TaskPart::FirstCheckpoint | TaskPart::Unspecified => checkpoints.join(FIRST_CHECKPOINT),
            TaskPart::Requirements => checkpoints.join("requirements"),
            TaskPart::LastCheckpoint => checkpoints.join("last"),
            TaskPart::OwnVolumes => anonymous_volumes_dir(self.volumes_dir(), task),
            TaskPart::Log => self.log_dir(task),
        }
    }
}

impl Parts {
    pub(super) fn select(&mut self, part: TaskPart, directory: PathBuf) {
        self.selected = part;
        self.directory = directory;
    }

    /// Starts to scan the selected part, and returns its size. Returns 0 for a part that is scanned already.
    pub(super) fn start_scanner(&mut self) -> io::Result<u64> {
        if self.scanners.contains_key(&self.selected) {
            return Ok(0);
        }
        create_private_dir(&self.directory)?;
        let bytes = measure_tree(FileHandle::open_local(&self.directory, /* follow */ false)?)
            .map_err(io::Error::other)?
            .bytes;
        // The token is never cancelled, because a round ends by itself when it cannot send any more.
        let scanner = Scanner::new(self.directory.clone(), bytes, CancellationToken::new());
        self.scanners.insert(self.selected, scanner);
        Ok(bytes)
    }

    /// On the old node: sends one round of the selected part.
    pub(super) fn send_updates(
        &mut self,
        sender: &mpsc::Sender<StreamData>,
        is_last: bool,
    ) -> io::Result<VolumeReply> {
        send_round(self.scanners.get_mut(&self.selected).ok_or_else(wrong_order_error)?, sender, is_last)
    }

    /// On the new node: begins the copy of the selected part, if the disk has room for `bytes`.
    pub(super) fn start_copy(&mut self, volumes: &Path, bytes: u64) -> io::Result<()> {
        let parent = self.directory.parent().ok_or_else(wrong_order_error)?;
        create_private_dir(parent)?;
        // The last checkpoint arrives during the pause, which must not wait for deletions.
        if self.selected == TaskPart::LastCheckpoint {
            check_free_space(parent, bytes)?;
        } else {
            // The room that the first checkpoint leaves is for the last one, which may be as large.
            if self.selected == TaskPart::FirstCheckpoint {
                let _ = make_room_in(volumes, parent, bytes.saturating_mul(2));
            }
            make_room_in(volumes, parent, bytes)?;
        }
        if self.selected == TaskPart::FirstCheckpoint {
            self.first_checkpoint_size = Some(bytes);
        }
        self.replicas.insert(self.selected, Replica::create(self.directory.clone())?);
        Ok(())
    }

    pub(super) fn apply_updates(&mut self, updates: &FileUpdates) -> io::Result<()> {
        let replica = self.replicas.get_mut(&self.selected).ok_or_else(wrong_order_error)?;
        replica.send_all(&updates.updates)
    }

    /// On the new node: completes the copy, and compares it with the digest of the original.
    pub(super) fn finish_copy(&mut self, digest: &[u8]) -> io::Result<()> {
        self.replicas.remove(&self.selected).ok_or_else(wrong_order_error)?.finish(digest)
    }

    /// Writes the selected part to the disk.
    pub(super) fn sync(&self) -> io::Result<()> {
        sync_file_system(&self.directory)
    }
}

pub(super) fn sync_file_system(directory: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(directory)?)?)
}

/// Creates the directory for a checkpoint, if the disk has room for this number of bytes.
pub(super) fn create_checkpoint_dir(directory: &Path, bytes: u64) -> io::Result<()> {
    create_private_dir(directory)?;
    check_free_space(directory, bytes)
}

/// Creates a directory that only root can read: the memory of a container has its secrets.
pub(super) fn create_private_dir(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

fn wrong_order_error() -> io::Error {
    io::Error::other("the leader has requested a step in the wrong order")
}

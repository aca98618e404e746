//! The disk operations of a volume job: a move, snapshot, backup or restore that the leader drives step by
//! step. All methods block.
//!
//! A move builds a *copy* in a temporary directory beside the volumes. A `Scanner` reads the source and
//! produces updates, in rounds, and a `Replica` on the other node applies them to the copy. A copy that is
//! not used is deleted with the job. Snapshots, backups and restores work with points (`volumes::points`).
//!
//! The data of a volume, a snapshot or a copy is in its subdirectory `_data`. A volume with a *standby* is
//! replicated to a second node, and its `_data` is a mount of a separate file system.

mod earlier_restore;
mod node_path;
mod points;
mod snapshots;
mod upload;

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use prost::Message;
use rustix::fs::{AtFlags, CWD, StatxFlags, ioctl_ficlone, statx};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use wharf_model::DataId;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{AcceptMove, FileUpdate, FileUpdates, StreamData, VolumeReply};
use wharf_replicated::backup::STATE_FILE;

use super::super::named_volumes::{IncomingVolume, is_mounted};
use super::super::volume_transfer::stream_data;
use super::stand_in::StandInMount;
use crate::spec::volume_data_dir;
use crate::volumes::directory::record_upload;
use crate::volumes::flusher::Flusher;
use crate::volumes::mirror::extras::Extras;
use crate::volumes::mirror::{Replica, Round, Scanner, UpdateSink, measure_files};
use crate::volumes::points::{Draft, Keeping, Loaded, Receipt, Upload};
use crate::volumes::progress::Progress;
use crate::volumes::quota;
use crate::volumes::room::make_room;
use crate::volumes::snapshots::Snapshots;
use crate::volumes::standby;
use crate::worker::Worker;

/// Size above which updates are sent in a message.
const MESSAGE_SIZE: usize = 256 << 10;

/// Later use of a copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It becomes the data of the volume.
    Data,
    /// It gets the files of a backup, which become a point.
    Restore,
    /// It becomes a backup.
    Saving,
}

/// Directory of the node that a volume mounts at its `_data`.
pub(super) struct NodePath {
    pub(super) path: String,
    /// True if it is a directory of a project.
    pub(super) is_in_place: bool,
}

pub(super) struct JobFiles {
    worker: Arc<Worker>,
    name: String,
    /// True if the volume has a size limit.
    has_limit: bool,
    node_path: Option<NodePath>,
    /// See `Live::owner`.
    pub(super) owner: String,
    cancelled: CancellationToken,
    progress: Arc<Progress>,
    scanner: Option<Scanner>,
    /// Present until the copy is complete.
    replica: Option<Replica>,
    /// Writes the data of `replica` to the disk while more arrives.
    flusher: Flusher,
    /// Set if the rounds are those of a backup: size up to which they also copy unchanged files.
    allowance: Option<u64>,
    /// It precedes `copy`, because its mount has to go before that directory.
    upload: Option<Upload>,
    /// Files from before the start of a backup that reads the volume itself.
    receipt: Option<Receipt>,
    extras: Option<Extras>,
    copy: Option<IncomingVolume>,
    /// Point or snapshot that is being taken.
    draft: Option<Draft>,
    loaded: Option<Loaded>,
    /// Present if the volume stands in for a bind mount. It is last, because the other fields use its mount.
    pub(super) stand_in: Option<StandInMount>,
}

impl JobFiles {
    pub(super) fn new(
        worker: Arc<Worker>,
        name: String,
        has_limit: bool,
        node_path: Option<NodePath>,
        cancelled: CancellationToken,
        progress: Arc<Progress>,
    ) -> Self {
        JobFiles {
            flusher: Flusher::new(worker.volumes_dir().to_owned()),
            worker,
            name,
            has_limit,
            node_path,
            owner: String::new(),
            cancelled,
            progress,
            scanner: None,
            replica: None,
            allowance: None,
            upload: None,
            receipt: None,
            extras: None,
            copy: None,
            draft: None,
            loaded: None,
            stand_in: None,
        }
    }

    pub(super) fn snapshots(&self) -> Snapshots {
        Snapshots::of(self.worker.volumes_dir(), &self.name)
    }

    /// Returns whether a directory is on the disk that has the volume.
    pub(super) fn shares_disk_with(&self, directory: &Path) -> bool {
        let own =
            self.node_path.as_ref().map_or(self.worker.volumes_dir(), |node_path| Path::new(&node_path.path));
        crate::volumes::restic::disks::share_disk(own, directory)
    }

    fn data_dir(&self) -> PathBuf {
        volume_data_dir(self.worker.volumes_dir(), &self.name)
    }

    /// Fails if the volume's data belongs to a plugin or to a mounted file system. The node has to check
    /// this, because the controllers do not know the driver of a volume that they have only learned of from a
    /// node's report. A directory of the node is allowed, and is mounted if necessary.
    fn check_is_directory(&self) -> io::Result<()> {
        if let Some(node_path) = &self.node_path {
            return self.mount_node_path(&node_path.path);
        }
        if standby::find_unit(self.worker.volumes_dir(), &self.name).is_some() {
            // A volume with a standby is always a mount, which belongs to the agent.
            return if is_mounted(&self.data_dir())? {
                Ok(())
            } else {
                Err(io::Error::other("it is not mounted yet"))
            };
        }
        if self.worker.is_plugin_volume(&self.name) || is_mounted(&self.data_dir())? {
            Err(io::Error::other("its data belongs to a plugin or to a mounted file system"))
        } else {
            Ok(())
        }
    }

    /// Returns the directory of the volume's data. Fails if it is missing, because the copy of a missing
    /// directory would look like a good copy of an empty volume.
    pub(super) fn find_data(&self) -> io::Result<PathBuf> {
        self.check_is_directory()?;
        let directory = self.data_dir();
        if directory.is_dir() {
            Ok(directory)
        } else {
            Err(io::Error::other(format!("it has no data yet: {} does not exist", directory.display())))
        }
    }

    /// Returns the directory from which a backup or snapshot is made. Fails if the data is not there.
    fn find_data_to_save(&self) -> io::Result<PathBuf> {
        let path = self.node_path.as_ref().map(|node_path| Path::new(&node_path.path));
        // The points of a stand-in's files are those of its path.
        let of_path = self.node_path.as_ref().map(|node_path| DataId::parse(&node_path.path));
        if let Some(reason) = of_path.and_then(|data| self.worker.describe_unfinished_return(&data)) {
            return Err(io::Error::other(reason));
        }
        self.worker.check_before_copy(&self.name, path)?;
        self.find_data()
    }

    /// Creates the directory of a volume that no task has used yet.
    pub(super) fn create_data(&self) -> io::Result<()> {
        self.check_is_directory()?;
        let data = self.data_dir();
        if data.is_dir() {
            return Ok(());
        }
        DirBuilder::new().recursive(true).mode(0o700).create(wharf_files::parent(&data))?;
        if self.has_limit {
            quota::create_directory(&data).map_err(io::Error::other)
        } else {
            DirBuilder::new().mode(0o755).create(&data)
        }
    }

    /// Starts to scan a directory, and returns its size.
    fn start_scanner(&mut self, directory: PathBuf) -> io::Result<u64> {
        let bytes = measure_files(&directory)?;
        self.progress.expect_bytes(bytes);
        self.scanner = Some(Scanner::new(directory, bytes, self.cancelled.clone()));
        Ok(bytes)
    }

    /// On the source of a move: checks that the volume can leave this node, and returns its size.
    pub(super) fn prepare_move(&mut self) -> io::Result<u64> {
        self.worker.standbys.check_movable(&self.name)?;
        self.check_is_directory()?;
        // A volume that was never used has no directory. It is not created here, because a task that is just
        // starting copies the files of its image into a volume that it creates itself.
        if self.data_dir().is_dir() { self.start_scanner(self.data_dir()) } else { Ok(0) }
    }

    /// On the source of a move: sends the changes since the previous round.
    pub(super) fn send_updates(
        &mut self,
        sender: &mpsc::Sender<StreamData>,
        is_last: bool,
    ) -> io::Result<VolumeReply> {
        if is_last {
            self.worker.standbys.check_movable(&self.name)?;
        }
        // The volume had no directory in `prepare_move`. The last round needs one, even if it is empty, to
        // compute a digest.
        if is_last && self.scanner.is_none() {
            DirBuilder::new().recursive(true).mode(0o755).create(self.data_dir())?;
            self.start_scanner(self.data_dir())?;
        }
        let Some(scanner) = &mut self.scanner else { return Ok(VolumeReply::default()) };
        send_round(scanner, sender, is_last)
    }

    /// Creates the directory of the copy, if the disk has room for this number of bytes.
    pub(super) fn create_directory(&mut self, bytes: u64, purpose: Purpose) -> io::Result<PathBuf> {
        make_room(self.worker.volumes_dir(), bytes).map_err(|error| {
            // Wharf deletes no directory of the node, and an empty volume frees nothing.
            let has_data = self.data_dir().read_dir().is_ok_and(|mut entries| entries.next().is_some());
            if purpose == Purpose::Restore && self.node_path.is_none() && has_data {
                let (name, node) = (&self.name, &self.worker.components.node_config.name);
                io::Error::other(format!(
                    "a restore keeps the present data beside the backup, so {error}; to give up that data instead, \
                     take its stack down, and delete it: wharf volume rm {name}; then, before you restore again: \
                     wharf volume create {name} --node {node}"
                ))
            } else {
                error
            }
        })?;
        let copy = self.copy.insert(IncomingVolume::create(self.worker.volumes_dir(), &self.name)?);
        if self.has_limit && purpose == Purpose::Data {
            // A directory has to be prepared for a limit while it is empty. The next task sets the limit
            // itself.
            quota::create_directory(&copy.directory().join("_data")).map_err(io::Error::other)?;
        }
        Ok(copy.directory().to_owned())
    }

    pub(super) fn start_copy(&mut self, bytes: u64) -> io::Result<()> {
        self.replica = Some(Replica::create(self.create_directory(bytes, Purpose::Data)?.join("_data"))?);
        Ok(())
    }

    pub(super) fn apply_updates(&mut self, updates: &FileUpdates) -> io::Result<()> {
        let replica = self.replica.as_mut().ok_or_else(no_copy_error)?;
        replica.send_all(&updates.updates)?;
        self.flusher.add(updates.encoded_len() as u64)
    }

    /// For a backup of the cluster itself: appends a part of its encrypted state to the copy, which has only
    /// this one file.
    pub(super) fn append_state(&mut self, data: &[u8]) -> io::Result<()> {
        if self.copy.is_none() {
            fs::create_dir(self.create_directory(0, Purpose::Saving)?.join("_data"))?;
        }
        let path = self.copy.as_ref().ok_or_else(no_copy_error)?.directory().join(STATE_FILE);
        File::options().create(true).append(true).open(path)?.write_all(data)
    }

    /// Follows the last round of [`JobFiles::copy_changes`].
    pub(super) fn finish_rounds(&mut self) -> io::Result<()> {
        if self.upload.is_some() { self.finish_view() } else { Ok(()) }
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.flusher.finish()?;
        self.copy.as_ref().map_or(Ok(()), IncomingVolume::sync)
    }

    /// Returns the copy, if it is complete.
    fn take_copy(&mut self) -> io::Result<IncomingVolume> {
        // The kernel reports an error of the disk only to the first sync.
        self.flusher.finish()?;
        match self.copy.take() {
            Some(copy) if self.replica.is_none() => Ok(copy),
            _ => Err(no_copy_error()),
        }
    }

    pub(super) fn delete_copy(&mut self) -> io::Result<()> {
        self.replica = None;
        self.upload = None;
        self.extras = None;
        self.copy = None;
        Ok(())
    }

    /// On the target of a move: verifies the copy, and turns it into the volume.
    pub(super) fn accept_move(&mut self, accept: &AcceptMove) -> io::Result<()> {
        let replica = self.replica.take().ok_or_else(no_copy_error)?;
        let copy = self.take_copy()?;
        // The comparison only reads the cache, so the disk can work meanwhile.
        thread::scope(|scope| {
            let syncing = thread::Builder::new().spawn_scoped(scope, || copy.sync())?;
            replica.finish(&accept.digest)?;
            syncing.join().map_err(|_| io::Error::other("a thread panicked"))?
        })?;
        self.worker.commit_moved_volume(copy, accept.number)
    }

    /// Turns the copy that a client has uploaded into the volume. Fails if the volume has data already.
    pub(super) fn accept_upload(&mut self) -> io::Result<()> {
        // A client sends no digest, so the copy is completed without a comparison.
        self.replica.take().ok_or_else(no_copy_error)?.set_directory_times()?;
        let copy = self.take_copy()?;
        // The uploaded files are recorded, so that a later version of the Compose project can replace them.
        record_upload(&copy.directory().join("_data"))?;
        copy.sync()?;
        self.worker.volume_users.run_if_unused(&self.name, || copy.rename_to_volume())
    }

    /// Runs a round of a backup or a snapshot.
    pub(super) fn copy_changes(&mut self, is_last: bool) -> io::Result<VolumeReply> {
        match self.allowance {
            Some(allowance) => self.run_upload_round(allowance, is_last),
            None => self.run_point_round(Keeping::OnNode, is_last),
        }
    }
}

impl Drop for JobFiles {
    fn drop(&mut self) {
        // The job may have made or removed a snapshot.
        self.worker.standbys.note_changed_copies();
    }
}

/// Sends the changes of one round to the leader, and returns the last reply.
pub(in crate::worker) fn send_round(
    scanner: &mut Scanner,
    sender: &mpsc::Sender<StreamData>,
    is_last: bool,
) -> io::Result<VolumeReply> {
    let mut sink = StreamSink { sender, updates: Vec::new(), size: 0 };
    let round = scanner.scan(&mut sink, is_last)?;
    sink.flush()?;
    Ok(describe_round(round))
}

/// Sends updates to the leader, several in each message.
struct StreamSink<'a> {
    sender: &'a mpsc::Sender<StreamData>,
    updates: Vec<FileUpdate>,
    size: usize,
}

impl StreamSink<'_> {
    fn flush(&mut self) -> io::Result<()> {
        self.size = 0;
        let updates = Some(FileUpdates { updates: std::mem::take(&mut self.updates) });
        let message = stream_data(Data::VolumeReply(VolumeReply { updates, ..VolumeReply::default() }));
        self.sender.blocking_send(message).map_err(|_| io::Error::other("the leader has disconnected"))
    }
}

impl UpdateSink for StreamSink<'_> {
    fn send(&mut self, update: FileUpdate) -> io::Result<()> {
        self.size += update.encoded_len();
        self.updates.push(update);
        if self.size < MESSAGE_SIZE { Ok(()) } else { self.flush() }
    }
}

fn describe_round(Round { bytes, digest }: Round) -> VolumeReply {
    VolumeReply { bytes, digest, ..VolumeReply::default() }
}

fn no_copy_error() -> io::Error {
    io::Error::other("the leader has requested a step in the wrong order")
}

/// Returns whether copies of the files in `original` can share their data with them in `directory`.
fn can_clone(original: &Path, directory: &Path) -> bool {
    let try_clone = || -> io::Result<bool> {
        let source = tempfile::tempfile_in(directory)?;
        let target = tempfile::tempfile_in(directory)?;
        // Reflinks only work within one file system. Mount ids are compared instead of device numbers,
        // because on btrfs, a volume with a limit is a subvolume with a device number of its own.
        let find_mount =
            |path| statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).map(|found| found.stx_mnt_id);
        Ok(find_mount(original)? == find_mount(directory)? && ioctl_ficlone(&target, &source).is_ok())
    };
    try_clone().unwrap_or(false)
}

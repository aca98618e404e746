//! Stores unpacked layers, and mounts the root filesystems of containers over them with overlayfs. As in
//! containerd, this store is called the *snapshotter*, and a container's root filesystem is a *snapshot*. A
//! layer is identified by its *chain ID*, a digest of the layer together with all layers below it.
//!
//! The root directory contains:
//!
//! * `layers/ID`: one unpacked layer. The ID is a short number, which keeps mount options short.
//! * `chains/CHAIN_ID`: a symbolic link to a layer. A layer is *committed* (complete) once this link exists.
//! * `containers/KEY`: a snapshot's `upper`, `work` and `rootfs`, and the file `layers` with its chain IDs.
//! * `staging`: directories that are being created or deleted.

use std::collections::HashMap;
use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use rustix::fs::{FlockOperation, flock};
use thiserror::Error;
use wharf_files::if_exists;

use crate::filesystem::fs_error::{Context, FsError};
use crate::filesystem::remove::{TempDirectory, remove_tree};
use crate::formats::digest::Digest;
use crate::rootfs::mounts::{Mounter, OverlayMount, UserNamespace, is_copy};
use crate::storage::layer_sizes::measure_files;
use crate::storage::unsynced::UnsyncedFiles;

/// Name of an empty layer, for images without layers.
const EMPTY_LAYER: &str = "empty";

/// Name of a container's snapshot: a plain file name of up to 128 characters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotKey(String);

/// Error for a string that is not a valid snapshot name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not a valid snapshot name: use up to 128 letters, digits, '.', '_' and '-'")]
pub struct SnapshotKeyError(String);

impl FromStr for SnapshotKey {
    type Err = SnapshotKeyError;

    fn from_str(text: &str) -> Result<Self, SnapshotKeyError> {
        let is_valid = (1..=128).contains(&text.len())
            && !text.starts_with('.')
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
        if is_valid {
            Ok(SnapshotKey(text.to_owned()))
        } else {
            Err(SnapshotKeyError(text.chars().take(140).collect()))
        }
    }
}

impl fmt::Display for SnapshotKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Writable root filesystem of one container, on top of the image's layers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// Name of the snapshot.
    pub key: SnapshotKey,
    /// Mount point of the root filesystem.
    pub rootfs: PathBuf,
    /// Directory with the files that the container has written.
    pub upper: PathBuf,
    /// Chain IDs of the layers, lowest first.
    pub layers: Vec<Digest>,
    /// Set if the root filesystem is mounted now. After a reboot, no root filesystem is mounted.
    pub mounted: bool,
}

impl Snapshot {
    /// Returns the directory with the files that take space for this snapshot alone. Without an overlay, that
    /// is the whole copy of the image.
    #[must_use]
    pub fn find_own_files(&self) -> &Path {
        if is_copy(&self.rootfs) { &self.rootfs } else { &self.upper }
    }
}

/// Errors of the snapshotter.
#[derive(Debug, Clone, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum SnapshotError {
    /// A file operation failed.
    #[error(transparent)]
    Fs(#[from] FsError),
    /// Another process uses the directory. Two agents would delete each other's layers.
    #[error("{} is in use by another process", .0.display())]
    Locked(PathBuf),
    /// The image was not unpacked, or its layers were deleted.
    #[error("layer {0} is not unpacked on this node: pull the image again")]
    MissingLayer(Digest),
    /// The key belongs to a snapshot with other layers.
    #[error("snapshot {0} already exists with other layers")]
    KeyInUse(SnapshotKey),
    /// The overlay cannot be mounted.
    #[error("cannot mount an overlay at {}: {cause}", target.display())]
    Mount { target: PathBuf, cause: Arc<io::Error> },
}

/// Overlayfs snapshotter. Its methods block, usually for about a millisecond, or longer if files are deleted.
pub struct Snapshots {
    root: PathBuf,
    mounter: Arc<dyn Mounter>,
    /// Directory names of the committed layers by chain ID.
    committed_layers: RwLock<HashMap<Digest, Arc<str>>>,
    /// Number of the next committed layer. In hexadecimal, it is the name of the layer's directory.
    next_id: AtomicU64,
    /// Journal of the layers that are committed, but not yet synced to disk.
    unsynced: Arc<UnsyncedFiles>,
    /// Locked until this value is dropped. The kernel releases the lock if the process dies.
    _lock: File,
}

impl Snapshots {
    /// Opens the snapshotter in `root` and removes incomplete layers of a crashed process. Containers'
    /// snapshots are kept.
    pub fn open(root: &Path, mounter: Arc<dyn Mounter>) -> Result<Self, SnapshotError> {
        for directory in ["layers", "chains", "containers", "staging"] {
            let path = root.join(directory);
            fs::create_dir_all(&path).context("create", &path)?;
        }
        let root = fs::canonicalize(root).context("find", root)?;
        create_directory(&root.join("layers").join(EMPTY_LAYER), 0o755)?;
        let lock_path = root.join("lock");
        let lock = File::create(&lock_path).context("create", &lock_path)?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| SnapshotError::Locked(root.clone()))?;
        for leftover in list_directory(&root.join("staging"))? {
            let path = root.join("staging").join(leftover);
            remove_tree(&path).context("remove", &path)?;
        }
        let unsynced = Arc::new(UnsyncedFiles::open(&root)?);
        uncommit_unsynced_layers(&root, &unsynced)?;
        let committed_layers = read_committed_layers(&root)?;
        let next_id = AtomicU64::new(remove_uncommitted_layers(&root, &committed_layers)?);
        let committed_layers = RwLock::new(committed_layers);
        Ok(Snapshots { root, mounter, committed_layers, next_id, unsynced, _lock: lock })
    }

    /// Returns the journal of layers that are not yet synced to disk.
    pub(crate) fn unsynced(&self) -> Arc<UnsyncedFiles> {
        self.unsynced.clone()
    }

    /// Returns whether the layer with this chain ID is unpacked.
    pub fn has_layer(&self, chain_id: &Digest) -> bool {
        self.committed_layers.read().contains_key(chain_id)
    }

    /// Lists the chain IDs of all unpacked layers.
    pub fn layers(&self) -> Vec<Digest> {
        self.committed_layers.read().keys().copied().collect()
    }

    /// Returns the directories of layers. `chain_ids` has the lowest layer first. The result has the topmost
    /// layer first, as overlayfs needs it.
    pub fn layer_paths(&self, chain_ids: &[Digest]) -> Result<Vec<PathBuf>, SnapshotError> {
        let committed_layers = self.committed_layers.read();
        let directory = |id: &Digest| {
            let name = committed_layers.get(id).ok_or(SnapshotError::MissingLayer(*id))?;
            Ok(self.root.join("layers").join(&**name))
        };
        chain_ids.iter().rev().map(directory).collect()
    }

    /// Creates an empty directory for unpacking a layer.
    pub fn stage_layer(&self) -> Result<StagedLayer<'_>, SnapshotError> {
        Ok(StagedLayer { snapshots: self, directory: self.create_temporary_directory()? })
    }

    /// Creates a temporary directory on the same disk. If this process crashes, the next one removes it.
    pub(crate) fn create_temporary_directory(&self) -> Result<TempDirectory, SnapshotError> {
        let staging = self.root.join("staging");
        Ok(TempDirectory::new_in(&staging).context("create a directory in", &staging)?)
    }

    /// Creates and mounts a root filesystem over the layers `chain_ids`, lowest first. If the key already has
    /// a snapshot of these layers, returns it, and mounts it again after a reboot.
    pub fn prepare(&self, key: &SnapshotKey, chain_ids: &[Digest]) -> Result<Snapshot, SnapshotError> {
        self.prepare_in_user_namespace(key, chain_ids, /* user_namespace */ None)
    }

    /// Like [`Snapshots::prepare`], with file owners mapped to a user namespace.
    pub fn prepare_in_user_namespace(
        &self,
        key: &SnapshotKey,
        chain_ids: &[Digest],
        user_namespace: Option<&UserNamespace>,
    ) -> Result<Snapshot, SnapshotError> {
        self.prepare_overlay(key, chain_ids, user_namespace, /* is_volatile */ false)
    }

    /// Like [`Snapshots::prepare`], for a root filesystem that is not used again after a power failure.
    pub(crate) fn prepare_volatile(
        &self,
        key: &SnapshotKey,
        chain_ids: &[Digest],
    ) -> Result<Snapshot, SnapshotError> {
        self.prepare_overlay(key, chain_ids, /* user_namespace */ None, /* is_volatile */ true)
    }

    fn prepare_overlay(
        &self,
        key: &SnapshotKey,
        chain_ids: &[Digest],
        user_namespace: Option<&UserNamespace>,
        is_volatile: bool,
    ) -> Result<Snapshot, SnapshotError> {
        let directory = self.container_path(key);
        let mut lowers = self.layer_paths(chain_ids)?;
        // Overlayfs needs at least one lower layer.
        if lowers.is_empty() {
            lowers.push(self.root.join("layers").join(EMPTY_LAYER));
        }
        let overlay = OverlayMount {
            upper: directory.join("upper"),
            work: directory.join("work"),
            target: directory.join("rootfs"),
            lowers,
            user_namespace: user_namespace.cloned(),
            is_volatile,
        };
        match DirBuilder::new().mode(0o700).create(&directory) {
            Ok(()) => {}
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                if let Some(layers) = read_layer_list(&directory)? {
                    if layers != chain_ids {
                        return Err(SnapshotError::KeyInUse(key.clone()));
                    }
                    self.mount_again(&overlay)?;
                    let mounted = true;
                    return Ok(self.describe_snapshot(key, layers, mounted));
                }
                // A previous process crashed before it wrote the list of layers, so no container has used the
                // directory.
                self.remove(key)?;
                DirBuilder::new().mode(0o700).create(&directory).context("create", &directory)?;
            }
            Err(e) => return Err(FsError::new("create", &directory, e).into()),
        }
        self.create_and_mount(key, chain_ids, &overlay)?;
        let mounted = true;
        Ok(self.describe_snapshot(key, chain_ids.to_vec(), mounted))
    }

    /// Fills the new, empty directory of a snapshot, and mounts its overlay. If the mount fails, the snapshot
    /// is removed again.
    fn create_and_mount(
        &self,
        key: &SnapshotKey,
        chain_ids: &[Digest],
        overlay: &OverlayMount,
    ) -> Result<(), SnapshotError> {
        let directory = self.container_path(key);
        create_overlay_directories(overlay)?;
        if let Some(user_namespace) = &overlay.user_namespace {
            // The container's root user is an ordinary user on the host. It has to pass through this
            // directory to reach its root filesystem, so its group, and no other, gets that permission.
            chown(&directory, None, Some(user_namespace.first_host_id()))
                .context("change the group of", &directory)?;
            fs::set_permissions(&directory, fs::Permissions::from_mode(0o710))
                .context("change the mode of", &directory)?;
        }
        // The list is written last, so a directory with a list is complete.
        let list: String = chain_ids.iter().map(|id| format!("{id}\n")).collect();
        let list_path = directory.join("layers");
        fs::write(&list_path, list).context("write", &list_path)?;
        if let Err(e) = self.mount(overlay) {
            self.remove(key)?;
            return Err(e);
        }
        Ok(())
    }

    /// Mounts an existing root filesystem if it is not mounted, as after a reboot.
    fn mount_again(&self, overlay: &OverlayMount) -> Result<(), SnapshotError> {
        let mounted = self.mounter.list(&overlay.target).context("list mounts at", &overlay.target)?;
        if mounted.is_empty() {
            // Overlayfs requires an empty work directory.
            if_exists(remove_tree(&overlay.work)).context("remove", &overlay.work)?;
            create_directory(&overlay.work, 0o700)?;
            self.mount(overlay)?;
        }
        Ok(())
    }

    /// Unmounts a container's root filesystem and deletes it with all written data. Returns whether it
    /// existed.
    pub fn remove(&self, key: &SnapshotKey) -> Result<bool, SnapshotError> {
        let directory = self.container_path(key);
        if !directory.exists() {
            return Ok(false);
        }
        let target = directory.join("rootfs");
        let mapped = directory.join("mapped");
        self.mounter.unmount(&target).context("unmount", &target)?;
        // For a user namespace, `KernelMounter` briefly mounts the layers in `mapped`, and an interrupted
        // attempt may have left them there. They are unmounted first, so that the layers' files are not
        // deleted with the directory.
        for mount_point in self.mounter.list(&mapped).context("list mounts at", &mapped)? {
            self.mounter.unmount(&mount_point).context("unmount", &mount_point)?;
        }
        self.delete_directory(&directory)?;
        Ok(true)
    }

    /// Gives the root filesystem of `from` to `to`, whose own one is deleted. No container may run on either.
    /// A mounted root filesystem stays mounted. After a crash, exactly one of the keys has the files.
    pub(crate) fn rename(&self, from: &SnapshotKey, to: &SnapshotKey) -> Result<(), SnapshotError> {
        self.remove(to)?;
        let directory = self.container_path(from);
        Ok(fs::rename(&directory, self.container_path(to)).context("move", &directory)?)
    }

    /// Deletes a root filesystem that was created for other layers, or for another user namespace.
    pub(crate) fn remove_if_outdated(
        &self,
        key: &SnapshotKey,
        chain_ids: &[Digest],
        user_namespace: Option<&UserNamespace>,
    ) -> Result<(), SnapshotError> {
        let directory = self.container_path(key);
        let Some(layers) = read_layer_list(&directory)? else { return Ok(()) };
        // `create_and_mount` lets the first group of a user namespace pass through the directory.
        let metadata = fs::metadata(&directory).context("inspect", &directory)?;
        let first_host_id = (metadata.mode() & 0o010 != 0).then(|| metadata.gid());
        if layers != chain_ids || first_host_id != user_namespace.map(UserNamespace::first_host_id) {
            self.remove(key)?;
        }
        Ok(())
    }

    /// Unmounts a container's root filesystem and converts the data written to it to the layer `chain_id`.
    pub(crate) fn convert_to_layer(&self, key: &SnapshotKey, chain_id: &Digest) -> Result<(), SnapshotError> {
        let directory = self.container_path(key);
        let target = directory.join("rootfs");
        self.mounter.unmount(&target).context("unmount", &target)?;
        if !self.has_layer(chain_id) {
            let staged = self.stage_layer()?;
            let upper = directory.join("upper");
            fs::rename(&upper, staged.path()).context("move", &upper)?;
            staged.commit(chain_id)?;
        }
        self.delete_directory(&directory)
    }

    /// Returns a container's snapshot, if it exists, and whether it is mounted now.
    pub(crate) fn find(&self, key: &SnapshotKey) -> Result<Option<Snapshot>, SnapshotError> {
        let directory = self.container_path(key);
        let Some(layers) = read_layer_list(&directory)? else { return Ok(None) };
        let target = directory.join("rootfs");
        let mounted = self.mounter.list(&target).context("list mounts at", &target)?;
        Ok(Some(self.describe_snapshot(key, layers, mounted.contains(&target))))
    }

    /// Lists all containers' snapshots, and whether they are mounted now.
    pub fn list(&self) -> Result<Vec<Snapshot>, SnapshotError> {
        let directory = self.root.join("containers");
        let mounted = self.mounter.list(&directory).context("list mounts at", &directory)?;
        let mut snapshots = Vec::new();
        for name in list_directory(&directory)? {
            let Ok(key) = name.parse::<SnapshotKey>() else { continue };
            // An incomplete snapshot of a crashed process has no list of layers. It is returned too, so that
            // callers which remove unused snapshots find it.
            let layers = read_layer_list(&directory.join(&name))?.unwrap_or_default();
            let is_mounted = mounted.contains(&directory.join(&name).join("rootfs"));
            snapshots.push(self.describe_snapshot(&key, layers, is_mounted));
        }
        snapshots.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(snapshots)
    }

    /// Removes a layer immediately. Its files are deleted when the result is dropped. The caller must make
    /// sure that no snapshot uses it.
    pub(crate) fn remove_layer(&self, chain_id: &Digest) -> Result<Option<RemovedLayer>, SnapshotError> {
        let Some(id) = self.committed_layers.write().remove(chain_id) else { return Ok(None) };
        let link = self.root.join("chains").join(link_name(chain_id));
        if_exists(fs::remove_file(&link)).context("remove", &link)?;
        self.unsynced.remove(&link_name(chain_id))?;
        // The directory stays in place, because a move needs space. No other layer gets its name, and after a
        // crash, the next process deletes it.
        Ok(Some(RemovedLayer { directory: self.root.join("layers").join(&*id) }))
    }

    fn mount(&self, overlay: &OverlayMount) -> Result<(), SnapshotError> {
        self.mounter
            .mount_overlay(overlay)
            .map_err(|e| SnapshotError::Mount { target: overlay.target.clone(), cause: Arc::new(e) })
    }

    fn container_path(&self, key: &SnapshotKey) -> PathBuf {
        self.root.join("containers").join(&key.0)
    }

    fn describe_snapshot(&self, key: &SnapshotKey, layers: Vec<Digest>, mounted: bool) -> Snapshot {
        let directory = self.container_path(key);
        Snapshot {
            key: key.clone(),
            rootfs: directory.join("rootfs"),
            upper: directory.join("upper"),
            layers,
            mounted,
        }
    }

    /// Moves a directory to the staging area in one step, then deletes it. After a crash, the next process
    /// deletes the rest.
    fn delete_directory(&self, directory: &Path) -> Result<(), SnapshotError> {
        let Ok(trash) = self.create_temporary_directory() else {
            // A full disk has no room for another directory. Without its list, a snapshot is incomplete, so
            // nothing uses what a crash leaves of it.
            let list = directory.join("layers");
            if_exists(fs::remove_file(&list)).context("remove", &list)?;
            return Ok(remove_tree(directory).context("remove", directory)?);
        };
        fs::rename(directory, trash.path().join("gone")).context("move", directory)?;
        let path = trash.path().to_owned();
        Ok(trash.close().context("remove", &path)?)
    }
}

/// Removed layer. Dropping it deletes its files.
pub(crate) struct RemovedLayer {
    directory: PathBuf,
}

impl Drop for RemovedLayer {
    fn drop(&mut self) {
        // After an error, the next start of the program deletes the rest.
        let _ = remove_tree(&self.directory);
    }
}

impl RemovedLayer {
    /// Returns the size of the files in bytes, or 0 if they cannot be read.
    pub(crate) fn measure(&self) -> u64 {
        measure_files(&self.directory).unwrap_or_default()
    }
}

/// Layer that is being unpacked. Dropping it deletes its files.
pub struct StagedLayer<'a> {
    snapshots: &'a Snapshots,
    directory: TempDirectory,
}

impl StagedLayer<'_> {
    /// Returns the directory to unpack to.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Commits the layer under its chain ID. If that layer exists already, it is kept, and this one is
    /// deleted.
    ///
    /// The layer survives a crash of this process. If the power fails before the next sync, the next start
    /// removes it.
    pub fn commit(self, chain_id: &Digest) -> Result<(), SnapshotError> {
        let snapshots = self.snapshots;
        if snapshots.has_layer(chain_id) {
            return Ok(());
        }
        let path = self.directory.path();
        let id = format!("{:x}", snapshots.next_id.fetch_add(1, Ordering::Relaxed));
        let layer = snapshots.root.join("layers").join(&id);
        let name = link_name(chain_id);
        snapshots.unsynced.add(&name)?;
        fs::rename(path, &layer).context("move", path)?;
        let link = snapshots.root.join("chains").join(name);
        symlink(Path::new("../layers").join(&id), &link).context("create", &link)?;
        snapshots.committed_layers.write().insert(*chain_id, id.into());
        Ok(())
    }
}

fn link_name(chain_id: &Digest) -> String {
    chain_id.to_string().replace(':', "-")
}

/// Removes the links of the layers that were not synced before the machine went down. Some of their files may
/// be missing or incomplete, so they have to be unpacked again.
fn uncommit_unsynced_layers(root: &Path, unsynced: &UnsyncedFiles) -> Result<(), SnapshotError> {
    for name in unsynced.list_from_earlier_boots()? {
        tracing::info!(layer = name, "removing a layer that was incomplete when the machine went down");
        let link = root.join("chains").join(&name);
        if_exists(fs::remove_file(&link)).context("remove", &link)?;
        unsynced.remove(&name)?;
    }
    Ok(())
}

/// Deletes the directories in `layers` that are not committed. Returns the number for the next layer, which
/// is higher than the numbers of all remaining layers.
fn remove_uncommitted_layers(
    root: &Path,
    committed_layers: &HashMap<Digest, Arc<str>>,
) -> Result<u64, SnapshotError> {
    let mut next_id = 1;
    for id in list_directory(&root.join("layers"))? {
        if committed_layers.values().any(|used| **used == *id) {
            next_id = next_id.max(u64::from_str_radix(&id, 16).unwrap_or(0) + 1);
        } else if id != EMPTY_LAYER {
            let path = root.join("layers").join(id);
            remove_tree(&path).context("remove", &path)?;
        }
    }
    Ok(next_id)
}

/// Returns the directory names of the committed layers, by chain ID. Removes links that are invalid or
/// dangling.
fn read_committed_layers(root: &Path) -> Result<HashMap<Digest, Arc<str>>, SnapshotError> {
    let directory = root.join("chains");
    let mut chains = HashMap::new();
    for name in list_directory(&directory)? {
        let link = directory.join(&name);
        let target = fs::read_link(&link).context("read", &link)?;
        let id = target.file_name().and_then(|n| n.to_str());
        match (name.replacen('-', ":", 1).parse(), id) {
            (Ok(chain_id), Some(id)) if root.join("layers").join(id).is_dir() => {
                chains.insert(chain_id, id.into());
            }
            _ => fs::remove_file(&link).context("remove", &link)?,
        }
    }
    Ok(chains)
}

/// Reads the list of layers from a container's directory. Returns none if it is missing or invalid.
fn read_layer_list(directory: &Path) -> Result<Option<Vec<Digest>>, FsError> {
    let path = directory.join("layers");
    let Some(text) = if_exists(fs::read_to_string(&path)).context("read", &path)? else { return Ok(None) };
    Ok(text.lines().map(str::parse).collect::<Result<_, _>>().ok())
}

fn list_directory(directory: &Path) -> Result<Vec<String>, FsError> {
    fs::read_dir(directory)
        .context("read", directory)?
        .map(|entry| Ok(entry.context("read", directory)?.file_name().to_string_lossy().into_owned()))
        .collect()
}

/// Creates the directories of a new root filesystem.
fn create_overlay_directories(overlay: &OverlayMount) -> Result<(), FsError> {
    // The attributes of `/` in an overlay come from its upper directory, so they are copied from the topmost
    // layer.
    let top = fs::metadata(&overlay.lowers[0]).context("inspect", &overlay.lowers[0])?;
    create_directory(&overlay.upper, 0o755)?;
    let to_host_id =
        |id| overlay.user_namespace.as_ref().map_or(id, |user_namespace| user_namespace.to_host(id));
    chown(&overlay.upper, Some(to_host_id(top.uid())), Some(to_host_id(top.gid())))
        .context("change the owner of", &overlay.upper)?;
    fs::set_permissions(&overlay.upper, top.permissions()).context("change the mode of", &overlay.upper)?;
    create_directory(&overlay.work, 0o700)?;
    create_directory(&overlay.target, 0o700)
}

/// Creates a directory with exactly this mode, regardless of the umask. An existing directory gets the mode
/// too.
fn create_directory(path: &Path, mode: u32) -> Result<(), FsError> {
    match fs::create_dir(path) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(FsError::new("create", path, e)),
        _ => fs::set_permissions(path, fs::Permissions::from_mode(mode)).context("change the mode of", path),
    }
}

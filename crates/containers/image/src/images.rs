//! Main interface of this crate: a directory of images that can be pulled, pushed, imported and run. Other
//! modules add further methods to [`Images`].
//!
//! The directory has three stores:
//!
//! * `content`: blobs, by their digests
//! * `images`: one *record* for each image name, which says what the name refers to
//! * `snapshots`: unpacked layers, and the root filesystems of containers. A *snapshot* here is such a root
//!   filesystem. Only agents have this store.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use thiserror::Error;
use tokio::sync::Semaphore;
use wharf_files::{Interrupted, run_blocking};

use crate::distribution::neighbours::SharingPulls;
use crate::distribution::pull::ActivePulls;
use crate::filesystem::remove::TempDirectory;
use crate::formats::digest::Digest;
use crate::formats::reference::ImageName;
use crate::keyed_locks::KeyedLocks;
use crate::registry::{RegistryClient, RegistryOptions};
use crate::rootfs::mounts::UserNamespace;
#[cfg(target_os = "linux")]
use crate::rootfs::mounts::{KernelMounter, Mounter};
use crate::rootfs::unpack::UnpackLimits;
use crate::storage::content::{ContentError, ContentStore};
use crate::storage::layer_sizes::LayerSizes;
use crate::storage::pins::PinCounts;
use crate::storage::snapshot::{Snapshot, SnapshotError, SnapshotKey, Snapshots};
use crate::storage::store::{ImageRecord, ImageStore, StoreError};

/// Options for a directory of images.
#[derive(Clone)]
pub struct ImagesOptions {
    /// Root directory, which contains `content`, `images` and `snapshots`.
    pub root: PathBuf,
    /// Options for connections to registries.
    pub registry: RegistryOptions,
    /// Unpack pulled images so that they can be run (agent), instead of only storing them (client).
    pub unpack: bool,
    /// Maximum number of parallel layer downloads, over all pulls.
    pub max_downloads: usize,
    /// Maximum number of parallel pulls. Further pulls wait, so that the running pulls finish sooner.
    pub max_pulls: usize,
    /// Limits for unpacking one layer.
    pub unpack_limits: UnpackLimits,
    /// Mounter for root filesystems.
    #[cfg(target_os = "linux")]
    pub mounter: Arc<dyn Mounter>,
}

impl ImagesOptions {
    /// Returns options for an agent, which unpacks and runs images.
    pub fn for_agent(root: impl Into<PathBuf>) -> Self {
        ImagesOptions {
            root: root.into(),
            registry: RegistryOptions::default(),
            unpack: true,
            max_downloads: 4,
            max_pulls: 8,
            unpack_limits: UnpackLimits::default(),
            #[cfg(target_os = "linux")]
            mounter: Arc::new(KernelMounter),
        }
    }

    /// Returns options for a client, which only stores images. No privileges are needed.
    pub fn for_client(root: impl Into<PathBuf>) -> Self {
        ImagesOptions { unpack: false, ..ImagesOptions::for_agent(root) }
    }
}

/// Errors of image operations.
#[derive(Debug, Clone, Error)]
pub enum ImagesError {
    /// The content store failed.
    #[error(transparent)]
    Content(#[from] ContentError),
    /// The image records cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A snapshot operation failed.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// No image with this name exists locally.
    #[error("image {0} does not exist locally: pull or import it first")]
    NotFound(String),
    /// The directory was opened with options for a client.
    #[error("images in this directory are not unpacked and cannot be run")]
    NotUnpacked,
    /// A worker thread exited early.
    #[error("the operation was interrupted")]
    Stopped,
}

impl From<Interrupted> for ImagesError {
    fn from(_: Interrupted) -> Self {
        ImagesError::Stopped
    }
}

/// Number and size of deleted objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GarbageStats {
    /// Number of blobs.
    pub blobs: usize,
    /// Size of the blobs and of the files in the layers, in bytes.
    pub bytes: u64,
    /// Number of unpacked layers.
    pub layers: usize,
}

impl std::ops::AddAssign for GarbageStats {
    fn add_assign(&mut self, more: Self) {
        self.blobs += more.blobs;
        self.bytes += more.bytes;
        self.layers += more.layers;
    }
}

/// Images in one directory. Cheap to clone; clones share downloads and caches.
#[derive(Clone)]
pub struct Images {
    pub(crate) inner: Arc<SharedStores>,
    /// Set by [`Images::for_machine_users`]. These clients are then used instead of `inner.registry`.
    user_clients: Option<UserClients>,
}

/// Registry clients without the cluster's logins.
#[derive(Clone)]
struct UserClients {
    /// Sends the node's client certificate.
    pull: RegistryClient,
    /// Sends no client certificate.
    push: RegistryClient,
}

/// State that all clones of [`Images`] share.
pub(crate) struct SharedStores {
    /// Blobs: manifests, configurations and compressed layers.
    pub content: ContentStore,
    /// Names of the images, and what each name refers to.
    pub records: ImageStore,
    /// Unpacked layers and root filesystems of containers. None if images are only stored here.
    pub snapshots: Option<Snapshots>,
    pub registry: RegistryClient,
    pub unpack_limits: UnpackLimits,
    pub download_permits: Semaphore,
    pub pull_permits: Semaphore,
    /// Limits the number of layers that are unpacked at once. There is one permit for each processor, but at
    /// most four. A layer that is unpacked during its download mostly waits, so there is also one extra
    /// permit for each download that can run.
    pub unpack_permits: Arc<Semaphore>,
    /// Locks for downloading a blob, by its digest.
    pub blob_locks: KeyedLocks<Digest>,
    /// Locks for unpacking a layer, by its chain ID, which identifies it together with all layers below it.
    pub layer_locks: KeyedLocks<Digest>,
    /// Cache of the sizes of unpacked layers.
    pub layer_sizes: LayerSizes,
    /// Running pulls, which later requests for the same image join.
    pub active_pulls: ActivePulls,
    /// Running pulls whose unfinished layers other nodes can read.
    pub sharing_pulls: SharingPulls,
    /// Blobs and layers that running operations use, and that garbage collection must keep.
    pub pins: PinCounts,
}

impl SharedStores {
    /// Returns the store of snapshots, or an error on a client, which has none.
    pub fn require_snapshots(&self) -> Result<&Snapshots, ImagesError> {
        self.snapshots.as_ref().ok_or(ImagesError::NotUnpacked)
    }
}

impl Images {
    /// Opens a directory of images. Blocks while the records are read and files of a crashed process are
    /// removed.
    pub fn open(options: ImagesOptions) -> Result<Self, ImagesError> {
        let root: &Path = &options.root;
        #[cfg(target_os = "linux")]
        let snapshots =
            options.unpack.then(|| Snapshots::open(&root.join("snapshots"), options.mounter)).transpose()?;
        #[cfg(not(target_os = "linux"))]
        let snapshots = None;
        Ok(Images {
            user_clients: None,
            inner: Arc::new(SharedStores {
                content: ContentStore::open(&root.join("content"))?,
                records: ImageStore::open(&root.join("images"))?,
                snapshots,
                registry: RegistryClient::new(options.registry),
                unpack_limits: options.unpack_limits,
                download_permits: Semaphore::new(options.max_downloads.max(1)),
                pull_permits: Semaphore::new(options.max_pulls.max(1)),
                unpack_permits: Arc::new(Semaphore::new(
                    options.max_downloads.max(1) + count_unpack_threads(),
                )),
                blob_locks: KeyedLocks::default(),
                layer_locks: KeyedLocks::default(),
                layer_sizes: LayerSizes::default(),
                active_pulls: ActivePulls::default(),
                sharing_pulls: SharingPulls::default(),
                pins: PinCounts::default(),
            }),
        })
    }

    /// Returns the content store.
    pub fn content(&self) -> &ContentStore {
        &self.inner.content
    }

    /// Returns the registry client.
    pub fn registry(&self) -> &RegistryClient {
        self.user_clients.as_ref().map_or(&self.inner.registry, |clients| &clients.pull)
    }

    /// Returns the registry client for pushes.
    pub fn push_client(&self) -> &RegistryClient {
        self.user_clients.as_ref().map_or(&self.inner.registry, |clients| &clients.push)
    }

    /// Returns a handle to the same images for "machine users": local users of the node's own Docker socket.
    /// They have no permissions in the cluster, so they need credentials of their own to push, or to pull
    /// private images.
    #[must_use]
    pub fn for_machine_users(&self) -> Self {
        let registry = &self.inner.registry;
        let clients = UserClients {
            pull: registry.without_cluster_logins(),
            push: registry.without_cluster_identity(),
        };
        Images { inner: self.inner.clone(), user_clients: Some(clients) }
    }

    /// Returns whether this value comes from [`Images::for_machine_users`].
    pub(crate) fn is_for_machine_users(&self) -> bool {
        self.user_clients.is_some()
    }

    /// Returns the image with exactly this name. Reads only memory.
    pub fn get(&self, name: &ImageName) -> Option<Arc<ImageRecord>> {
        self.inner.records.get(name)
    }

    /// Lists all images, sorted by name. Reads only memory.
    pub fn list(&self) -> Vec<Arc<ImageRecord>> {
        self.inner.records.list()
    }

    /// Removes an image's name. Its content remains until [`Images::gc`]. Returns whether the name existed.
    pub async fn remove(&self, name: &ImageName) -> Result<bool, ImagesError> {
        let name = name.clone();
        self.with_stores(move |inner| Ok(inner.records.remove(&name)?)).await
    }

    /// Mounts a new root filesystem of `image` under `key`, or returns the existing one.
    pub async fn prepare(&self, key: &SnapshotKey, image: &ImageRecord) -> Result<Snapshot, ImagesError> {
        self.prepare_in_user_namespace(key, image, /* user_namespace */ None).await
    }

    /// Like [`Images::prepare`], with file owners mapped to a user namespace.
    pub async fn prepare_in_user_namespace(
        &self,
        key: &SnapshotKey,
        image: &ImageRecord,
        user_namespace: Option<UserNamespace>,
    ) -> Result<Snapshot, ImagesError> {
        let key = key.clone();
        let name = image.name.clone();
        let chain_ids = image.chain_ids.clone();
        self.with_stores(move |inner| {
            inner.records.mark_used(&name);
            let snapshots = inner.require_snapshots()?;
            // The pins keep garbage collection from deleting the layers until the snapshot refers to them.
            let mut pinned = inner.pins.new_guard();
            pinned.add(chain_ids.iter().copied());
            Ok(snapshots.prepare_in_user_namespace(&key, &chain_ids, user_namespace.as_ref())?)
        })
        .await
    }

    /// Returns a root filesystem if it exists, and mounts it unless it is mounted, as after a reboot.
    pub async fn mount_snapshot(
        &self,
        key: &SnapshotKey,
        user_namespace: Option<UserNamespace>,
    ) -> Result<Option<Snapshot>, ImagesError> {
        let key = key.clone();
        self.with_stores(move |inner| {
            let snapshots = inner.require_snapshots()?;
            let Some(snapshot) = snapshots.find(&key)? else { return Ok(None) };
            Ok(Some(snapshots.prepare_in_user_namespace(&key, &snapshot.layers, user_namespace.as_ref())?))
        })
        .await
    }

    /// Unmounts a root filesystem and deletes all data written to it. Returns whether it existed.
    pub async fn remove_snapshot(&self, key: &SnapshotKey) -> Result<bool, ImagesError> {
        let key = key.clone();
        self.with_stores(move |inner| match &inner.snapshots {
            Some(snapshots) => Ok(snapshots.remove(&key)?),
            None => Ok(false),
        })
        .await
    }

    /// Gives the root filesystem of `from` to `to`, in place of its own. Does nothing if `from` has none. No
    /// container may run on either.
    pub async fn rename_snapshot(&self, from: &SnapshotKey, to: &SnapshotKey) -> Result<(), ImagesError> {
        let (from, to) = (from.clone(), to.clone());
        self.with_stores(move |inner| {
            let snapshots = inner.require_snapshots()?;
            let Some(snapshot) = snapshots.find(&from)? else { return Ok(()) };
            // A garbage collection that lists the snapshots meanwhile could miss both keys.
            let mut pinned = inner.pins.new_guard();
            pinned.add(snapshot.layers);
            Ok(snapshots.rename(&from, &to)?)
        })
        .await
    }

    /// Deletes a root filesystem unless it was created for the layers of `image` and for this user namespace.
    pub async fn remove_outdated_snapshot(
        &self,
        key: &SnapshotKey,
        image: &ImageRecord,
        user_namespace: Option<UserNamespace>,
    ) -> Result<(), ImagesError> {
        let key = key.clone();
        let chain_ids = image.chain_ids.clone();
        self.with_stores(move |inner| {
            Ok(inner.require_snapshots()?.remove_if_outdated(&key, &chain_ids, user_namespace.as_ref())?)
        })
        .await
    }

    /// Lists all root filesystems, mounted or not, including the root filesystems of a previous agent
    /// process.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>, ImagesError> {
        self.with_stores(|inner| match &inner.snapshots {
            Some(snapshots) => Ok(snapshots.list()?),
            None => Ok(Vec::new()),
        })
        .await
    }

    /// Deletes blobs and layers that no record, snapshot, running operation or manifest in `manifests_in_use`
    /// needs.
    pub async fn gc(&self, manifests_in_use: Vec<Digest>) -> Result<GarbageStats, ImagesError> {
        self.with_stores(move |inner| inner.collect_garbage(&manifests_in_use)).await
    }

    /// Creates a temporary directory on the disk of the images. Blocks.
    ///
    /// # Errors
    /// If images are only stored here and not unpacked, or the directory cannot be created.
    pub fn create_temporary_directory(&self) -> Result<TempDirectory, ImagesError> {
        Ok(self.inner.require_snapshots()?.create_temporary_directory()?)
    }

    /// Syncs written data to disk in the background. After a power failure before the sync is complete, new
    /// blobs are verified and new layers are unpacked again.
    pub(crate) fn sync_in_background(&self) {
        let layers = self.inner.snapshots.as_ref().map(Snapshots::unsynced);
        let blobs = self.inner.content.unsynced();
        // The task gets only the lists of unsynced files. If it held the store of snapshots, the store's
        // directory would stay locked until the sync is complete.
        drop(tokio::task::spawn_blocking(move || {
            for files in layers.into_iter().chain([blobs]) {
                if let Err(error) = files.sync() {
                    tracing::warn!(%error, "cannot sync images to disk; they may be lost after a power failure");
                }
            }
        }));
    }

    /// Runs blocking work on the stores.
    pub(crate) async fn with_stores<T: Send + 'static>(
        &self,
        work: impl FnOnce(&SharedStores) -> Result<T, ImagesError> + Send + 'static,
    ) -> Result<T, ImagesError> {
        let inner = self.inner.clone();
        run_blocking(move || work(&inner)).await
    }
}

/// Returns the number of layers to unpack in parallel.
fn count_unpack_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |n| n.get().min(4))
}

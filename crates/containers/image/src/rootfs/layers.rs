//! Creates layers from the changes in root filesystems, lists these changes, and exports root filesystems.
//! Image builds, `docker commit` and `docker diff` use this.
//!
//! A *snapshot* is the writable root filesystem of a container or a build step. It is normally an overlay,
//! whose upper directory contains exactly the changes. On a node without overlayfs it is a full copy of the
//! image, from which no layer can be created. `Pins` protect new content from garbage collection. A *chain
//! ID* identifies an unpacked layer together with all layers below it.

#[cfg(target_os = "linux")]
mod changed_files;
mod changes;
mod diff;
mod images;
mod unpacked;

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::bundle::BundleError;
use crate::create::{create_layer_writer, store_layer};
use crate::distribution::pull::PullError;
use crate::filesystem::fs_error::{Context, FsError};
use crate::formats::archive::writer::Times;
use crate::formats::digest::Digest;
use crate::formats::manifest::Descriptor;
use crate::images::{Images, ImagesError, SharedStores};
use crate::import::directory;
use crate::registry::FetchError;
use crate::rootfs::file_copy::IdMaps;
use crate::rootfs::mounts::is_copy;
use crate::rootfs::unpack::UnpackError;
use crate::storage::content::ContentError;
use crate::storage::pins::Pins;
use crate::storage::snapshot::{Snapshot, SnapshotKey};

#[cfg(target_os = "linux")]
pub use changed_files::{load_changed_files, save_changed_files};
pub use changes::{Change, ChangeKind};

/// Root filesystem as seen from its container.
#[derive(Debug, Clone, Default)]
pub struct ContainerView {
    /// Mapping of user and group IDs.
    pub ids: IdMaps,
    /// Mount points, without a leading slash. Their contents do not belong to the root filesystem.
    pub mounts: BTreeSet<PathBuf>,
}

/// Maximum depth of directories. Each level uses file descriptors and stack space.
const MAX_DEPTH: usize = 256;

/// Checks the depth of nested directories, because a container can create any number of them.
fn check_depth(depth: usize) -> std::io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(std::io::Error::other(format!(
            "directories are nested more than {MAX_DEPTH} levels deep"
        )));
    }
    Ok(())
}

/// Returns whether a container's `file` differs in its owner or its mode from the same file in the layers
/// `below`. Layers store owners as the container sees them, so `ids` translates the owner of `file` first.
fn owner_or_mode_differs(ids: &IdMaps, file: &Metadata, below: &Metadata) -> bool {
    file.mode() != below.mode() || ids.to_container((file.uid(), file.gid())) != (below.uid(), below.gid())
}

/// Layer created on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatedLayer {
    /// Descriptor of the layer's blob.
    pub blob: Descriptor,
    /// Digest of the uncompressed archive.
    pub diff_id: Digest,
}

/// Errors while creating a layer or an image.
#[derive(Debug, Clone, Error)]
pub enum LayerError {
    /// The archive at this path cannot be imported.
    #[error("{path}: {1}", path = .0.display())]
    BadArchive(PathBuf, UnpackError),
    /// The archive that a client has sent cannot be imported.
    #[error("cannot import the archive: {0}")]
    BadStream(UnpackError),
    /// The archive of `docker save` cannot be loaded.
    #[error(transparent)]
    Bundle(#[from] BundleError),
    /// A file operation failed.
    #[error(transparent)]
    Fs(#[from] FsError),
    /// The local image store failed.
    #[error(transparent)]
    Images(#[from] ImagesError),
    /// The layer cannot be downloaded or unpacked.
    #[error(transparent)]
    Unpack(Box<PullError>),
    /// The snapshot does not exist.
    #[error("snapshot {0} does not exist")]
    NoSnapshot(SnapshotKey),
    /// The root filesystem is not mounted, for example because the machine was restarted.
    #[error("the root filesystem of snapshot {0} is not mounted")]
    NotMounted(SnapshotKey),
    /// The changes are unknown, because the root filesystem is a copy and not an overlay.
    #[error("this node uses copies as root filesystems: layers can only be created on nodes with overlayfs")]
    NoOverlay,
    /// A document cannot be encoded as JSON.
    #[error("cannot write the image's config: {0}")]
    Encode(String),
}

impl From<PullError> for LayerError {
    fn from(e: PullError) -> Self {
        LayerError::Unpack(Box::new(e))
    }
}

impl From<ContentError> for LayerError {
    fn from(e: ContentError) -> Self {
        LayerError::Images(e.into())
    }
}

impl From<FetchError> for LayerError {
    fn from(e: FetchError) -> Self {
        match e {
            FetchError::Registry(e) => PullError::from(e).into(),
            FetchError::Content(e) => e.into(),
        }
    }
}

impl Images {
    /// Creates a layer from the changes in a snapshot. The snapshot's directory then becomes the unpacked
    /// form of that layer, so the snapshot no longer exists. If there are no changes, removes the snapshot
    /// and returns `None`. Times later than `latest_time` (in seconds since 1970) are replaced by it.
    pub async fn convert_to_layer(
        &self,
        key: &SnapshotKey,
        latest_time: Option<i64>,
        pins: &Pins,
    ) -> Result<Option<CreatedLayer>, LayerError> {
        let key = key.clone();
        let pins = pins.clone();
        self.run_layer_work(move |inner| {
            let created = create_layer(inner, &key, latest_time, &ContainerView::default(), &pins)?;
            let snapshots = inner.require_snapshots()?;
            let Some((layer, chain_id)) = created else {
                snapshots.remove(&key).map_err(ImagesError::from)?;
                return Ok(None);
            };
            snapshots.convert_to_layer(&key, &chain_id).map_err(ImagesError::from)?;
            Ok(Some(layer))
        })
        .await
    }

    /// Creates a layer from the current changes in a container's snapshot, while the container continues to
    /// use it. Returns none if there are no changes.
    pub async fn create_container_layer(
        &self,
        key: &SnapshotKey,
        view: ContainerView,
        pins: &Pins,
    ) -> Result<Option<CreatedLayer>, LayerError> {
        let key = key.clone();
        let pins = pins.clone();
        self.run_layer_work(move |inner| {
            // `None` keeps all times.
            let created = create_layer(inner, &key, /* latest_time */ None, &view, &pins)?;
            Ok(created.map(|(layer, _)| layer))
        })
        .await
    }

    /// Lists the changes in a container's snapshot.
    pub async fn changes(&self, key: &SnapshotKey, view: ContainerView) -> Result<Vec<Change>, LayerError> {
        let key = key.clone();
        self.run_layer_work(move |inner| {
            let snapshot = find_snapshot(inner, &key)?;
            let lowers =
                inner.require_snapshots()?.layer_paths(&snapshot.layers).map_err(ImagesError::from)?;
            let is_copy = is_copy(&snapshot.rootfs);
            // A full copy has no separate directory with the changes, so the whole root filesystem is
            // compared.
            let upper = if is_copy { &snapshot.rootfs } else { &snapshot.upper };
            let comparison = changes::Comparison { is_copy, ids: &view.ids, excluded: &view.mounts };
            Ok(comparison.list_changes(upper, &lowers).context("compare", upper)?)
        })
        .await
    }

    /// Returns a snapshot, and whether it is mounted now.
    pub async fn find_snapshot(&self, key: &SnapshotKey) -> Result<Snapshot, LayerError> {
        let key = key.clone();
        self.run_layer_work(move |inner| find_snapshot(inner, &key)).await
    }

    /// Writes a mounted root filesystem as a tar archive. Times later than `latest_time` (in seconds
    /// since 1970) are replaced by it.
    pub async fn export_snapshot(
        &self,
        key: &SnapshotKey,
        latest_time: Option<i64>,
        mut out: impl Write + Send + 'static,
    ) -> Result<(), LayerError> {
        let key = key.clone();
        self.run_layer_work(move |inner| {
            let snapshot = find_snapshot(inner, &key)?;
            if !snapshot.mounted {
                return Err(LayerError::NotMounted(key));
            }
            // `None` keeps the owners.
            directory::archive(
                &snapshot.rootfs,
                /* owner */ None,
                Times::NotAfter(latest_time),
                &mut out,
            )?;
            out.flush().context("write", Path::new("the archive"))?;
            Ok(())
        })
        .await
    }

    /// Like [`Images::with_stores`], for work that fails with a [`LayerError`].
    async fn run_layer_work<T: Send + 'static>(
        &self,
        work: impl FnOnce(&SharedStores) -> Result<T, LayerError> + Send + 'static,
    ) -> Result<T, LayerError> {
        self.with_stores(move |inner| Ok(work(inner))).await?
    }
}

fn find_snapshot(inner: &SharedStores, key: &SnapshotKey) -> Result<Snapshot, LayerError> {
    let found = inner.require_snapshots()?.find(key).map_err(ImagesError::from)?;
    found.ok_or_else(|| LayerError::NoSnapshot(key.clone()))
}

/// Creates a layer from the changes in a snapshot, with file owners and mount points as in `view`. Times
/// later than `latest_time` are replaced by it, also in the snapshot. `pins` protect the layer from garbage
/// collection. Returns the layer and its chain ID, or none if there are no changes.
fn create_layer(
    inner: &SharedStores,
    key: &SnapshotKey,
    latest_time: Option<i64>,
    view: &ContainerView,
    pins: &Pins,
) -> Result<Option<(CreatedLayer, Digest)>, LayerError> {
    let snapshot = find_snapshot(inner, key)?;
    if is_copy(&snapshot.rootfs) {
        return Err(LayerError::NoOverlay);
    }
    let lowers = inner.require_snapshots()?.layer_paths(&snapshot.layers).map_err(ImagesError::from)?;
    let mut layer = create_layer_writer(inner)?;
    let has_changes = diff::archive(&snapshot.upper, &lowers, latest_time, view, &mut layer)?;
    if !has_changes {
        return Ok(None);
    }
    store_layer(layer, &snapshot.layers, |digests| pins.add(digests)).map(Some)
}

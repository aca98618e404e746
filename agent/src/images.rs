//! Access to images: for the worker, which pulls them and creates root filesystems, and for users of the
//! Docker Engine API.

mod details;
mod error;
mod garbage_collection;
mod neighbours;
mod progress;
mod remote;
mod serve;
mod shared;
mod user_images;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use thiserror::Error;
use wharf_image::filesystem::fs_error::FsError;
use wharf_image::images::ImagesError;
use wharf_image::registry::{ImageVariant, RegistryError, ResolvedTag};
use wharf_image::rootfs::mounts::UserNamespace;
use wharf_image::rootfs::unpack::UnpackError;
use wharf_image::storage::{content::ContentError, snapshot::SnapshotError, store::StoreError};
use wharf_image::{
    Change, ContainerView, Digest, ImageName, ImageNameError, ImageRecord, Images, LayerError, Platform,
    PruneResult, PullError, PullOptions, PullPolicy, SnapshotKey, StoredImage,
};
use wharf_model as model;
use wharf_model::ids::TaskId;
use wharf_units::text::quote_word;

use crate::error::is_full_disk_error;
pub(crate) use garbage_collection::collect_garbage;
pub(crate) use neighbours::NodeLink;
pub use neighbours::NodeNeighbours;
pub use progress::PullProgress;
pub(crate) use serve::serve;

pub(crate) use error::{ImageResult, UserImageError};
pub(crate) use remote::find_remote;
pub(crate) use user_images::{ExistingImage, TransferOptions, UserImages};
pub(crate) use wharf_image::create_temporary_name;

/// Reason why an image cannot be used.
#[derive(Debug, Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum ImageError {
    /// The name in the spec is not valid.
    #[error("image {name:?}: {cause}")]
    Name { name: String, cause: ImageNameError },
    /// The image cannot be pulled.
    #[error("cannot pull image {name}: {cause}{}", describe_login(cause))]
    Pull { name: String, cause: PullError },
    /// The stored images cannot be listed or deleted.
    #[error("cannot manage the node's images: {0}")]
    Manage(ImagesError),
    /// The root filesystem cannot be created or removed.
    #[error("cannot prepare the root filesystem: {0}")]
    Prepare(ImagesError),
}

impl ImageError {
    /// Returns whether the registry's answer is final: it has no such image, denies this node access to it,
    /// or has an invalid manifest for it.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        matches!(self, ImageError::Pull { cause: PullError::Registry(cause), .. } if cause.denies_image())
    }

    /// Returns whether `is_missing` holds for another reason than "not found", so that the image may exist.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        let is_not_found = matches!(
            self,
            ImageError::Pull { cause: PullError::Registry(RegistryError::NotFound { .. }), .. }
        );
        self.is_missing() && !is_not_found
    }

    /// Returns whether a disk or a quota was full.
    pub(crate) fn is_disk_full(&self) -> bool {
        use ImageError::{Manage, Prepare, Pull};
        // Finds the file system error, which each step of a pull wraps in its own error type.
        let cause = match self {
            Pull { cause: PullError::Layer { cause, .. }, .. } => match &**cause {
                ContentError::Fs(cause) => cause,
                _ => return false,
            },
            Pull { cause: PullError::Unpack { cause, .. }, .. } => match &**cause {
                UnpackError::Fs(cause) => cause,
                _ => return false,
            },
            Pull {
                cause:
                    PullError::Content(ContentError::Fs(cause))
                    | PullError::Snapshot(SnapshotError::Fs(cause))
                    | PullError::Store(StoreError::Fs(cause)),
                ..
            } => cause,
            Manage(error) | Prepare(error) => match error {
                ImagesError::Content(ContentError::Fs(cause))
                | ImagesError::Snapshot(SnapshotError::Fs(cause))
                | ImagesError::Store(StoreError::Fs(cause)) => cause,
                // An overlay creates directories when it is mounted.
                ImagesError::Snapshot(SnapshotError::Mount { cause, .. }) => {
                    return is_full_disk_error(cause);
                }
                _ => return false,
            },
            _ => return false,
        };
        matches!(cause, FsError::DiskFull { .. })
    }

    /// Returns whether the spec itself is wrong, so that a retry would fail on every node.
    pub fn is_permanent(&self) -> bool {
        matches!(self, ImageError::Name { .. })
    }
}

/// Returns advice for the user if the registry requires other credentials.
fn describe_login(cause: &PullError) -> String {
    match cause {
        PullError::Registry(RegistryError::Unauthorized { registry, .. }) => {
            format!("; to log all nodes in to the registry, run: wharf login {}", quote_word(registry))
        }
        _ => String::new(),
    }
}

/// Pulls images and creates root filesystems.
#[async_trait]
pub trait ImageSource: Send + Sync + 'static {
    /// Pulls an image according to `policy`, and updates `progress` meanwhile. Dropping the future cancels
    /// the pull.
    async fn pull(
        &self,
        name: &str,
        policy: model::PullPolicy,
        progress: &Arc<PullProgress>,
    ) -> Result<Arc<ImageRecord>, ImageError>;

    /// Lets other nodes download an image from this node, even if it was not pulled for a task of the
    /// cluster. Returns the image's current record.
    async fn offer(&self, image: Arc<ImageRecord>) -> Arc<ImageRecord> {
        image
    }

    /// Returns the peer-to-peer distribution of images between nodes, if this source takes part in it.
    fn neighbours(&self) -> Option<&Arc<NodeNeighbours>> {
        None
    }

    /// Asks the registry for the digest of an image name.
    async fn resolve(&self, name: &str) -> Result<ResolvedTag, ImageError>;

    /// Asks the registry for the digest of an image name, without a request that counts as a pull.
    async fn probe_digest(&self, name: &str) -> Result<Digest, ImageError>;

    /// Asks the registry for the tags in the repository of an image name.
    async fn probe_tags(&self, name: &str) -> Result<Vec<String>, ImageError>;

    /// Asks the registry for the image that a platform would run.
    async fn probe_variant(
        &self,
        name: &str,
        platform: &Platform,
    ) -> Result<Option<ImageVariant>, ImageError>;

    /// Mounts the root filesystem of a task, unless it is mounted already. With `user_namespace`, its files
    /// belong to the users of that user namespace.
    async fn prepare(
        &self,
        task: TaskId,
        image: &ImageRecord,
        user_namespace: Option<UserNamespace>,
    ) -> Result<PathBuf, ImageError>;

    /// Returns the root filesystem of a task, if it has one, and mounts it again after a reboot.
    async fn mount_again(
        &self,
        task: TaskId,
        user_namespace: Option<UserNamespace>,
    ) -> Result<Option<PathBuf>, ImageError>;

    /// Lists the files that a task has changed in its root filesystem.
    async fn list_changes(&self, task: TaskId) -> Result<Vec<Change>, LayerError>;

    /// Removes the root filesystem of a task, if it has one.
    async fn remove(&self, task: TaskId) -> Result<(), ImageError>;

    /// Gives the root filesystem of the task `from`, if it has one, to the task `to` in place of its own.
    async fn hand_over(&self, from: TaskId, to: TaskId) -> Result<(), ImageError>;

    /// Removes the root filesystem of a task if it was created for another image or user namespace.
    async fn remove_outdated(
        &self,
        task: TaskId,
        image: &ImageRecord,
        user_namespace: Option<UserNamespace>,
    ) -> Result<(), ImageError>;

    /// Lists the tasks that have a root filesystem, and whether it is mounted.
    async fn prepared(&self) -> Result<Vec<(TaskId, bool)>, ImageError>;

    /// Lists the directories with the files that tasks have written to their root filesystems.
    async fn list_own_files(&self) -> Result<Vec<(TaskId, PathBuf)>, ImageError> {
        Ok(Vec::new())
    }

    /// Returns the digest of the stored manifest for an image name, or `None` if this node does not have the
    /// image.
    fn digest(&self, name: &ImageName) -> Option<Digest>;

    /// Lists the stored images, with the time of their last use.
    async fn list_images(&self) -> Result<Vec<StoredImage>, ImageError>;

    /// Deletes images that no task uses and that have not been used for the time `unused_for`. Without `all`,
    /// only images without a tag are deleted.
    async fn prune(&self, all: bool, unused_for: Duration) -> Result<PruneResult, ImageError>;
}

/// Images of this node.
#[derive(Clone)]
pub struct NodeImages {
    images: Images,
    platform: Platform,
    neighbours: Option<Arc<NodeNeighbours>>,
}

impl NodeImages {
    /// Creates an image source that selects images for the platform of this machine.
    pub fn new(images: Images) -> Self {
        NodeImages { images, platform: Platform::host(), neighbours: None }
    }

    /// Lets pulls download images from other nodes (neighbours), too.
    pub(crate) fn with_neighbours(self, neighbours: Arc<NodeNeighbours>) -> Self {
        NodeImages { neighbours: Some(neighbours), ..self }
    }
}

/// Returns the key under which the image store keeps a task's root filesystem, which it calls a snapshot.
fn build_snapshot_key(task: TaskId) -> SnapshotKey {
    task.to_string().parse().expect("a task's id consists of letters and digits")
}

#[async_trait]
impl ImageSource for NodeImages {
    async fn pull(
        &self,
        name: &str,
        policy: model::PullPolicy,
        progress: &Arc<PullProgress>,
    ) -> Result<Arc<ImageRecord>, ImageError> {
        let image: ImageName =
            name.parse().map_err(|cause| ImageError::Name { name: name.to_owned(), cause })?;
        let policy = match policy {
            model::PullPolicy::Missing => PullPolicy::IfMissing,
            model::PullPolicy::Always => PullPolicy::Always,
            model::PullPolicy::Never => PullPolicy::Never,
        };
        let neighbours = self.neighbours.as_ref().map(|neighbours| neighbours.begin_pull(name, &image));
        let options = PullOptions { policy, progress: Some(progress.clone()), neighbours, credentials: None };
        let pulled = self.images.pull(&image, &self.platform, &options).await;
        pulled.map_err(|cause| ImageError::Pull { name: image.familiar(), cause })
    }

    async fn offer(&self, image: Arc<ImageRecord>) -> Arc<ImageRecord> {
        self.images.offer(image.clone()).await.unwrap_or_else(|error| {
            tracing::warn!(image = image.name.familiar(), %error, "cannot offer an image to other nodes");
            image
        })
    }

    fn neighbours(&self) -> Option<&Arc<NodeNeighbours>> {
        self.neighbours.as_ref()
    }

    async fn resolve(&self, name: &str) -> Result<ResolvedTag, ImageError> {
        let image: ImageName =
            name.parse().map_err(|cause| ImageError::Name { name: name.to_owned(), cause })?;
        // `None` means the stored credentials.
        let resolved = self.images.registry().resolve_tag(&image, /* credentials */ None).await;
        resolved.map_err(|cause| ImageError::Pull { name: image.familiar(), cause: cause.into() })
    }

    async fn probe_digest(&self, name: &str) -> Result<Digest, ImageError> {
        let image: ImageName =
            name.parse().map_err(|cause| ImageError::Name { name: name.to_owned(), cause })?;
        let digest = self.images.registry().probe_digest(&image).await;
        digest.map_err(|cause| ImageError::Pull { name: image.familiar(), cause: cause.into() })
    }

    async fn probe_tags(&self, name: &str) -> Result<Vec<String>, ImageError> {
        let image: ImageName =
            name.parse().map_err(|cause| ImageError::Name { name: name.to_owned(), cause })?;
        let tags = self.images.registry().probe_tags(&image).await;
        tags.map_err(|cause| ImageError::Pull { name: image.familiar(), cause: cause.into() })
    }

    async fn probe_variant(
        &self,
        name: &str,
        platform: &Platform,
    ) -> Result<Option<ImageVariant>, ImageError> {
        let image: ImageName =
            name.parse().map_err(|cause| ImageError::Name { name: name.to_owned(), cause })?;
        let variant = self.images.registry().probe_variant(&image, platform).await;
        variant.map_err(|cause| ImageError::Pull { name: image.familiar(), cause: cause.into() })
    }

    async fn prepare(
        &self,
        task: TaskId,
        image: &ImageRecord,
        user_namespace: Option<UserNamespace>,
    ) -> Result<PathBuf, ImageError> {
        let snapshot = self
            .images
            .prepare_in_user_namespace(&build_snapshot_key(task), image, user_namespace)
            .await
            .map_err(ImageError::Prepare)?;
        Ok(snapshot.rootfs)
    }

    async fn mount_again(
        &self,
        task: TaskId,
        user_namespace: Option<UserNamespace>,
    ) -> Result<Option<PathBuf>, ImageError> {
        let mounted = self.images.mount_snapshot(&build_snapshot_key(task), user_namespace).await;
        Ok(mounted.map_err(ImageError::Prepare)?.map(|snapshot| snapshot.rootfs))
    }

    async fn list_changes(&self, task: TaskId) -> Result<Vec<Change>, LayerError> {
        self.images.changes(&build_snapshot_key(task), ContainerView::default()).await
    }

    async fn remove(&self, task: TaskId) -> Result<(), ImageError> {
        self.images.remove_snapshot(&build_snapshot_key(task)).await.map(drop).map_err(ImageError::Prepare)
    }

    async fn hand_over(&self, from: TaskId, to: TaskId) -> Result<(), ImageError> {
        let (from, to) = (build_snapshot_key(from), build_snapshot_key(to));
        self.images.rename_snapshot(&from, &to).await.map_err(ImageError::Prepare)
    }

    async fn remove_outdated(
        &self,
        task: TaskId,
        image: &ImageRecord,
        user_namespace: Option<UserNamespace>,
    ) -> Result<(), ImageError> {
        let key = build_snapshot_key(task);
        self.images.remove_outdated_snapshot(&key, image, user_namespace).await.map_err(ImageError::Prepare)
    }

    async fn prepared(&self) -> Result<Vec<(TaskId, bool)>, ImageError> {
        let all = self.images.snapshots().await.map_err(ImageError::Prepare)?;
        Ok(all
            .iter()
            .filter_map(|snapshot| Some((snapshot.key.to_string().parse().ok()?, snapshot.mounted)))
            .collect())
    }

    async fn list_own_files(&self) -> Result<Vec<(TaskId, PathBuf)>, ImageError> {
        let all = self.images.snapshots().await.map_err(ImageError::Prepare)?;
        Ok(all
            .iter()
            .filter_map(|snapshot| {
                Some((snapshot.key.to_string().parse().ok()?, snapshot.find_own_files().to_owned()))
            })
            .collect())
    }

    fn digest(&self, name: &ImageName) -> Option<Digest> {
        Some(self.images.get(name)?.manifest.digest)
    }

    async fn list_images(&self) -> Result<Vec<StoredImage>, ImageError> {
        self.images.stored_images().await.map_err(ImageError::Manage)
    }

    async fn prune(&self, all: bool, unused_for: Duration) -> Result<PruneResult, ImageError> {
        self.images.prune(all, unused_for).await.map_err(ImageError::Manage)
    }
}

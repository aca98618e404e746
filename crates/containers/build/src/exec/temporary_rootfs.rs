//! Temporary root file systems, in which the instructions of a build are executed.

use std::path::PathBuf;

use wharf_image::{Digest, Images, ImagesError, SnapshotKey};

use super::NAME_PREFIX;

/// Mounted root file system that is removed when this value is dropped.
pub(super) struct TemporaryRootFs {
    images: Images,
    /// Name of the *snapshot*, which is the image store's term for a writable file system on top of layers.
    pub key: SnapshotKey,
    pub rootfs: PathBuf,
    remove_on_drop: bool,
}

impl TemporaryRootFs {
    /// Mounts a new root file system on top of existing layers. `chain_ids` identify the layers, lowest
    /// first.
    pub(super) async fn mount(images: &Images, chain_ids: Vec<Digest>) -> Result<Self, ImagesError> {
        let key: SnapshotKey = format!("{NAME_PREFIX}{:016x}", fastrand::u64(..))
            .parse()
            .expect("letters, digits and a hyphen name a snapshot");
        // The guard is created before the snapshot, so that it also removes the snapshot if this future is
        // dropped during the `await` below.
        let mut mounted = TemporaryRootFs {
            images: images.clone(),
            key: key.clone(),
            rootfs: PathBuf::new(),
            remove_on_drop: true,
        };
        mounted.rootfs = images.prepare_layers(&key, chain_ids).await?.rootfs;
        Ok(mounted)
    }

    /// Gives up this guard without removing the root file system, because that has become a layer or was
    /// already removed.
    pub(super) fn keep(mut self) {
        self.remove_on_drop = false;
    }

    /// Removes the root file system immediately.
    pub(super) async fn remove(mut self) -> Result<(), ImagesError> {
        self.remove_on_drop = false;
        self.images.remove_snapshot(&self.key).await.map(drop)
    }
}

impl Drop for TemporaryRootFs {
    fn drop(&mut self) {
        if !self.remove_on_drop {
            return;
        }
        let images = self.images.clone();
        let key = self.key.clone();
        // Without a runtime, the process is exiting. The next process removes all snapshots with
        // `NAME_PREFIX`.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                if let Err(error) = images.remove_snapshot(&key).await {
                    tracing::warn!(%key, %error, "cannot remove the root file system of a build");
                }
            });
        }
    }
}

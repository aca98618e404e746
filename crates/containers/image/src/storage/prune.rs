//! Frees disk space by removing unused images, least recently used first.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustix::fs::statvfs;

use crate::filesystem::fs_error::Context;
use crate::formats::digest::Digest;
use crate::images::{GarbageStats, Images, ImagesError, SharedStores};
use crate::storage::store::ImageRecord;

/// Result of removing unused images.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PruneResult {
    /// Names of the removed images.
    pub images: Vec<String>,
    /// Size of the deleted content.
    pub collected: GarbageStats,
}

/// Usage of the disk that images are stored on, in percent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskThresholds {
    /// Above this usage, images are removed.
    pub high: u8,
    /// Images are removed until the usage is below this value.
    pub low: u8,
}

/// Minimum time since an image was stored or used before it is removed to free space. A task may be about to
/// use an image that was stored more recently.
const MIN_UNUSED_TIME: Duration = Duration::from_secs(60);

/// Local image, and when and how it is used.
#[derive(Debug, Clone)]
pub struct StoredImage {
    /// Record of the image.
    pub image: Arc<ImageRecord>,
    /// Time when the image was stored or last used.
    pub used_at: SystemTime,
    /// Set if a root filesystem of this image exists.
    pub in_use: bool,
}

impl Images {
    /// Lists all images with their usage.
    pub async fn stored_images(&self) -> Result<Vec<StoredImage>, ImagesError> {
        self.with_stores(|inner| {
            let used_layers = inner.layers_in_use()?;
            let to_stored_image = |image: Arc<ImageRecord>| {
                let used_at = inner.records.used_at(&image.name).unwrap_or(SystemTime::UNIX_EPOCH);
                let in_use = used_layers.contains(&image.chain_ids);
                StoredImage { image, used_at, in_use }
            };
            Ok(inner.records.list().into_iter().map(to_stored_image).collect())
        })
        .await
    }

    /// Removes images that no root filesystem uses and that were not used for `unused_for`, and deletes their
    /// content. Without `all`, only images without a tag are removed.
    pub async fn prune(&self, all: bool, unused_for: Duration) -> Result<PruneResult, ImagesError> {
        self.with_stores(move |inner| {
            let mut pruned = PruneResult::default();
            for record in inner.list_unused(unused_for)? {
                let is_selected = all || record.name.tag().is_none();
                // The removal is refused if a running operation holds the record, and so is about to use the
                // image.
                if is_selected && inner.records.remove_if_unreferenced(&record)? {
                    pruned.images.push(record.name.familiar());
                }
            }
            pruned.collected = inner.collect_garbage(&[])?;
            Ok(pruned)
        })
        .await
    }

    /// Frees disk space if the usage is above the high threshold: removes unused images until the usage is
    /// below the low threshold or no unused image is left. Returns none if the usage is not above the high
    /// threshold.
    pub async fn free_disk_space(
        &self,
        thresholds: DiskThresholds,
    ) -> Result<Option<PruneResult>, ImagesError> {
        self.with_stores(move |inner| {
            if inner.disk_usage()? <= f64::from(thresholds.high) {
                return Ok(None);
            }
            // Content that belongs to no image goes first. That may free enough space.
            let mut pruned = PruneResult { collected: inner.collect_garbage(&[])?, ..PruneResult::default() };
            for record in inner.list_unused(MIN_UNUSED_TIME)? {
                if inner.disk_usage()? < f64::from(thresholds.low) {
                    break;
                }
                // This returns false if a running operation has a reference to the record, and so is about to
                // use the image.
                if inner.records.remove_if_unreferenced(&record)? {
                    pruned.images.push(record.name.familiar());
                    pruned.collected += inner.collect_garbage(&[])?;
                }
            }
            Ok(Some(pruned))
        })
        .await
    }
}

impl SharedStores {
    /// Lists the images that have no root filesystem and were not used for `unused_for`, least recently used
    /// first.
    fn list_unused(&self, unused_for: Duration) -> Result<Vec<Arc<ImageRecord>>, ImagesError> {
        let used_layers = self.layers_in_use()?;
        let now = SystemTime::now();
        let mut unused = Vec::new();
        for record in self.records.list() {
            if !used_layers.contains(&record.chain_ids)
                && let Some(used_at) = self.records.used_at(&record.name)
                && now.duration_since(used_at).is_ok_and(|age| age >= unused_for)
            {
                unused.push((used_at, record));
            }
        }
        unused.sort_by(|(time_a, a), (time_b, b)| time_a.cmp(time_b).then_with(|| a.name.cmp(&b.name)));
        Ok(unused.into_iter().map(|(_, record)| record).collect())
    }

    /// Returns the list of layers (their chain IDs) of each container's root filesystem. A root filesystem
    /// does not record its image, so an image counts as in use if its own list of layers is among these.
    fn layers_in_use(&self) -> Result<HashSet<Vec<Digest>>, ImagesError> {
        Ok(match &self.snapshots {
            Some(snapshots) => snapshots.list()?.into_iter().map(|s| s.layers).collect(),
            None => HashSet::new(),
        })
    }

    /// Returns the disk usage in percent of the space that unprivileged users can fill.
    fn disk_usage(&self) -> Result<f64, ImagesError> {
        let directory: &Path = self.content.root();
        let disk = statvfs(directory)
            .context("inspect", directory)
            .map_err(crate::storage::content::ContentError::from)?;
        let used = disk.f_blocks.saturating_sub(disk.f_bfree);
        let usable = used + disk.f_bavail;
        Ok(if usable == 0 { 0.0 } else { used as f64 * 100.0 / usable as f64 })
    }
}

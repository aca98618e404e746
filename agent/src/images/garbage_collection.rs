//! Deletes unused images and the caches of builds when the disk fills up.

use std::time::Duration;

use wharf_build::exec::Builder;
use wharf_image::DiskThresholds;

/// Interval at which the disk's usage is checked.
const INTERVAL: Duration = Duration::from_secs(30);
/// Time for which the files of a build context are kept, because their build may still run.
pub(super) const CONTEXT_RETENTION: Duration = Duration::from_secs(3600);

/// Frees space whenever the disk's usage exceeds the upper threshold. Never returns.
pub(crate) async fn collect_garbage(builder: Builder, thresholds: DiskThresholds) {
    loop {
        let result = builder.images().free_disk_space(thresholds).await;
        // `None` means that the usage was not above the upper threshold. In every other case, also after an
        // error, the caches of builds are deleted, too.
        let is_below_threshold = matches!(result, Ok(None));
        if !is_below_threshold {
            match builder.delete_caches(CONTEXT_RETENTION).await {
                Ok(0) => {}
                Ok(bytes) => tracing::info!(bytes, "deleted the caches of builds to free disk space"),
                Err(error) => {
                    tracing::warn!(%error, "cannot free disk space by deleting the caches of builds");
                }
            }
        }
        match result {
            Ok(None) => {}
            Ok(Some(pruned)) if pruned.images.is_empty() && pruned.collected.bytes == 0 => {
                tracing::warn!(
                    high = thresholds.high,
                    "the disk's usage is above the limit, but all images are in use"
                );
            }
            Ok(Some(pruned)) => {
                let collected = pruned.collected;
                tracing::info!(
                    images = ?pruned.images,
                    layers = collected.layers,
                    bytes = collected.bytes,
                    "deleted unused images to free disk space"
                );
            }
            Err(error) => tracing::warn!(%error, "cannot free disk space by deleting images"),
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

//! Sizes of the files that containers have written, which only their nodes know.

use std::{collections::BTreeMap, sync::Arc};

use super::container::Container;
use crate::{engine::Engine, error::ApiError, images, system};

/// Sizes in bytes.
#[derive(Debug, Default)]
pub(super) struct Sizes {
    /// Files that each container has written to its root file system, by the id of the task.
    containers: BTreeMap<String, u64>,
    /// Images by their ids.
    images: BTreeMap<String, u64>,
}

/// Reads the sizes from the nodes.
pub(super) async fn read_sizes(engine: &Arc<Engine>) -> Result<Sizes, ApiError> {
    let (usage, images) = tokio::try_join!(system::measure_disk_usage(engine), images::list(engine))?;
    let images = images.into_iter().map(|image| (image.id, image.size)).collect();
    Ok(Sizes { containers: usage.tasks, images })
}

impl Sizes {
    /// Returns the bytes of the files that a container has written.
    pub(super) fn bytes_of(&self, container: &Container) -> u64 {
        self.containers.get(&container.task.id).copied().unwrap_or(0)
    }

    /// Returns the bytes of the files that a container has written, plus the size of its image.
    pub(super) fn total_bytes_of(&self, container: &Container) -> u64 {
        let image = self.images.get(&container.summary().image_id).copied().unwrap_or(0);
        self.bytes_of(container).saturating_add(image)
    }
}

//! Images of standalone containers. A container keeps its image, also if the image's name refers to another
//! image later.

use std::sync::Arc;

use anyhow::Result;
use wharf_image::ImageRecord;
use wharf_model::{ContainerSpec, PullPolicy, ids::TaskId};

use crate::store::StoreError;
use crate::worker::Worker;

impl Worker {
    /// Stores the image that a container is created from.
    pub(in crate::worker) fn store_image(
        &self,
        task: TaskId,
        image: &Arc<ImageRecord>,
    ) -> Result<(), StoreError> {
        self.components.store.set_image(task, image)?;
        self.cache_image(task, image);
        Ok(())
    }

    fn cache_image(&self, task: TaskId, image: &Arc<ImageRecord>) {
        if let Some(entry) = self.tasks.lock().get_mut(&task) {
            entry.image = Some(image.clone());
        }
    }

    /// Returns the image that a container was created from: from memory, or else from the agent's database.
    pub(crate) async fn load_container_image(
        &self,
        task: TaskId,
        spec: &ContainerSpec,
    ) -> Result<Arc<ImageRecord>> {
        let known = self.tasks.lock().get(&task).and_then(|entry| entry.image.clone());
        if let Some(image) = known {
            return Ok(image);
        }
        let store = self.components.store.clone();
        let stored = tokio::task::spawn_blocking(move || store.image(task)).await;
        let stored = stored??;
        let image = match stored {
            Some(image) => Arc::new(image),
            // The agent's database was lost, so the image that has this name now is the best guess.
            None => {
                // The progress of this pull is not reported.
                let progress = Arc::default();
                let pull = self.components.images.pull(&spec.image, PullPolicy::Missing, &progress);
                pull.await?
            }
        };
        self.cache_image(task, &image);
        Ok(image)
    }
}

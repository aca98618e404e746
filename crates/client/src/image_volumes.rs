//! Notes in a plan about the paths that only a service's image declares (`VOLUME`). Controllers learn of such
//! a path only when a task has written to it, so the client asks the registry through a node.

use crate::Client;
use futures::future::join_all;
use std::{path::Path, time::Duration};
use tokio::time::timeout;
use wharf_proto::v1::{
    ContainerSpec, NodeImagesRequest, PlanStackResponse, PlannedNote, ResolveImage, StackSpec,
    node_images_reply::Reply, node_images_request::What,
};

/// Longest wait for the registries. A plan does not fail for lack of these notes.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Client {
    /// Adds a note for each single replica with a new image whose data may bind it to a node, although the
    /// Compose file names no volume there. An image that cannot be read gets no note.
    pub async fn add_image_volume_notes(&self, plan: &mut PlanStackResponse, spec: &StackSpec) {
        let mut notes = Vec::new();
        for service in &plan.new_images {
            if let Some(container) = find_container(spec, service) {
                notes.push(self.create_volume_note(service, container));
            }
        }
        let notes = join_all(notes).await;
        plan.notes.extend(notes.into_iter().flatten());
    }

    async fn create_volume_note(&self, service: &str, container: &ContainerSpec) -> Option<PlannedNote> {
        let mut paths = timeout(TIMEOUT, self.read_declared_volumes(&container.image)).await.ok()??;
        paths.retain(|path| container.mounts.iter().all(|mount| Path::new(&mount.target) != Path::new(path)));
        if paths.is_empty() {
            return None;
        }
        let paths = paths.join(", ");
        let text = format!(
            "its image declares a volume at {paths}; once the task has written there, it stays on its node, and waits if \
             that is lost; if the data is disposable, add tmpfs: [{paths}]"
        );
        Some(PlannedNote { service: service.to_owned(), text, ..PlannedNote::default() })
    }

    /// Returns `None` after any failure, such as that of an older controller or agent.
    async fn read_declared_volumes(&self, image: &str) -> Option<Vec<String>> {
        let what = Some(What::Volumes(ResolveImage { name: image.to_owned() }));
        let request = &NodeImagesRequest { nodes: Vec::new(), what };
        let replies = self.call(|mut api| async move { api.node_images(request.clone()).await }).await;
        let reply = replies.ok()?.message().await.ok()??;
        let Some(Reply::Volumes(declared)) = reply.reply else { return None };
        Some(declared.paths)
    }
}

/// Returns the container of the service with this full name.
fn find_container<'a>(spec: &'a StackSpec, service: &str) -> Option<&'a ContainerSpec> {
    spec.services.get(service.split_once('/')?.1)?.template.as_ref()?.container.as_ref()
}

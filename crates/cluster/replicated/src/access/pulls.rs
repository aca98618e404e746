//! Authorizes pulls that bypass the registry.
//!
//! A node can get an image from other nodes, and can ask the cluster for the digest of a tag while the
//! registry does not answer. Both are limited to the images of the node's own tasks.

use super::{ImageWrite, Rights, check_image_write};
use crate::state::State;
use wharf_model::{DesiredState, ImageParts, Service, ids::NodeId};

/// Returns whether a node may get an image from other nodes. `target` is the digest that the name refers to.
#[must_use]
pub fn may_get_image(state: &State, node: NodeId, image: &str, target: &str) -> bool {
    ImageParts::split(image).digest.is_none_or(|pinned| pinned == target) && has_task_with(state, node, image)
}

/// Returns the digest for the tag `image`, taken from the newest service whose image is
/// `REPOSITORY:TAG@DIGEST`. Returns `None` if the node has no task with this image.
///
/// Anybody can write any digest after a tag. So a service is ignored unless its author could have pushed the
/// tag.
#[must_use]
pub fn find_pinned_digest<'a>(state: &'a State, node: NodeId, image: &str) -> Option<&'a str> {
    if !has_task_with(state, node, image) {
        return None;
    }
    let ImageParts { repository, tag, .. } = ImageParts::split(image);
    let prefix = format!("{repository}:{tag}@");
    // Each pin is the creation time of a template and its digest, so the maximum is the newest one.
    let pins = state.services().filter(|service| !is_of_node_user(service)).filter_map(|service| {
        let template = service.templates.get(&service.template_version)?;
        let digest = template.spec.container.image.strip_prefix(prefix.as_str())?;
        let rights = Rights::of_author(&template.author);
        let may_move_tag = check_image_write(state, &rights, ImageWrite::Push(image)).is_ok();
        may_move_tag.then_some((template.created, digest))
    });
    pins.max().map(|(_, digest)| digest)
}

/// Returns whether a task with this image has to be prepared or run on a node. Tasks of the node's own users
/// do not count.
fn has_task_with(state: &State, node: NodeId, image: &str) -> bool {
    // The load of a node lists its tasks that have not ended.
    let live = state.find_load(node).into_iter().flat_map(|load| &load.tasks);
    live.filter_map(|id| state.task(*id)).any(|task| {
        // The desired state is `Ready` or `Running`, so the task was not asked to stop.
        task.desired <= DesiredState::Running
            && state
                .template_of(task)
                .is_some_and(|template| template.container.list_images().any(|name| name == image))
            && state.service(task.service).is_some_and(|service| !is_of_node_user(service))
    })
}

/// Returns whether a service is a container that was created at the Docker socket of its node. The users of
/// that socket have no rights in the cluster.
fn is_of_node_user(service: &Service) -> bool {
    service.spec.run.is_some_and(|run| run.created_by_node_user)
}

//! `docker rmi` and `docker image prune`.
//!
//! Removing by name deletes only that name, and the image only with its last name. Removing by id deletes the
//! image with all its names. `check_removal` has Docker's rules that protect images in use.

use std::sync::Arc;

use http::StatusCode;
use serde_json::{Value, json};
use wharf_proto::v1::{
    ImageDetails, RemoveImages, RemovedImages, image_action::What, image_reply::Reply as ImageReply,
};

use super::{
    ask_node, describe::short_id, find_containers_using, find_with_names, has_tag, list, list_image_users,
};
use crate::{
    call::Call,
    containers::{self, Container},
    engine::Engine,
    error::ApiError,
    filters::Filters,
    ids,
    reply::{self, Reply},
    times,
};

/// Handles `DELETE /images/{name}`.
pub(super) async fn remove(engine: &Arc<Engine>, name: &str, force: bool) -> Reply {
    let image = find_with_names(engine, name).await?;
    // Removing by digest changes nothing if the image also has a tag: the image stays, and so does its
    // digest.
    if name.contains('@') && !image.names.is_empty() {
        return reply::json(StatusCode::OK, &json!([{ "Untagged": name }]));
    }
    let containers = containers::list(engine).await?;
    let candidates = list_image_users(&containers);
    let users: Vec<&Container> = find_containers_using(&image, &candidates).collect();
    check_removal(&image, name, &users, force)?;
    let target = if is_name(&image, name) { name.to_owned() } else { image.id.clone() };
    let removed = remove_all(engine, vec![target]).await?;
    reply::json(StatusCode::OK, &describe(&removed))
}

/// Returns whether `text` is one of the image's names, rather than its id. The image has its names in the
/// short form, so `docker.io/library/nginx` is compared as `nginx:latest`.
fn is_name(image: &ImageDetails, text: &str) -> bool {
    let full = if has_tag(text) { text.to_owned() } else { format!("{text}:latest") };
    let short = full.strip_prefix("docker.io/").unwrap_or(&full);
    let short = short.strip_prefix("library/").unwrap_or(short);
    image.names.iter().any(|name| name == short || *name == full)
}

/// Checks whether a request may remove an image or one of its names. As in Docker:
///
/// * A name can be removed, unless it is the last one of an image that a container uses. `force` also allows
///   that.
/// * By its id, an image can be removed if it has at most one name, and no container uses it. `force` ignores
///   further names and stopped containers, but not running ones.
fn check_removal(
    image: &ImageDetails,
    text: &str,
    users: &[&Container],
    force: bool,
) -> Result<(), ApiError> {
    let id = short_id(&image.id);
    let running = users.iter().find(|container| container.is_running());
    if is_name(image, text) {
        // The image stays as long as it has another name, so its containers are not affected.
        if force || image.names.len() != 1 {
            return Ok(());
        }
        let Some(user) = running.or(users.first()) else { return Ok(()) };
        return Err(ApiError::conflict(format!(
            "conflict: unable to remove repository reference \"{text}\" (must force) - container {} is using its \
             referenced image {id}",
            ids::short(&user.id())
        )));
    }
    if image.names.len() > 1 && !force {
        return Err(ApiError::conflict(format!(
            "conflict: unable to delete {id} (must be forced) - image is referenced in multiple repositories"
        )));
    }
    if let Some(user) = running {
        return Err(ApiError::conflict(format!(
            "conflict: unable to delete {id} (cannot be forced) - image is being used by running container {}",
            ids::short(&user.id())
        )));
    }
    match users.first() {
        Some(user) if !force => Err(ApiError::conflict(format!(
            "conflict: unable to delete {id} (must be forced) - image is being used by stopped container {}",
            ids::short(&user.id())
        ))),
        _ => Ok(()),
    }
}

/// Asks the node to remove these names or ids, and publishes the events.
async fn remove_all(engine: &Engine, images: Vec<String>) -> Result<RemovedImages, ApiError> {
    let ImageReply::Removed(removed) = ask_node(engine, What::Remove(RemoveImages { images })).await? else {
        return Err(ApiError::internal("the node did not report which images it has removed"));
    };
    for name in &removed.untagged {
        engine.events.publish_image("untag", name, name);
    }
    for id in &removed.deleted {
        engine.events.publish_image("delete", id, id);
    }
    Ok(removed)
}

fn describe(removed: &RemovedImages) -> Vec<Value> {
    let untagged = removed.untagged.iter().map(|name| json!({ "Untagged": name }));
    untagged.chain(removed.deleted.iter().map(|id| json!({ "Deleted": id }))).collect()
}

/// Removes images that no container uses. By default, these are only images without a name.
pub(super) async fn prune(engine: &Arc<Engine>, call: &Call) -> Reply {
    let filters = Filters::of(call)?;
    filters.check(&["dangling", "label", "label!", "until"])?;
    let only_unnamed = filters.flag("dangling")?.unwrap_or(true);
    let until =
        filters.values("until").next().map(|text| times::parse_time(text, times::now())).transpose()?;
    let until = until.map(|until| i64::try_from(until / 1_000_000_000).unwrap_or(i64::MAX));
    let images = list(engine).await?;
    let containers = containers::list(engine).await?;
    let users = list_image_users(&containers);
    let unused = images.into_iter().filter(|image| {
        (!only_unnamed || image.names.is_empty())
            && until.is_none_or(|until| image.created < until)
            && filters.matches_labels(&image.labels)
            && find_containers_using(image, &users).next().is_none()
    });
    let unused: Vec<String> = unused.map(|image| image.id).collect();
    let removed =
        if unused.is_empty() { RemovedImages::default() } else { remove_all(engine, unused).await? };
    reply::json(
        StatusCode::OK,
        &json!({ "ImagesDeleted": describe(&removed), "SpaceReclaimed": removed.freed }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1;

    fn image(names: &[&str]) -> ImageDetails {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        ImageDetails { id: format!("sha256:{}", "ab".repeat(32)), names, ..ImageDetails::default() }
    }

    fn container(state: &str) -> Container {
        let task = v1::Task { id: "1".to_owned(), state: state.to_owned(), ..v1::Task::default() };
        Container { task, ..Container::default() }
    }

    #[test]
    fn images_in_use_are_protected_as_in_docker() {
        let running = container("running");
        let stopped = container("complete");
        let result = |names: &[&str], text: &str, users: &[&Container], force: bool| {
            check_removal(&image(names), text, users, force).map_err(|error| error.message)
        };
        let id = "ab".repeat(6);
        assert!(
            result(&["app:1"], "app:1", &[], false).is_ok() && result(&["app:1"], &id, &[], false).is_ok()
        );
        assert!(result(&["app:1", "app:2"], "app:1", &[&running], false).is_ok());
        assert!(result(&["app:1"], "app:1", &[&stopped], false).unwrap_err().contains("must force"));
        assert!(result(&["app:1"], "app:1", &[&running], true).is_ok());
        assert!(result(&["app:1", "app:2"], &id, &[], false).unwrap_err().contains("multiple repositories"));
        assert!(result(&["app:1"], &id, &[&running], true).unwrap_err().contains("cannot be forced"));
        assert!(result(&["app:1"], &id, &[&stopped], false).unwrap_err().contains("stopped container"));
        assert!(result(&["app:1"], &id, &[&stopped], true).is_ok());
    }

    #[test]
    fn names_are_recognized_in_all_forms() {
        for name in ["nginx", "nginx:latest", "library/nginx", "docker.io/library/nginx:latest"] {
            assert!(is_name(&image(&["nginx:latest"]), name), "{name}");
        }
        assert!(
            !is_name(&image(&["nginx:latest"]), "nginx:1") && !is_name(&image(&["nginx:latest"]), "abab")
        );
    }
}

//! Resolves the image name in a Swarm service spec to a name that nodes can pull.
//!
//! A name without a registry, such as `web:1`, is ambiguous. It can be an image that a user has built or
//! loaded through the cluster's Docker endpoint, which stores it in the cluster's registry, or an unrelated
//! image on Docker Hub. The stored image has precedence, and a service never changes silently from it to the
//! image on Docker Hub.

use http::StatusCode;
use wharf_model::{DOCKER_HUB, explicit_registry, image_registry};
use wharf_proto::display::strip_digest;
use wharf_proto::v1::{ImageDetails, PullImage, image_action::What, image_reply::Reply as ImageReply};

use crate::{
    call::Call,
    engine::Engine,
    error::{ApiError, reject_if},
    images::{self, Credentials, full_name},
};

/// Image that nodes can pull.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FoundImage {
    /// Name for the spec of the service.
    pub(super) name: String,
    /// Problem that does not prevent the creation of the service.
    pub(super) warning: Option<String>,
}

/// Finds the image of a service. The first of these that applies is used:
///
/// 1. If the request has credentials, the image is pulled into the cluster's registry, so that nodes need no
///    credentials. A failed pull is only a warning.
/// 2. An image that the cluster's registry has under this name, because it may exist only there.
/// 3. The name itself, with Docker Hub as the default registry.
pub(super) async fn find(engine: &Engine, call: &Call, name: &str) -> Result<FoundImage, ApiError> {
    reject_if(!is_valid(name), format_args!("ContainerSpec: {name:?} is not a valid repository/tag"))?;
    let mut warning = None;
    if let Some(login) = Credentials::of(call).into_login() {
        let request = PullImage { name: name.to_owned(), login: Some(login), ..PullImage::default() };
        match pull(engine, request).await {
            Ok(image) => return Ok(FoundImage { name: image.reference, warning }),
            Err(error) => {
                warning = Some(format!("image {name} could not be pulled with these credentials: {error}"));
            }
        }
    }
    match images::find_if_stored(engine, name).await {
        Ok(Some(image)) => Ok(FoundImage { name: image.reference, warning }),
        Ok(None) => Ok(FoundImage { name: full_name(name), warning }),
        Err(error) if error.status == StatusCode::BAD_REQUEST => Err(error),
        // It is unknown whether the cluster has the image. A name with a registry is not ambiguous, so it can
        // be used anyway. Any other name could lead to a stranger's image on Docker Hub, and fails.
        Err(_) if explicit_registry(name).is_some() => Ok(FoundImage { name: full_name(name), warning }),
        Err(error) => {
            let message = format!(
                "cannot check whether the cluster has an image {name}: {error}; try again, or write {} for the one of Docker Hub",
                full_name(name)
            );
            Err(ApiError::new(error.status, message))
        }
    }
}

/// Rejects an update in which an unchanged image name would now resolve to Docker Hub instead of the
/// cluster's registry, for example because that registry has lost the image.
///
/// `current` and `found` are the resolved images before and after the update. `previous_name` and `name` are
/// the names as the client wrote them.
pub(super) async fn reject_switch_to_docker_hub(
    engine: &Engine,
    current: &str,
    found: &FoundImage,
    previous_name: &str,
    name: &str,
) -> Result<(), ApiError> {
    let name = strip_digest(name);
    let switches_to_docker_hub =
        image_registry(current) != DOCKER_HUB && image_registry(&found.name) == DOCKER_HUB;
    let is_same_name = full_name(strip_digest(previous_name)) == full_name(name);
    if !(switches_to_docker_hub && is_same_name) {
        return Ok(());
    }
    // A user agrees to the switch with `docker pull`, after which the cluster has an image of this name
    // again.
    if images::find_if_stored(engine, name).await?.is_some() {
        return Ok(());
    }
    let message = format!(
        "the cluster no longer has the image {name} of this service, and that of Docker Hub may be somebody else's; build \
         or load it again, or to agree, run: docker pull {name}"
    );
    Err(ApiError::new(StatusCode::CONFLICT, message))
}

/// Returns whether an image name has only characters that registries accept.
fn is_valid(name: &str) -> bool {
    // The repository of `docker.io/library/web:1` is `library/web`.
    let name = full_name(name);
    let repository = name.split_once('/').map_or("", |(_, repository)| repository);
    let repository = repository.split([':', '@']).next().unwrap_or_default();
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "._-".contains(c);
    let is_part_valid = |part: &str| !part.is_empty() && part.chars().all(is_allowed);
    repository.split('/').all(is_part_valid) && !name.contains(char::is_whitespace)
}

async fn pull(engine: &Engine, request: PullImage) -> Result<ImageDetails, ApiError> {
    let mut session = images::start_action(engine, What::Pull(request)).await?;
    let mut details = None;
    while let Some(reply) = images::next_reply(&mut session).await? {
        if let ImageReply::Details(image) = reply {
            details = Some(image);
        }
    }
    details.ok_or_else(|| ApiError::internal("the node did not describe the image"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_registries_reject_are_invalid() {
        for name in ["nginx", "nginx:1.27-Alpine", "r.io:5000/a/b_c@sha256:ab", "localhost/x"] {
            assert!(is_valid(name), "{name}");
        }
        for name in ["Bad Image", "Nginx", "r.io/A", "nginx:1 2", ""] {
            assert!(!is_valid(name), "{name}");
        }
    }
}

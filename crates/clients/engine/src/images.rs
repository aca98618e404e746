//! Docker's API for images. The endpoint of a node has the images that are stored on this node. The endpoint
//! of the cluster has the images in one of the cluster's registries, from which all nodes can pull.
//!
//! In both cases a node does the work. An action is a request to that node, such as a pull or a list, and the
//! node answers with a stream of replies. This file has the routes, the functions that start actions, and the
//! conversions of image names.

mod archives;
mod build;
mod credentials;
mod describe;
mod progress;
mod remove;
mod transfer;

use std::sync::Arc;

use http::{Method, StatusCode};
use serde_json::{Value, json};
use wharf_client::objects::list_request;
use wharf_model::{DOCKER_HUB, explicit_registry};
use wharf_proto::v1::{
    FindImage, ImageAction, ImageDetails, Kind, ListImages, PruneBuilds, Registry, TagImage, image_action,
    image_reply::Reply as ImageReply, interaction::What, server_frame::Frame,
};

use crate::{
    buildkit,
    call::Call,
    containers,
    engine::{Engine, Scope},
    error::ApiError,
    filters::Filters,
    reply::{self, Reply},
    route,
    session::Session,
};

pub(crate) use build::parse as parse_build;
pub(crate) use credentials::{Credentials, TOKEN_USER};
pub(crate) use describe::summarize;

/// Repository prefix of Docker's official images.
const OFFICIAL: &str = "library";

/// Handles all paths below `/images`, `/build` and `/distribution`.
pub(crate) async fn route(engine: &Arc<Engine>, call: Call) -> Reply {
    let method = call.method.clone();
    let path = call.path.clone();
    let (area, rest) = path.split_once('/').unwrap_or((&path, ""));
    match (method, area, rest) {
        (Method::POST, "build", "") if call.param("version") == Some("2") => {
            // `docker` 20.10 selects BuildKit with this version, but uses the path of the classic builder.
            buildkit::build_by_post(engine, call).await
        }
        (Method::POST, "build", "") => build::build(engine, call).await,
        (Method::POST, "build", "cancel") => buildkit::cancel_by_post(engine, &call).await,
        (Method::POST, "build", "prune") => prune_builds(engine, &call).await,
        (Method::GET, "distribution", rest) => {
            let name = rest.strip_suffix("/json").ok_or_else(route::not_found)?;
            inspect_remote(engine, &call, name).await
        }
        (method, "images", rest) => route_image(engine, call, &method, rest).await,
        _ => Err(route::not_found()),
    }
}

/// Handles a path below `/images`. Names of images contain slashes.
async fn route_image(engine: &Arc<Engine>, call: Call, method: &Method, path: &str) -> Reply {
    match (method, path) {
        (&Method::GET, "json") => describe::list_images(engine, &call).await,
        (&Method::POST, "create") => transfer::create(engine, call).await,
        (&Method::POST, "load") => archives::load(engine, call).await,
        (&Method::GET, "get") => {
            let names: Vec<String> = call.params("names").map(str::to_owned).collect();
            archives::save(engine, &names).await
        }
        (&Method::POST, "prune") => remove::prune(engine, &call).await,
        (&Method::GET, "search") => {
            Err(ApiError::unsupported("Wharf does not search Docker Hub: use https://hub.docker.com/search"))
        }
        (&Method::DELETE, name) if !name.is_empty() => remove::remove(engine, name, call.flag("force")).await,
        _ => {
            let (name, action) = path.rsplit_once('/').ok_or_else(route::not_found)?;
            match (method, action) {
                (&Method::GET, "json") => describe::inspect(engine, name, call.version).await,
                (&Method::GET, "history") => describe::history(engine, name).await,
                (&Method::GET, "get") => archives::save(engine, &[name.to_owned()]).await,
                (&Method::POST, "push") => transfer::push(engine, &call, name).await,
                (&Method::POST, "tag") => tag(engine, &call, name).await,
                _ => Err(route::not_found()),
            }
        }
    }
}

/// Returns the host of the registry that stores the images of the cluster's endpoint. Returns `None` for the
/// endpoint of a node, which stores its images itself.
///
/// # Errors
/// If the cluster has no registry for them.
pub(crate) async fn find_image_registry(engine: &Engine) -> Result<Option<String>, ApiError> {
    if engine.scope != Scope::Cluster {
        return Ok(None);
    }
    select_image_registry(engine).await?.map(Some).ok_or_else(|| {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "the cluster has no registry for images of this endpoint; to set one, run: wharf registry set HOST:PORT --cache",
        )
    })
}

/// Returns the host of the registry for the images of the cluster's endpoint, if the cluster has one.
async fn select_image_registry(engine: &Engine) -> Result<Option<String>, ApiError> {
    let registries: Vec<Registry> = engine.get(list_request(Kind::Registry)).await?;
    // A registry that was set with `--cache` has priority over the default registry.
    let found = registries.iter().find(|registry| registry.cache);
    let found = found.or_else(|| registries.iter().find(|registry| registry.default));
    Ok(found.map(|registry| registry.host.clone()))
}

/// Starts an action on images. A node's endpoint runs it on this node, and the cluster's endpoint on any
/// node.
pub(crate) async fn start_action(engine: &Engine, what: image_action::What) -> Result<Session, ApiError> {
    // These actions need no stored images, so they also work if the cluster has no registry for its images.
    let registry = match what {
        image_action::What::Check(_) | image_action::What::Find(_) | image_action::What::PruneBuilds(_) => {
            None
        }
        _ => find_image_registry(engine).await?,
    };
    let action = ImageAction { what: Some(what), store: registry.unwrap_or_default() };
    engine.interact(engine.node(), What::Image(action)).await
}

/// Returns the next reply to an action, or `None` at its end.
pub(crate) async fn next_reply(session: &mut Session) -> Result<Option<ImageReply>, ApiError> {
    loop {
        match session.next_frame().await? {
            Frame::Image(reply) => {
                if let Some(reply) = reply.reply {
                    return Ok(Some(reply));
                }
            }
            Frame::Ended(_) => return Ok(None),
            _ => {}
        }
    }
}

/// Starts an action, and returns its only reply.
async fn ask_node(engine: &Engine, what: image_action::What) -> Result<ImageReply, ApiError> {
    let mut session = start_action(engine, what).await?;
    let reply = next_reply(&mut session).await?;
    reply.ok_or_else(|| ApiError::internal("the node ended an action on images without a reply"))
}

/// Returns the image with this name or id (a prefix is enough).
///
/// # Errors
/// 404 with the message that clients expect if there is none.
pub(crate) async fn find(engine: &Engine, name: &str) -> Result<ImageDetails, ApiError> {
    match ask_node(engine, image_action::What::Inspect(name.to_owned())).await? {
        ImageReply::Details(details) => Ok(details),
        _ => Err(ApiError::internal("the node did not describe the image")),
    }
}

/// Returns an image as [`find`], or `None` if it is certain that the endpoint has no such image.
pub(crate) async fn find_if_stored(engine: &Engine, name: &str) -> Result<Option<ImageDetails>, ApiError> {
    if engine.scope == Scope::Cluster && select_image_registry(engine).await?.is_none() {
        return Ok(None);
    }
    match find(engine, name).await {
        Err(error) if error.status == StatusCode::NOT_FOUND => Ok(None),
        found => found.map(Some),
    }
}

/// Returns the image that the cluster's endpoint stores under a name that also refers to Docker Hub, such as
/// a locally built `web:1`. Returns `None` in these cases:
///
/// * This is the endpoint of a node.
/// * The name has a registry or a digest, so it is not ambiguous.
/// * No such image is stored, or the stored image was pulled from Docker Hub.
async fn find_image_shadowing_docker_hub(
    engine: &Engine,
    name: &str,
) -> Result<Option<ImageDetails>, ApiError> {
    if engine.scope != Scope::Cluster || explicit_registry(name).is_some() || name.contains('@') {
        return Ok(None);
    }
    let Some(image) = find_if_stored(engine, name).await? else { return Ok(None) };
    // A pull also stores the name `REPOSITORY@DIGEST`, which shows where the image came from. Only a search
    // by id returns all such names.
    let digests = find(engine, &image.id).await?.digests;
    let short = short_name(&full_name(name));
    let (repository, _) = split_tag(&short);
    let is_from_docker_hub = digests.iter().any(|pulled| split_tag(pulled).0 == repository);
    Ok(if is_from_docker_hub { None } else { Some(image) })
}

/// Returns an image as [`find`], with all its names.
async fn find_with_names(engine: &Engine, name: &str) -> Result<ImageDetails, ApiError> {
    let found = find(engine, name).await?;
    // In the registry of a cluster, only a search by id finds all names.
    if engine.scope == Scope::Cluster { find(engine, &found.id).await } else { Ok(found) }
}

/// Lists all images, without their configurations.
pub(crate) async fn list(engine: &Engine) -> Result<Vec<ImageDetails>, ApiError> {
    let mut session = start_action(engine, image_action::What::List(ListImages {})).await?;
    let mut images = Vec::new();
    while let Some(reply) = next_reply(&mut session).await? {
        if let ImageReply::Details(details) = reply {
            images.push(details);
        }
    }
    Ok(images)
}

async fn tag(engine: &Arc<Engine>, call: &Call, source: &str) -> Reply {
    let repository = call
        .param("repo")
        .ok_or_else(|| ApiError::invalid("repository name must have at least one component"))?;
    let name = with_tag(repository, call.param("tag").unwrap_or_default());
    let request = TagImage { source: source.to_owned(), name: name.clone() };
    if let ImageReply::Details(details) = ask_node(engine, image_action::What::Tag(request)).await? {
        engine.events.publish_image("tag", &details.id, &name);
    }
    Ok(reply::empty(StatusCode::CREATED))
}

/// Adds the registry to an image name. If a client sends a name without a registry, it always means Docker
/// Hub, whatever the cluster's default registry is.
pub(crate) fn full_name(name: &str) -> String {
    match explicit_registry(name) {
        Some(_) => name.to_owned(),
        None if name.contains('/') => format!("{DOCKER_HUB}/{name}"),
        None => format!("{DOCKER_HUB}/{OFFICIAL}/{name}"),
    }
}

/// Returns a name in the form that clients show: without the registry and the directory of official images.
pub(crate) fn short_name(name: &str) -> String {
    let Some(rest) = name.strip_prefix(DOCKER_HUB).and_then(|rest| rest.strip_prefix('/')) else {
        return name.to_owned();
    };
    let short = rest.strip_prefix(OFFICIAL).and_then(|rest| rest.strip_prefix('/')).unwrap_or(rest);
    // `docker.io/a.b/c` stays as it is, because `a.b` in `a.b/c` would mean a registry.
    if full_name(short) == name { short.to_owned() } else { name.to_owned() }
}

/// Splits an image name into the repository and its digest, or else its tag. The default tag is `latest`.
pub(crate) fn split_tag(name: &str) -> (&str, &str) {
    let (name, digest) = name.split_once('@').map_or((name, None), |(name, digest)| (name, Some(digest)));
    match name.rsplit_once(':') {
        // A colon before a slash belongs to the port of the registry.
        Some((repository, tag)) if !tag.contains('/') => (repository, digest.unwrap_or(tag)),
        _ => (name, digest.unwrap_or("latest")),
    }
}

/// Adds a tag or a digest to an image name.
fn with_tag(name: &str, tag: &str) -> String {
    match tag {
        "" => name.to_owned(),
        digest if digest.contains(':') => format!("{name}@{digest}"),
        tag => format!("{name}:{tag}"),
    }
}

/// Returns whether an image name contains a tag or a digest.
fn has_tag(name: &str) -> bool {
    name.contains('@') || name.rsplit('/').next().is_some_and(|last| last.contains(':'))
}

async fn prune_builds(engine: &Arc<Engine>, call: &Call) -> Reply {
    // The filters are accepted but ignored: the whole cache is deleted, whatever its age. The filters for
    // labels come from `docker system prune`, and Docker ignores them here, too.
    Filters::of(call)?.check(&["until", "unused-for", "label", "label!"])?;
    let reclaimed = delete_build_cache(engine).await.map_err(|error| match error.status {
        StatusCode::FORBIDDEN => {
            let reason = "the build cache stays, because all stacks share it (it is the last step of docker system prune)";
            ApiError::new(error.status, format!("{reason}: {}", error.message))
        }
        _ => error,
    })?;
    reply::json(StatusCode::OK, &json!({ "CachesDeleted": [], "SpaceReclaimed": reclaimed }))
}

/// Deletes the build cache, and returns the freed space in bytes.
pub(crate) async fn delete_build_cache(engine: &Engine) -> Result<u64, ApiError> {
    match ask_node(engine, image_action::What::PruneBuilds(PruneBuilds {})).await? {
        ImageReply::Removed(removed) => Ok(removed.freed),
        _ => Ok(0),
    }
}

/// `GET /distribution/{name}/json`: describes an image in its registry, without pulling it.
async fn inspect_remote(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let stored_image = find_image_shadowing_docker_hub(engine, name).await?;
    let request = FindImage { name: name.to_owned(), login: Credentials::of(call).into_login() };
    let ImageReply::Found(found) = ask_node(engine, image_action::What::Find(request)).await? else {
        return Err(ApiError::internal("the node did not describe the image"));
    };
    // The cluster has its own image with this name, and Docker Hub has a different one. `docker service
    // create` pins the name to the digest in this response, so the service would run the unrelated image from
    // Docker Hub. The request therefore fails, and the client then sends the name without a digest.
    if stored_image.is_some_and(|stored_image| stored_image.manifest != found.digest) {
        return Err(ApiError::not_found(format!(
            "{name} is an image of this cluster, and Docker Hub has another one with this name: for that one, write {}",
            full_name(name)
        )));
    }
    let platforms = found.platforms.iter().map(|platform| {
        let mut parts = platform.split('/');
        let mut described = json!({ "os": parts.next(), "architecture": parts.next() });
        if let Some(variant) = parts.next() {
            described["variant"] = json!(variant);
        }
        described
    });
    let platforms: Vec<Value> = platforms.collect();
    let descriptor = json!({ "mediaType": found.media_type, "digest": found.digest, "size": found.size });
    reply::json(StatusCode::OK, &json!({ "Descriptor": descriptor, "Platforms": platforms }))
}

/// Container with the id of its image. The id is empty unless a client of Docker has created the container.
pub(crate) struct ImageUser<'a> {
    container: &'a containers::Container,
    image_id: String,
}

/// Returns the containers with the ids of their images.
pub(crate) fn list_image_users(all: &[containers::Container]) -> Vec<ImageUser<'_>> {
    all.iter()
        .map(|container| ImageUser { container, image_id: container.summary().image_id.clone() })
        .collect()
}

/// Returns the containers that use an image.
pub(crate) fn find_containers_using<'a>(
    image: &'a ImageDetails,
    users: &'a [ImageUser<'a>],
) -> impl Iterator<Item = &'a containers::Container> {
    // An image has two digests. The spec of a container ends with the digest of the manifest. Standalone
    // containers also store the image's id, which is the digest of the configuration.
    let uses_image = |user: &&ImageUser<'_>| {
        user.container.spec().image.ends_with(&image.manifest) || user.image_id == image.id
    };
    users.iter().filter(uses_image).map(|user| user.container)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_and_digests_are_added_to_names() {
        assert_eq!(with_tag("nginx", "1.27"), "nginx:1.27");
        assert_eq!(with_tag("nginx", "sha256:ab"), "nginx@sha256:ab");
        assert_eq!(with_tag("nginx:1", ""), "nginx:1");
        for (name, expected) in
            [("nginx", false), ("r.io:5000/a", false), ("r.io:5000/a:1", true), ("a@sha256:b", true)]
        {
            assert_eq!(has_tag(name), expected, "{name}");
        }
    }

    #[test]
    fn names_are_split_before_their_tag() {
        assert_eq!(split_tag("r:5000/app"), ("r:5000/app", "latest"));
        assert_eq!(split_tag("r:5000/app:2"), ("r:5000/app", "2"));
        assert_eq!(split_tag("r:5000/app:2@sha256:ab"), ("r:5000/app", "sha256:ab"));
    }

    #[test]
    fn names_without_a_registry_mean_docker_hub() {
        for (short, full) in [
            ("nginx:1.27", "docker.io/library/nginx:1.27"),
            ("ann/app@sha256:ab", "docker.io/ann/app@sha256:ab"),
            ("r.io:5000/app", "r.io:5000/app"),
            ("docker.io/a.b/c", "docker.io/a.b/c"),
        ] {
            assert_eq!((full_name(short).as_str(), short_name(full).as_str()), (full, short));
        }
    }
}

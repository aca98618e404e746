//! `docker pull`, `docker push` and `docker import`.
//!
//! A node does the transfer. `start_action` sends it the request, and `progress::respond` turns its replies
//! into the stream of JSON messages that clients show.

use std::sync::Arc;

use http::StatusCode;
use serde_json::{Value, json};
use wharf_proto::v1::{
    ImageDetails, ImportImage, PullImage, PushImage, RegistryLogin, image_action::What,
    image_reply::Reply as ImageReply,
};

use super::{Credentials, full_name, has_tag, list, progress, split_tag, start_action, with_tag};
use crate::{call::Call, engine::Engine, error::ApiError, reply::Reply};

/// Handles `POST /images/create`, which pulls an image, or creates one from a root file system.
pub(super) async fn create(engine: &Arc<Engine>, call: Call) -> Reply {
    let tag = call.param("tag").unwrap_or_default();
    match (call.param("fromImage"), call.param("fromSrc")) {
        (Some(name), _) => pull(engine, &call, with_tag(name, tag)).await,
        (None, Some("-")) => import(engine, call).await,
        (None, Some(_)) => Err(ApiError::unsupported(
            "Wharf does not download root file systems: send the archive (`docker import -`)",
        )),
        (None, None) => Err(ApiError::invalid("fromImage or fromSrc is missing")),
    }
}

async fn pull(engine: &Arc<Engine>, call: &Call, name: String) -> Reply {
    // As in Docker's API, a name without a tag means all tags. `docker pull` adds `latest` itself.
    let all_tags = !has_tag(&name);
    let request = PullImage {
        name: name.clone(),
        platform: call.param("platform").unwrap_or_default().to_owned(),
        login: Credentials::of(call).into_login(),
        all_tags,
    };
    let session = start_action(engine, What::Pull(request)).await?;
    let mut layers = progress::Layers::default();
    let mut opening_message = Some(first_message(&name));
    let engine = engine.clone();
    progress::respond(session, move |reply| {
        // The opening message tells clients that the image exists, so it is held back until the node's first
        // reply.
        let mut messages: Vec<Value> = opening_message.take().into_iter().collect();
        match reply {
            Some(ImageReply::Progress(layer)) => messages.extend(layers.pull(&layer)),
            Some(ImageReply::Details(image)) => {
                engine.events.publish_image("pull", &image.id, &name);
                messages.extend(last_messages(&name, &image));
            }
            _ => {}
        }
        messages
    })
    .await
}

fn first_message(name: &str) -> Value {
    let (repository, tag) = split_tag(name);
    // Docker shows the path in the registry, also for official images.
    let full = full_name(repository);
    let path = full.split_once('/').map_or(full.as_str(), |(_, path)| path);
    json!({ "status": format!("Pulling from {path}"), "id": tag })
}

fn last_messages(name: &str, image: &ImageDetails) -> [Value; 2] {
    let (repository, _) = split_tag(name);
    let digest = image.digests.iter().find_map(|name| name.strip_prefix(repository)?.strip_prefix('@'));
    let status = if image.unchanged { "Image is up to date" } else { "Downloaded newer image" };
    [
        json!({ "status": format!("Digest: {}", digest.unwrap_or(&image.manifest)) }),
        json!({ "status": format!("Status: {status} for {name}") }),
    ]
}

/// Handles `POST /images/NAME/push`.
pub(super) async fn push(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    match push_images(engine, call, name).await {
        // On the status 401, Docker's client would ask for a password instead of showing the reason. So the
        // error is sent as a message.
        Err(error) if error.status == StatusCode::UNAUTHORIZED => progress::respond_with_error(&error),
        result => result,
    }
}

async fn push_images(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let login = Credentials::of(call).into_login();
    let names = match call.param("tag") {
        Some(tag) => vec![with_tag(name, tag)],
        None if has_tag(name) => vec![name.to_owned()],
        // Without a tag, Docker pushes all tags of the repository.
        None => {
            let images = list(engine).await?;
            let tags =
                images.iter().flat_map(|image| &image.names).filter(|known| split_tag(known).0 == name);
            tags.cloned().collect()
        }
    };
    match names.as_slice() {
        [only_name] => push_one(engine, only_name, login).await,
        _ => push_all(engine, &names, login.as_ref(), name).await,
    }
}

/// Pushes one tag, and shows the progress of its layers.
async fn push_one(engine: &Arc<Engine>, name: &str, login: Option<RegistryLogin>) -> Reply {
    let session = start_action(engine, What::Push(PushImage { name: name.to_owned(), login })).await?;
    let mut layers = progress::Layers::default();
    let (repository, tag) = split_tag(name);
    let repository = repository.to_owned();
    let tag = tag.to_owned();
    let name = name.to_owned();
    let mut opening_message =
        Some(json!({ "status": format!("The push refers to repository [{}]", full_name(&repository)) }));
    let engine = engine.clone();
    progress::respond(session, move |reply| {
        let mut messages: Vec<Value> = opening_message.take().into_iter().collect();
        match reply {
            Some(ImageReply::Progress(layer)) => messages.extend(layers.push(&layer)),
            Some(ImageReply::Found(pushed)) => {
                engine.events.publish_image("push", &name, &name);
                messages.extend(pushed_messages(&tag, &pushed.digest, pushed.size));
            }
            _ => {}
        }
        messages
    })
    .await
}

/// Pushes several tags one after the other, and fails if `names` is empty. The progress of layers is not
/// shown, because the tags share their layers.
async fn push_all(
    engine: &Arc<Engine>,
    names: &[String],
    login: Option<&RegistryLogin>,
    repository: &str,
) -> Reply {
    if names.is_empty() {
        return Err(ApiError::not_found(format!(
            "An image does not exist locally with the tag: {repository}"
        )));
    }
    let mut messages =
        vec![json!({ "status": format!("The push refers to repository [{}]", full_name(repository)) })];
    for name in names {
        let request = PushImage { name: name.clone(), login: login.cloned() };
        let mut session = start_action(engine, What::Push(request)).await?;
        while let Some(reply) = super::next_reply(&mut session).await? {
            if let ImageReply::Found(pushed) = reply {
                engine.events.publish_image("push", name, name);
                messages.extend(pushed_messages(split_tag(name).1, &pushed.digest, pushed.size));
            }
        }
    }
    Ok(crate::reply::json_stream(futures::stream::iter(messages)))
}

fn pushed_messages(tag: &str, digest: &str, size: u64) -> [Value; 2] {
    [
        json!({ "status": format!("{tag}: digest: {digest} size: {size}") }),
        json!({ "progressDetail": {}, "aux": { "Tag": tag, "Digest": digest, "Size": size } }),
    ]
}

/// Creates an image from the root file system in the body.
async fn import(engine: &Arc<Engine>, mut call: Call) -> Reply {
    let repository = call.param("repo").unwrap_or_default();
    let request = ImportImage {
        name: if repository.is_empty() {
            String::new()
        } else {
            with_tag(repository, call.param("tag").unwrap_or_default())
        },
        message: call.param("message").unwrap_or("Imported from -").to_owned(),
        changes: call.params("changes").map(str::to_owned).collect(),
        platform: call.param("platform").unwrap_or_default().to_owned(),
    };
    let name = request.name.clone();
    let session = start_action(engine, What::Import(request)).await?;
    session.send_body(call.take_body()).await?;
    let engine = engine.clone();
    progress::respond(session, move |reply| match reply {
        Some(ImageReply::Details(image)) => {
            engine.events.publish_image("import", &image.id, &name);
            vec![json!({ "status": image.id })]
        }
        _ => Vec::new(),
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_message_of_a_pull_has_the_result() {
        let image = ImageDetails {
            digests: vec!["r.io/app@sha256:aa".to_owned(), "nginx@sha256:bb".to_owned()],
            manifest: "sha256:cc".to_owned(),
            ..ImageDetails::default()
        };
        let [digest, status] = last_messages("nginx:1", &image);
        assert_eq!(
            (&digest["status"], &status["status"]),
            (&json!("Digest: sha256:bb"), &json!("Status: Downloaded newer image for nginx:1"))
        );
        let image = ImageDetails { unchanged: true, ..image };
        assert_eq!(last_messages("x:1", &image)[0]["status"], "Digest: sha256:cc");
        assert_eq!(last_messages("x:1", &image)[1]["status"], "Status: Image is up to date for x:1");
        for (name, path) in [("nginx:1", "library/nginx"), ("r:5000/a/b:1", "a/b"), ("a/b:1", "a/b")] {
            let status = format!("Pulling from {path}");
            assert_eq!(first_message(name), json!({ "status": status, "id": "1" }));
        }
    }
}

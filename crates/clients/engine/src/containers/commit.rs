//! `POST /commit` (`docker commit`) creates an image from a container. This module also implements `docker
//! diff` and `docker export`.
//!
//! The container's node does the work. `Engine::interact` sends it a request, and returns a stream of the
//! frames with which it replies.

use std::sync::Arc;

use http::StatusCode;
use serde_json::{Value, json};
use wharf_proto::v1::{Commit, Diff, Export, interaction::What, server_frame::Frame};

use super::{archive::stream_output, definition::add_image_settings, inspect, lookup, request::Config};
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    images, json,
    reply::{self, Reply},
};

pub(super) async fn commit(engine: &Arc<Engine>, mut call: Call) -> Reply {
    let name =
        call.param("container").ok_or_else(|| ApiError::invalid("missing parameter: container"))?.to_owned();
    let mut config: Config = match call.read_json().await? {
        Some(body) => json::parse(&body)?,
        None => Config::default(),
    };
    let container = lookup::find(engine, &name).await?;
    // Only the node knows the settings that `docker update` has changed.
    let live = inspect::read_live(engine, &container).await;
    // The container's settings fill in what the request leaves open, in the same way as the settings of an
    // image do for a new container.
    let container_config = inspect::current_definition(&container, live.as_ref()).config;
    add_image_settings(&mut config, container_config);
    let text = |name: &str| call.param(name).unwrap_or_default().to_owned();
    let request = Commit {
        name: image_name(&text("repo"), &text("tag")),
        message: text("comment"),
        author: text("author"),
        changes: call.params("changes").flat_map(str::lines).map(str::to_owned).collect(),
        config: encode_image_settings(&config)?.into(),
        // Docker pauses the container by default.
        pause: call.param("pause").is_none() || call.flag("pause"),
        // Stores the image instead of pushing it.
        local: true,
        // At the cluster's endpoint, this is the address of the registry that holds the cluster's images. At
        // a node's socket it is empty, and the image is stored on the node.
        store: images::find_image_registry(engine).await?.unwrap_or_default(),
        ..Commit::default()
    };
    let mut session = engine.interact(&container.task.id, What::Commit(request)).await?;
    let id = loop {
        match session.next_frame().await? {
            Frame::Committed(committed) => break committed.id,
            Frame::Ended(ended) => return Err(ApiError::internal(ended.message)),
            _ => {}
        }
    };
    session.finish().await?;
    engine.events.publish_container("commit", &container, &[("imageID", id.clone())]);
    reply::json(StatusCode::CREATED, &json!({ "Id": id }))
}

/// Returns the name of the new image. Without a repository, it has none.
fn image_name(repository: &str, tag: &str) -> String {
    match (repository, tag) {
        ("", _) => String::new(),
        (repository, "") => repository.to_owned(),
        (repository, tag) => format!("{repository}:{tag}"),
    }
}

/// Encodes the settings of the new image. They replace the settings of the container's image, so they have to
/// be complete.
fn encode_image_settings(config: &Config) -> Result<Vec<u8>, ApiError> {
    let mut settings = serde_json::to_value(config)
        .map_err(|error| ApiError::internal(format!("cannot encode the settings: {error}")))?;
    if let Value::Object(fields) = &mut settings {
        fields.retain(|_, value| !value.is_null());
    }
    Ok(settings.to_string().into_bytes())
}

/// `GET /containers/{id}/changes`: the files that differ from the image.
pub(super) async fn changes(engine: &Arc<Engine>, name: &str) -> Reply {
    let container = lookup::find(engine, name).await?;
    let mut session = engine.interact(&container.task.id, What::Diff(Diff {})).await?;
    let mut changes: Vec<Value> = Vec::new();
    loop {
        match session.next_frame().await? {
            Frame::Changes(part) => changes.extend(part.changes.iter().map(|change| {
                // Docker's numbers: 0 for a changed file, 1 for an added one, 2 for a deleted one.
                let kind = match change.kind.as_str() {
                    "A" => 1,
                    "D" => 2,
                    _ => 0,
                };
                json!({ "Path": String::from_utf8_lossy(&change.path), "Kind": kind })
            })),
            Frame::Ended(_) => break,
            _ => {}
        }
    }
    reply::json(StatusCode::OK, &changes)
}

/// `GET /containers/{id}/export`: all files as a tar archive.
pub(super) async fn export(engine: &Arc<Engine>, name: &str) -> Reply {
    let container = lookup::find(engine, name).await?;
    let session = engine.interact(&container.task.id, What::Export(Export {})).await?;
    engine.events.publish_container("export", &container, &[]);
    Ok(stream_output(session))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_has_the_settings_of_its_container() {
        let config = br#"{"Env":["A=x"],"Cmd":["a"],"Entrypoint":null,"Labels":{"l":"1"},"Volumes":null}"#;
        let settings = encode_image_settings(&json::parse(config).unwrap()).unwrap();
        let settings: Value = serde_json::from_slice(&settings).unwrap();
        assert_eq!(
            (&settings["Env"], &settings["Cmd"], &settings["Labels"]),
            (&json!(["A=x"]), &json!(["a"]), &json!({ "l": "1" }))
        );
        assert!(settings.get("Volumes").is_none() && settings.get("Entrypoint").is_none());
    }

    #[test]
    fn an_image_may_have_no_name() {
        assert_eq!(image_name("", "1"), "");
        assert_eq!(image_name("app", ""), "app");
        assert_eq!(image_name("host:5000/app", "1"), "host:5000/app:1");
    }
}

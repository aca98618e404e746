//! Transfers archives of images between clients and a node, which packs and unpacks them: `docker load` and
//! `docker save`.

use std::sync::Arc;

use axum::body::Body;
use futures::{StreamExt, stream};
use serde_json::json;
use wharf_proto::v1::{
    LoadImages, SaveImages, image_action::What, image_reply::Reply as ImageReply, server_frame::Frame,
};

use super::{ask_node, next_reply, progress, start_action};
use crate::{
    call::Call,
    containers,
    engine::Engine,
    error::{ApiError, reject_if},
    reply::{self, Reply},
    session::Session,
};

pub(super) async fn load(engine: &Arc<Engine>, mut call: Call) -> Reply {
    let session = start_action(engine, What::Load(LoadImages {})).await?;
    session.send_body(call.take_body()).await?;
    let mut messages = Vec::new();
    let loaded = receive_loaded(engine, session, |name| {
        engine.events.publish_image("load", name, name);
        let label = if name.starts_with("sha256:") { "Loaded image ID" } else { "Loaded image" };
        messages.push(json!({ "stream": format!("{label}: {name}\n") }));
    });
    // Clients expect an error, such as an invalid archive, in a message and not as an HTTP status.
    if let Err(error) = loaded.await {
        messages.push(progress::error_message(&error));
    }
    Ok(reply::json_stream(stream::iter(messages)))
}

/// Passes the name of each loaded image to `report`, or its id if it has no name.
async fn receive_loaded(
    engine: &Engine,
    mut session: Session,
    mut report: impl FnMut(&str),
) -> Result<(), ApiError> {
    while let Some(reply) = next_reply(&mut session).await? {
        match reply {
            ImageReply::Loaded(name) => report(&name),
            // For a non-admin user, the node does not apply the names in the archive, because the controllers
            // have not checked that the user may use them. It returns a request to tag the image instead.
            // That request passes through the controllers, which check the name.
            ImageReply::Untagged(request) => {
                let name = request.name.clone();
                ask_node(engine, What::Tag(request)).await?;
                report(&name);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Responds with an archive of images. The response starts after the first part of the archive has arrived,
/// so that an error before that, such as a missing image, gets its own status.
pub(super) async fn save(engine: &Arc<Engine>, names: &[String]) -> Reply {
    // Clients may also send the names in one parameter.
    let images: Vec<String> = names
        .iter()
        .flat_map(|names| names.split(','))
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect();
    reject_if(images.is_empty(), "the names of the images are missing")?;
    for name in &images {
        engine.events.publish_image("save", name, name);
    }
    let mut session = start_action(engine, What::Save(SaveImages { images })).await?;
    let Frame::Output(first) = session.next_frame().await? else {
        return Err(ApiError::internal("the node sent no archive"));
    };
    // The first part has been taken from the session already, so it is put back in front of the rest.
    let mut response = containers::stream_output(session);
    let rest = std::mem::take(response.body_mut()).into_data_stream();
    *response.body_mut() = Body::from_stream(stream::iter([Ok(first)]).chain(rest));
    Ok(response)
}

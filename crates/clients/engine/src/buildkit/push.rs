//! Pushes the image of a build with the credentials of the client.

use wharf_model::image_registry;
use wharf_proto::v1::{PushImage, image_action::What, image_reply::Reply};

use super::{grants, progress::Progress, sessions::ClientSession};
use crate::{engine::Engine, error::ApiError, images};

/// Pushes a stored image to the registry in its name. Returns the digest that it has there.
pub(super) async fn push(
    engine: &Engine,
    client: &ClientSession,
    name: &str,
    progress: &Progress,
) -> Result<String, ApiError> {
    let login = grants::request_login(client, image_registry(name)).await?;
    let mut step = progress.start(&format!("pushing {name}"));
    let pushing = async {
        let request = PushImage { name: name.to_owned(), login };
        let mut session = images::start_action(engine, What::Push(request)).await?;
        let mut digest = None;
        while let Some(reply) = images::next_reply(&mut session).await? {
            match reply {
                Reply::Progress(layer) => step.update_layer(&layer),
                // Last reply: the image in the registry.
                Reply::Found(pushed) => digest = Some(pushed.digest),
                _ => {}
            }
        }
        digest.ok_or_else(|| ApiError::internal("the node did not report the digest of the image"))
    };
    let pushed = pushing.await;
    step.end(pushed.as_ref().err().map_or("", |error| error.message.as_str()));
    let digest = pushed?;
    // As in Docker, the event of a push contains the name also in place of the image's id.
    engine.events.publish_image("push", name, name);
    Ok(digest)
}

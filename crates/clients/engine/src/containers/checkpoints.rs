//! Checkpoints of standalone containers: `docker checkpoint create`, `ls` and `rm`, and
//! `docker start --checkpoint`.
//!
//! The container's node stores the checkpoints. `Engine::act` sends it a request and waits for the reply.

use std::sync::Arc;

use http::StatusCode;
use serde::Deserialize;
use serde_json::json;
use wharf_proto::v1::{CheckpointAction, checkpoint_action::Action, interaction::What};

use super::{Container, lookup};
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    reply::{self, Reply},
};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CreateRequest {
    #[serde(rename = "CheckpointID")]
    name: String,
    checkpoint_dir: String,
    /// True to stop the container after the checkpoint.
    exit: bool,
}

pub(super) async fn create(engine: &Arc<Engine>, mut call: Call, name: &str) -> Reply {
    let request: CreateRequest = call.json().await?;
    let container = find_container(engine, name, Some(&request.checkpoint_dir)).await?;
    let action = CheckpointAction { action: Some(Action::Create(request.name)), exit: request.exit };
    engine.act(&container.task.id, What::Checkpoint(action)).await?;
    Ok(reply::empty(StatusCode::CREATED))
}

pub(super) async fn list(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let container = find_container(engine, name, call.param("dir")).await?;
    // A request without an action lists the checkpoints. The reply has one name per line.
    let names = engine.act(&container.task.id, What::Checkpoint(CheckpointAction::default())).await?.message;
    reply::json_list(&names.lines().collect::<Vec<_>>(), |name| json!({ "Name": name }))
}

pub(super) async fn remove(engine: &Arc<Engine>, call: &Call, name: &str, checkpoint: &str) -> Reply {
    let container = find_container(engine, name, call.param("dir")).await?;
    let action = CheckpointAction { action: Some(Action::Remove(checkpoint.to_owned())), exit: false };
    engine.act(&container.task.id, What::Checkpoint(action)).await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

/// Returns the request to the node for `docker start --checkpoint`, or `None` for an ordinary start.
pub(super) fn parse_start(call: &Call) -> Result<Option<What>, ApiError> {
    check_directory(call.param("checkpoint-dir"))?;
    let action =
        call.param("checkpoint").filter(|name| !name.is_empty()).map(|name| Action::Start(name.to_owned()));
    Ok(action.map(|action| What::Checkpoint(CheckpointAction { action: Some(action), exit: false })))
}

async fn find_container(
    engine: &Arc<Engine>,
    name: &str,
    directory: Option<&str>,
) -> Result<Container, ApiError> {
    check_directory(directory)?;
    let container = lookup::find(engine, name).await?;
    container.require_standalone("checkpoint")?;
    Ok(container)
}

fn check_directory(directory: Option<&str>) -> Result<(), ApiError> {
    match directory {
        None | Some("") => Ok(()),
        Some(_) => Err(ApiError::unsupported(
            "Wharf does not support --checkpoint-dir; to continue a container on another node, run: wharf move",
        )),
    }
}

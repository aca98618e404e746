//! One-time upload of the existing data of a relative mount, such as a database in `./data`, from the client
//! to a node. This file checks the request and creates the volume; `Uploader` transfers the data.

use std::time::Duration;

use tokio::time::timeout;
use tonic::{Status, Streaming};

use crate::{
    access::{Call, ResponseStream, audit, refuse},
    core::propose::parse_request_id,
    features::volume_jobs::Uploader,
    leader::dispatcher::require_sessions,
};
use wharf_model::DirectorySpec;
use wharf_proto::{
    convert::{check_name, check_volume_name, convert_volume_spec},
    missing_error,
    v1::{self, UploadDirectoryRequest, UploadDirectoryResponse},
};
use wharf_replicated::{
    access::{STACK_LABEL, Subject},
    command::Command,
    directories::format_volume_name,
};

/// Longest wait for the first request.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts an upload. The first request names the stack, the mount's relative path (`source`) and the node
/// that the plan has chosen. The returned stream yields the result, and dropping it cancels the upload.
pub(super) async fn start(
    call: &Call,
    mut requests: Streaming<UploadDirectoryRequest>,
) -> Result<ResponseStream<UploadDirectoryResponse>, Status> {
    let first = timeout(START_TIMEOUT, requests.message()).await.unwrap_or(Ok(None))?;
    let UploadDirectoryRequest { stack, source, node, options, bytes, .. } =
        first.ok_or_else(|| Status::invalid_argument("the first request is missing"))?;
    check_name("stack", &stack)?;
    call.rights().check_creation(&stack).map_err(refuse)?;
    let sessions = require_sessions(&call.core)?;
    let name = format_volume_name(&stack, &source);
    let state = call.read_latest().await?.state;
    check_volume_name(&name)?;
    let node = state
        .node_named(&node)
        .filter(|node| node.description.has_directories)
        .ok_or_else(|| missing_error("node", &node))?;
    if let Some(volume) = state.volume(&name) {
        Subject::Volume(&name).check_change(&state, call.rights()).map_err(refuse)?;
        let is_usable = volume.spec.directory.is_some() && !volume.removing;
        // The volume mounts an existing path of a node (its origin), or is placed on another node.
        let is_placed_otherwise = || volume.find_origin().is_some() || volume.is_directory_elsewhere(node.id);
        let has_data = || state.nodes_with_relevant_data(&name).next().is_some();
        if !is_usable || is_placed_otherwise() || has_data() {
            return Err(Status::aborted(format!(
                "volume {name} has changed since the plan was made: plan again"
            )));
        }
    } else {
        let directory = Some((&DirectorySpec { path: source, ..DirectorySpec::default() }).into());
        // The stack declares the volume only when it is applied, after this upload. Until then, a label names
        // the owner.
        let labels = [(STACK_LABEL.to_owned(), stack.clone())].into();
        let spec =
            convert_volume_spec(v1::VolumeSpec { labels, options, directory, ..v1::VolumeSpec::default() })?;
        let command = Command::CreateVolume { name: name.clone(), spec, node: None };
        call.propose(parse_request_id(&wharf_client::request_id())?, command).await?;
    }
    if node.volumes.to_delete.contains_key(name.as_str()) {
        return Err(Status::failed_precondition(format!(
            "node {} is still deleting older data of volume {name}; try again later",
            node.name
        )));
    }
    let mut entry = audit::describe("volume.upload", name.as_str());
    entry.stack = stack;
    call.record_decision(entry, Ok(())).await?;
    let place = sessions.reserve_stream(node.id, &call.to_holder())?;
    let uploader = Uploader { core: call.core.clone(), sessions, name, node: node.id, bytes };
    Ok(Box::pin(futures::stream::once(async move {
        let uploaded = uploader.run(requests).await;
        drop(place);
        uploaded
            .map(|()| UploadDirectoryResponse {})
            .map_err(|error| Status::failed_precondition(format!("cannot store the data: {error:#}")))
    })))
}

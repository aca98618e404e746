//! Common steps of all requests that change the cluster: proposing the request's command, and answering a
//! repeated request.

use tonic::Status;

use super::Call;
use crate::core::{
    Core,
    propose::{Committed, WriteError, parse_request_id},
};
use wharf_model::ids::NodeId;
use wharf_proto::{missing_error, v1::WriteResponse};
use wharf_replicated::{
    command::Command,
    state::{Rejection, Reply, State},
};

/// Proposes the command of the request with the id `request_id`, and waits until it is applied.
pub(crate) async fn write(call: &Call, request_id: &[u8], command: Command) -> Result<WriteResponse, Status> {
    let request_id = parse_request_id(request_id)?;
    let Committed { index, reply } = call.propose(request_id, command).await?;
    Ok(create_response(index, reply))
}

/// Works as [`write()`], for a command whose losses are checked or accepted.
pub(crate) async fn write_change(
    call: &Call,
    request_id: &[u8],
    command: Command,
) -> Result<WriteResponse, Status> {
    let request_id = parse_request_id(request_id)?;
    let Committed { index, reply } = call.propose_change(request_id, command).await?;
    Ok(create_response(index, reply))
}

/// Returns the error for a request whose object conflicts with an existing one.
pub(crate) fn conflict(message: String) -> Status {
    WriteError::Rejected(Rejection::Conflict(message)).into()
}

fn create_response(index: u64, reply: Reply) -> WriteResponse {
    let response = WriteResponse { index, ..WriteResponse::default() };
    match reply {
        Reply::Version(version) => WriteResponse { version, ..response },
        Reply::Run(run) => WriteResponse { run, ..response },
        Reply::Done | Reply::Node(_) | Reply::Controller(_) | Reply::Service(_) => response,
    }
}

/// Result of looking up a request's object by name. A retry may not find the object, because the first
/// attempt has removed it. It then gets the response of the first attempt.
pub(crate) enum Lookup<T> {
    /// The object exists.
    Found(T),
    /// The request was executed before, with this response.
    AlreadyExecuted(WriteResponse),
}

/// Looks up the object of the request with the id `request_id` in the current state. `find` fails if the
/// object is missing. If the state then remembers an earlier attempt of the same request, the response or the
/// error of that attempt is returned instead.
pub(crate) fn look_up<T>(
    core: &Core,
    request_id: &[u8],
    find: impl FnOnce(&State) -> Result<T, Status>,
) -> Result<Lookup<T>, Status> {
    let request_id = parse_request_id(request_id)?;
    let view = core.published.view();
    match (find(&view.state), view.state.request_outcome(request_id)) {
        (Ok(found), _) => Ok(Lookup::Found(found)),
        (Err(_), Some(Ok(reply))) => Ok(Lookup::AlreadyExecuted(create_response(view.index, *reply))),
        (Err(_), Some(Err(refusal))) => Err(WriteError::from(refusal.clone()).into()),
        (Err(missing), None) => Err(missing),
    }
}

/// Returns the id of the node with this name or id.
pub(crate) fn find_node(core: &Core, name: &str) -> Result<NodeId, Status> {
    find_node_in(&core.published.state(), name)
}

pub(crate) fn find_node_in(state: &State, name: &str) -> Result<NodeId, Status> {
    let node = state.find_node(name).map(|node| node.id);
    node.ok_or_else(|| missing_error("node", name))
}

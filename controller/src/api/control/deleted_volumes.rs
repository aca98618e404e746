//! Lists deleted volumes, brings them back, and erases them.

use std::time::Duration;

use tokio::time::timeout;
use tonic::Status;

use crate::access::{
    Call, refuse,
    write_request::{Lookup, look_up, write},
};
use wharf_model::{Custody, DeletedVolume};
use wharf_proto::{
    convert::check_volume_name,
    v1::{self, EraseVolumeRequest, ListDeletedVolumesRequest, UndeleteVolumeRequest, WriteResponse},
};
use wharf_replicated::{
    access::{Action, Subject},
    command::Command,
    state::State,
};

/// Longest wait for nodes that are still putting the data of a volume aside.
const CUSTODY_TIMEOUT: Duration = Duration::from_secs(5);

#[expect(clippy::unused_async, reason = "the table of calls awaits each function")]
pub(super) async fn list(
    call: &Call,
    request: ListDeletedVolumesRequest,
) -> Result<v1::DeletedVolumes, Status> {
    let (rights, stack) = (call.rights(), request.stack);
    let checked = if stack.is_empty() {
        rights.check_anywhere(Action::Deploy)
    } else {
        rights.check(Action::Deploy, &stack)
    };
    checked.map_err(refuse)?;
    let state = call.published.state();
    let records = state.list_reachable_deleted_volumes(rights, call.actor.account.as_deref());
    let selected = records.filter(|record| stack.is_empty() || record.find_owner() == stack);
    Ok(v1::DeletedVolumes { volumes: selected.map(|record| convert(&state, record)).collect() })
}

fn convert(state: &State, record: &DeletedVolume) -> v1::DeletedVolume {
    v1::DeletedVolume {
        id: record.format_id(),
        name: record.volume.name.to_string(),
        stack: record.volume.stack.as_deref().unwrap_or_default().to_owned(),
        deleted: record.deleted.0,
        nodes: record.list_needed_nodes().map(|(node, _)| state.node_name(node)).collect(),
    }
}

/// Returns the id of a deleted volume that the caller may reach. The error does not tell whether others have
/// one of this name.
fn find(call: &Call, state: &State, id: &str, name: &str) -> Result<u64, Status> {
    let wanted = DeletedVolume::parse_id(id);
    let mut records = state.list_reachable_deleted_volumes(call.rights(), call.actor.account.as_deref());
    if let Some(record) = records.find(|record| Some(record.id) == wanted && *record.volume.name == *name) {
        return Ok(record.id);
    }
    Subject::Volume(name).check_change(state, call.rights()).map_err(refuse)?;
    Err(Status::not_found("there is no such deleted volume; to list them: wharf volume ls --deleted"))
}

pub(super) async fn undelete(call: &Call, request: UndeleteVolumeRequest) -> Result<WriteResponse, Status> {
    let UndeleteVolumeRequest { request_id, id, name, new_name } = request;
    let id = match look_up(call, &request_id, |state| find(call, state, &id, &name))? {
        Lookup::Found(id) => id,
        Lookup::AlreadyExecuted(response) => return Ok(response),
    };
    let name = if new_name.is_empty() {
        name
    } else {
        check_volume_name(&new_name)?;
        new_name
    };
    // After a timeout, the command is rejected with a message that names the node.
    let _ = timeout(CUSTODY_TIMEOUT, wait_for_custody(call, id)).await;
    write(call, &request_id, Command::UndeleteVolume { id, name }).await
}

async fn wait_for_custody(call: &Call, id: u64) {
    let mut changes = call.published.subscribe();
    let is_pending = || {
        let state = call.published.state();
        let record = state.deleted_volume(id);
        record.is_some_and(|record| {
            record.list_needed_nodes().any(|(_, custody)| custody == Custody::Requested)
        })
    };
    while is_pending() && changes.next().await.is_some() {}
}

pub(super) async fn erase(call: &Call, request: EraseVolumeRequest) -> Result<WriteResponse, Status> {
    match look_up(call, &request.request_id, |state| find(call, state, &request.id, &request.name))? {
        Lookup::Found(id) => write(call, &request.request_id, Command::EraseVolume { id }).await,
        Lookup::AlreadyExecuted(response) => Ok(response),
    }
}

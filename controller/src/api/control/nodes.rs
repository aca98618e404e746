//! Changes of nodes: availability, labels and replacement.

use std::{collections::BTreeMap, sync::Arc};

use tonic::Status;

use crate::{
    access::{
        Call,
        write_request::{Lookup, find_node, find_node_in, look_up, write},
    },
    leader::offload::run_preview,
};
use wharf_leader::preview::preview_drain;
use wharf_model::{Availability, ids::NodeId};
use wharf_proto::{
    convert::parse_availability,
    v1::{
        ForgetNodeCopiesRequest, ReplaceNodeRequest, SetAvailabilityRequest, SetNodeLabelsRequest,
        StrandedService, WriteResponse,
    },
};
use wharf_replicated::{
    command::Command,
    state::{OUTSIDE_LABEL, State, parse_outside_label},
    trust::TRUST_LABEL,
};

/// Largest number of labels that one request changes.
const MAX_LABELS: usize = 256;
/// Longest label key or value, in bytes.
const MAX_LABEL_BYTES: usize = 1024;

/// Activates, cordons or drains a node. The response to a drain names the services whose tasks find no other
/// node.
pub(super) async fn set_availability(
    call: &Call,
    request: SetAvailabilityRequest,
) -> Result<WriteResponse, Status> {
    let availability = parse_availability(&request.availability)?;
    let node = find_node(call, &request.node)?;
    let state_before_drain = (availability == Availability::Drained).then(|| call.published.state());
    let is_paced = request.is_paced && availability == Availability::Drained;
    let command =
        if is_paced { Command::DrainNode { node } } else { Command::SetAvailability { node, availability } };
    let response = write(call, &request.request_id, command).await?;
    let stranded = match state_before_drain {
        Some(state) => find_stranded_services(&state, node).await,
        None => Vec::new(),
    };
    Ok(WriteResponse { stranded, is_paced, ..response })
}

/// Returns the services whose tasks find no other node when `node` is drained. If this cannot be determined,
/// the result is empty, and the node is drained anyway.
async fn find_stranded_services(state: &Arc<State>, node: NodeId) -> Vec<StrandedService> {
    let state_for_decision = state.clone();
    let Some(Ok(services)) = run_preview(move || preview_drain(&state_for_decision, node)).await else {
        return Vec::new();
    };
    let count = |tasks: usize| u32::try_from(tasks).unwrap_or(u32::MAX);
    let converted = services.into_iter().map(|stranded| StrandedService {
        service: stranded.service.to_string(),
        tasks: count(stranded.tasks),
        running: count(stranded.running),
        reason: stranded.reason,
        is_idle: stranded.is_idle,
    });
    converted.collect()
}

pub(super) async fn set_node_labels(
    call: &Call,
    request: SetNodeLabelsRequest,
) -> Result<WriteResponse, Status> {
    check_labels(&request.set, &request.remove)?;
    let node = find_node(call, &request.node)?;
    let command = Command::SetNodeLabels { node, set: request.set, remove: request.remove };
    write(call, &request.request_id, command).await
}

fn check_labels(set: &BTreeMap<String, String>, remove: &[String]) -> Result<(), Status> {
    if set.len() + remove.len() > MAX_LABELS {
        return Err(Status::invalid_argument(format!("set: more than {MAX_LABELS} labels at once")));
    }
    // Any value other than `true` makes the node untrusted, so a typing error is rejected.
    if set.get(TRUST_LABEL).is_some_and(|value| !matches!(value.as_str(), "true" | "false")) {
        return Err(Status::invalid_argument(format!("set: {TRUST_LABEL} must be true or false")));
    }
    if let Some(Err(reason)) = set.get(OUTSIDE_LABEL).map(|value| parse_outside_label(value)) {
        return Err(Status::invalid_argument(format!("set: {OUTSIDE_LABEL}: {reason}; or write all")));
    }
    for (key, value) in set {
        if key.is_empty() || key.len() > MAX_LABEL_BYTES || value.len() > MAX_LABEL_BYTES {
            return Err(Status::invalid_argument(format!(
                "set: a label's key has 1 to {MAX_LABEL_BYTES} characters, its value at most {MAX_LABEL_BYTES}"
            )));
        }
    }
    Ok(())
}

/// Forgets the refused copies of a node's machine.
pub(super) async fn forget_copies(
    call: &Call,
    request: ForgetNodeCopiesRequest,
) -> Result<WriteResponse, Status> {
    let node = find_node(call, &request.node)?;
    write(call, &request.request_id, Command::ForgetNodeCopies { node }).await
}

/// Lets the node `by` take the place and the name of `node`.
pub(super) async fn replace_node(call: &Call, request: ReplaceNodeRequest) -> Result<WriteResponse, Status> {
    let ReplaceNodeRequest { request_id, node, by, volumes } = request;
    // A retry does not find the node `by`, because the first attempt has given it the name of the replaced
    // node.
    match look_up(call, &request_id, |state| Ok((find_node_in(state, &node)?, find_node_in(state, &by)?)))? {
        Lookup::Found((node, by)) => {
            write(call, &request_id, Command::ReplaceNode { node, by, volumes }).await
        }
        Lookup::AlreadyExecuted(response) => Ok(response),
    }
}

//! Gives the calls of clients to `features::plans`.

use tonic::{Code, Status};

use super::compose;
use crate::{
    access::{
        Call,
        audit::{describe, describe_command},
    },
    core::propose::Committed,
    features::{
        plans::{self, Change, NodeImages},
        rebalance::api::plan_loss,
        volume_jobs::check_deliveries,
    },
    leader::dispatcher::require_sessions,
};
use wharf_model::{AuditEntry, ids::RequestId};
use wharf_proto::v1::{
    NodeLossPlan, PlanNodeLossRequest, PlanStackRequest, PlanStackResponse, PlannedOmission,
};
use wharf_replicated::{command::Command, state::State};

/// Returns what applying the requested spec would change, without changing anything.
pub(super) async fn plan_stack(
    call: &Call,
    mut request: PlanStackRequest,
) -> Result<PlanStackResponse, Status> {
    if let Some(file) = request.compose.take() {
        return Box::pin(compose::plan(call, file, request)).await;
    }
    let state = call.read_latest().await?.state;
    let (requester, images) = (call.to_requester(), NodeImages::for_call(call));
    if let Some(operation) = &request.operation {
        return Box::pin(plans::plan_operation(&requester, &images, &state, operation)).await;
    }
    let stack = request.spec.as_ref().or(request.changes.as_ref()).map(|spec| spec.name.clone());
    plans::plan_stack(&requester, &images, &state, request).await.map_err(|status| match stack {
        // A refused apply ends at its plan, so this is its only entry in the audit log.
        Some(stack) if status.code() == Code::PermissionDenied => {
            let entry = describe("stack.plan", stack.as_str());
            call.record_failure(AuditEntry { stack, ..entry }, status)
        }
        _ => status,
    })
}

/// Returns what the loss of nodes would do: now, or after the request's stack has been applied.
pub(super) async fn plan_node_loss(
    call: &Call,
    request: PlanNodeLossRequest,
) -> Result<NodeLossPlan, Status> {
    let mut state = State::clone(&call.read_latest().await?.state);
    let stack = request.stack.as_ref().map(|spec| spec.name.clone());
    if let Some(spec) = request.stack {
        state = Box::pin(plans::simulate_stack(&call.to_requester(), &state, spec)).await?;
    }
    plan_loss(call, &state, &request.nodes, stack.as_deref()).await
}

/// Returns what a change would do to `state`.
pub(super) async fn plan_change(
    call: &Call,
    state: &State,
    change: Change,
    show_values: bool,
) -> Result<PlanStackResponse, Status> {
    plans::plan_change(&call.to_requester(), &NodeImages::for_call(call), state, change, show_values).await
}

/// Fails if a command has a loss that its files do not show.
pub(super) async fn check_losses(
    call: &Call,
    state: &State,
    command: &Command,
    omission: Option<PlannedOmission>,
) -> Result<(), Status> {
    plans::check_losses(&call.to_requester(), &NodeImages::for_call(call), state, command, omission).await
}

/// Proposes the command that creates a container, unless that would damage data. Its consent is a label.
pub(super) async fn propose_container(
    call: &Call,
    id: RequestId,
    command: Command,
) -> Result<Committed, Status> {
    let state = call.published.state();
    // A repeated request would meet the container of its first attempt.
    if state.request_outcome(id).is_none() {
        let checked = check_losses(call, &state, &command, /* omission */ None).await;
        checked.map_err(|status| call.record_failure(describe_command(&state, &command), status))?;
    }
    call.propose_change(id, command).await
}

/// Fails if a volume would ignore a changed file of the project, because a container has written it too.
pub(super) async fn check_conflicts(
    call: &Call,
    state: &State,
    application: &mut plans::StackApplication,
) -> Result<(), Status> {
    let deliveries = application.take_deliveries();
    if deliveries.is_empty() {
        return Ok(());
    }
    let command = Command::ApplyStack { spec: application.spec.clone(), expected_version: None };
    let refuse = |status| call.record_failure(describe_command(state, &command), status);
    // The nodes remember what they find, so only a user who may make this change gets to ask them.
    application.check_before_upload(&call.to_requester(), state, &command).map_err(refuse)?;
    let sessions = require_sessions(&call.core)?;
    check_deliveries(&sessions, state, &deliveries).await.map_err(refuse)
}

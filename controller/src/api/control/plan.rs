//! Gives the calls of clients to `features::plans`.

use tonic::Status;

use crate::{
    access::Call,
    features::plans::{self, Change, NodeImages},
};
use wharf_cluster::{command::Command, state::State};
use wharf_proto::v1::{PlanStackRequest, PlanStackResponse, PlannedOmission};

/// Returns what applying the requested spec would change, without changing anything.
pub(super) async fn plan_stack(call: &Call, request: PlanStackRequest) -> Result<PlanStackResponse, Status> {
    let state = call.read_latest().await?.state;
    plans::plan_stack(&call.to_requester(), &NodeImages::for_call(call), &state, request).await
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

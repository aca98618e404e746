//! Removes, promotes and demotes controllers, and transfers leadership. A request changes the table of
//! controllers, which is part of the cluster's state. The leader then changes the Raft group accordingly
//! (`leader::members`). Requests wait for the Raft group, because an operator may stop a controller's program
//! once its removal is confirmed.

use std::time::Duration;

use tonic::Status;

use crate::{
    access::{
        Call,
        write_request::{Lookup, look_up, write},
    },
    core::{Core, propose::parse_request_id},
    leader::decide::membership::{check_can_stop_voting, is_reachable, matches_table},
    raft::{RaftStatus, TransferError},
};
use wharf_model::{Controller, error::Obstacle, ids::ControllerId};
use wharf_proto::missing_error;
use wharf_proto::v1::{
    RemoveControllerRequest, SetControllerVotesRequest, TransferLeadershipRequest, WriteResponse,
};
use wharf_replicated::{command::Command, state::State};

/// Longest time that a request waits for the Raft group to change.
const GROUP_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for controllers to respond. A leader determines anew which ones respond at every election
/// timeout, so a controller may briefly seem unreachable.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Returns the controller with this name or id.
fn find_controller(state: &State, name: &str) -> Result<Controller, Status> {
    let by_id = || name.parse().ok().and_then(|id: ControllerId| state.controller(id));
    let by_name = state.controllers().filter(|controller| controller.name == name);
    let found = match by_name.collect::<Vec<_>>()[..] {
        [controller] => Ok(controller),
        [] => by_id().ok_or_else(|| missing_error("controller", name)),
        _ => by_id().ok_or_else(|| {
            Status::failed_precondition(format!("several controllers are named {name}: use the id"))
        }),
    };
    found.cloned()
}

/// Removes a controller. Without `force`, the controller has to respond, so that it is informed of its
/// removal.
pub(super) async fn remove(call: &Call, request: RemoveControllerRequest) -> Result<WriteResponse, Status> {
    let response = match look_up(call, &request.request_id, |state| {
        find_controller(state, &request.controller)
    })? {
        Lookup::Found(controller) => {
            check_change(call, |state, status| {
                check_can_stop_voting(state, status, &controller)?;
                if !request.force && !is_reachable(status, controller.id.0) {
                    return Err(Obstacle(format!(
                        "controller {} does not respond: start it, so that it is informed of its removal, or use --force \
                         if it is lost permanently",
                        controller.name
                    )));
                }
                Ok(())
            })
            .await?;
            write(call, &request.request_id, Command::RemoveController { controller: controller.id }).await?
        }
        Lookup::AlreadyExecuted(response) => response,
    };
    wait_for_table_match(call, response, "the controller was removed from the table").await
}

/// Makes a controller a voter, or takes its vote away.
pub(super) async fn set_votes(
    call: &Call,
    request: SetControllerVotesRequest,
) -> Result<WriteResponse, Status> {
    let votes = request.votes;
    let controller = find_controller(&call.published.state(), &request.controller)?;
    if !votes && controller.votes {
        check_change(call, |state, status| check_can_stop_voting(state, status, &controller)).await?;
    }
    let command = Command::SetControllerVotes { controller: controller.id, votes };
    let response = write(call, &request.request_id, command).await?;
    if !votes {
        return wait_for_table_match(call, response, "the controller was demoted").await;
    }
    let id = controller.id.0;
    wait_for_group(
        call,
        response,
        |_, status| status.voters.contains(&id),
        || {
            format!(
                "controller {} becomes a voter once it has caught up; to see its state, run: wharf get controllers",
                controller.name
            )
        },
    )
    .await
}

/// Fails if `check` does not allow a change. `check` may depend on which controllers respond, so it is
/// repeated at each change of the Raft status until it passes, for at most `RESPONSE_TIMEOUT`.
async fn check_change(
    core: &Core,
    check: impl Fn(&State, &RaftStatus) -> Result<(), Obstacle>,
) -> Result<(), Status> {
    let state = core.published.state();
    let mut status = core.raft.status();
    let is_allowed = status.wait_for(|status| check(&state, status).is_ok());
    if matches!(tokio::time::timeout(RESPONSE_TIMEOUT, is_allowed).await, Ok(Ok(_))) {
        return Ok(());
    }
    check(&state, &core.raft.status().borrow()).map_err(|reason| Status::failed_precondition(reason.0))
}

/// Waits until the Raft group matches the table. `change` describes what was changed in the table.
async fn wait_for_table_match(
    core: &Core,
    response: WriteResponse,
    change: &str,
) -> Result<WriteResponse, Status> {
    let timeout_message = || {
        format!(
            "{change}, but the other controllers have not confirmed it yet; to see their states, run: wharf get controllers"
        )
    };
    wait_for_group(core, response, matches_table, timeout_message).await
}

/// Waits until the Raft group has followed a change of the table, which `has_followed` tests, and then
/// returns `response`. This uses only this controller's view of the group. So it also works if this
/// controller has meanwhile transferred leadership, and its successor makes the change.
async fn wait_for_group(
    core: &Core,
    response: WriteResponse,
    has_followed: impl Fn(&State, &RaftStatus) -> bool,
    timeout_message: impl Fn() -> String,
) -> Result<WriteResponse, Status> {
    let mut status = core.raft.status();
    let reached = status.wait_for(|status| has_followed(&core.published.state(), status));
    match tokio::time::timeout(GROUP_CHANGE_TIMEOUT, reached).await {
        Ok(Ok(_)) => Ok(response),
        // This controller is stopping, perhaps because it is the removed one.
        Ok(Err(_)) => Ok(response),
        Err(_) => Err(Status::deadline_exceeded(timeout_message())),
    }
}

/// Transfers leadership to a controller.
pub(super) async fn transfer_leadership(
    call: &Call,
    request: TransferLeadershipRequest,
) -> Result<WriteResponse, Status> {
    // The request is idempotent: a retry reaches the new leader, which then has nothing to do. So the request
    // id is only validated.
    parse_request_id(&request.request_id)?;
    let core = &call.core;
    let Controller { id, name, .. } = find_controller(&core.published.state(), &request.controller)?;
    if id != core.id {
        call.record_decision(crate::access::audit::describe("controller.transfer-leadership", name), Ok(()))
            .await?;
        core.raft.transfer_leader(id.0).await.map_err(|error| {
            let message = error.to_string();
            match error {
                TransferError::NotLeader { .. } | TransferError::Stopped => Status::unavailable(message),
                TransferError::NotVoter(_) => Status::failed_precondition(message),
                TransferError::TimedOut(_) => Status::deadline_exceeded(message),
            }
        })?;
    }
    Ok(WriteResponse { index: core.published.view().index, ..WriteResponse::default() })
}

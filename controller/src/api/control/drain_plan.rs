//! Answers what the drain of a node would do to its tasks and volumes.

use tonic::Status;

use crate::{
    access::{Call, write_request::find_node},
    core::propose::WriteError,
    leader::offload::run_preview,
};
use wharf_cluster::{
    preview::{DrainedTask, Fate, PlannedMove, Sleeper, plan_drain},
    state::State,
};
use wharf_proto::v1::{self, PlanDrainRequest, PlanDrainResponse, PlannedVolumeMove, drained_task};

pub(super) async fn plan(call: &Call, request: &PlanDrainRequest) -> Result<PlanDrainResponse, Status> {
    let node = find_node(call, &request.node)?;
    let moves_volumes = request.volumes;
    let state = call.published.state();
    let state_for_decision = state.clone();
    // `None` means that the planning has panicked.
    let plan = run_preview(move || plan_drain(&state_for_decision, node, moves_volumes)).await;
    let plan =
        plan.ok_or_else(|| Status::internal("cannot plan the drain; the leader's log has the cause"))?;
    let plan = plan.map_err(WriteError::Rejected)?;
    let sleepers = plan.sleepers.into_iter().map(|sleeper| convert_sleeper(&state, sleeper));
    Ok(PlanDrainResponse {
        moves: plan.moves.into_iter().map(|planned| convert_move(&state, planned)).collect(),
        tasks: plan.tasks.into_iter().map(|planned| convert_task(&state, planned)).chain(sleepers).collect(),
    })
}

fn convert_move(state: &State, PlannedMove { volumes, to }: PlannedMove) -> PlannedVolumeMove {
    match to {
        Ok(node) => PlannedVolumeMove { volumes, to: state.node_name(node), reason: String::new() },
        Err(reason) => PlannedVolumeMove { volumes, to: String::new(), reason: reason.0 },
    }
}

fn convert_task(state: &State, planned: DrainedTask) -> v1::DrainedTask {
    v1::DrainedTask {
        name: state.task(planned.task).map(|task| state.task_name(task)).unwrap_or_default(),
        can_move_live: planned.can_move_live,
        fate: convert_fate(state, planned.fate),
        asleep: false,
    }
}

/// Presents a sleeping service, which is scaled to zero and has no task, as the task of its first slot.
fn convert_sleeper(state: &State, Sleeper { service, fate, .. }: Sleeper) -> v1::DrainedTask {
    v1::DrainedTask {
        name: format!("{service}.1"),
        can_move_live: false,
        fate: convert_fate(state, fate),
        asleep: true,
    }
}

fn convert_fate(state: &State, fate: Fate) -> Option<drained_task::Fate> {
    match fate {
        Fate::Restarts(node) => Some(drained_task::Fate::RestartsOn(state.node_name(node))),
        Fate::Stops => None,
        Fate::Stays => Some(drained_task::Fate::Stays(true)),
        Fate::Stranded(reason) => Some(drained_task::Fate::Stranded(reason)),
    }
}

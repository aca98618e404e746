//! Answers what the drain of a node would do to its tasks and volumes.

use tonic::Status;

use crate::{
    access::{Call, write_request::find_node},
    core::propose::WriteError,
    leader::offload::run_preview,
};
use wharf_leader::preview::{
    DrainedTask, Fate, Outage, OutageCause, Pace, PlannedMove, Sleeper, list_drain_outages,
    list_interrupted_services, list_possible_outages, plan_drain,
};
use wharf_model::TaskState;
use wharf_proto::v1::{self, PlanDrainRequest, PlanDrainResponse, PlannedVolumeMove, drained_task};
use wharf_replicated::state::{Rejection, State};

pub(super) async fn plan(call: &Call, request: &PlanDrainRequest) -> Result<PlanDrainResponse, Status> {
    let node = find_node(call, &request.node)?;
    let moves_volumes = request.volumes;
    let state = call.published.state();
    let state_for_decision = state.clone();
    let pace = if request.is_paced { Pace::Paced } else { Pace::AtOnce };
    let decide = move || -> Result<_, Rejection> {
        let plan = plan_drain(&state_for_decision, node, moves_volumes)?;
        let outages = list_drain_outages(&state_for_decision, node, &plan, pace)?;
        let mut outages = Vec::from_iter(outages.iter().map(convert_outage));
        let possible = list_possible_outages(&state_for_decision, node, &plan);
        for outage in possible.iter().map(convert_outage) {
            if outages.iter().all(|known| known.service != outage.service) {
                outages.push(v1::PlannedOutage { is_conditional: true, ..outage });
            }
        }
        Ok((plan, outages))
    };
    // `None` means that the planning has panicked.
    let plan = run_preview(decide).await;
    let plan =
        plan.ok_or_else(|| Status::internal("cannot plan the drain; the leader's log has the cause"))?;
    let (plan, outages) = plan.map_err(WriteError::Rejected)?;
    let sleepers = plan.sleepers.into_iter().map(|sleeper| convert_sleeper(&state, sleeper));
    let stopped = plan.stopped.into_iter().map(|stopped| v1::DrainedTask {
        name: stopped.service.to_string(),
        fate: Some(drained_task::Fate::Stranded(stopped.reason)),
        stopped: true,
        ..v1::DrainedTask::default()
    });
    let absent = sleepers.chain(stopped);
    Ok(PlanDrainResponse {
        moves: plan.moves.into_iter().map(|planned| convert_move(&state, planned)).collect(),
        tasks: plan.tasks.into_iter().map(|planned| convert_task(&state, planned)).chain(absent).collect(),
        outages,
    })
}

fn convert_outage(outage: &Outage) -> v1::PlannedOutage {
    let (reason, setting) = match outage.cause {
        OutageCause::StopsFirst => {
            ("a task stops before its successor starts", "deploy.update_config.order: start-first")
        }
        OutageCause::Parallelism => ("its replicas move together", "deploy.update_config.parallelism: 1"),
        OutageCause::WritesData => {
            ("it writes data, so it stops before its successor starts, also with order: start-first", "")
        }
        OutageCause::FollowsOthers => {
            ("its successor has to wait for another task that moves", "deploy.replicas: 2 in both services")
        }
        OutageCause::AllFollowOthers => ("its successors have to wait for another service that moves", ""),
    };
    v1::PlannedOutage {
        service: outage.service.to_string(),
        reason: reason.to_owned(),
        setting: setting.to_owned(),
        is_conditional: false,
    }
}

fn convert_move(state: &State, PlannedMove { volumes, to }: PlannedMove) -> PlannedVolumeMove {
    match to {
        Ok(node) => {
            let interrupted = describe_interrupted(state, &volumes);
            PlannedVolumeMove { volumes, to: state.node_name(node), reason: String::new(), interrupted }
        }
        Err(reason) => PlannedVolumeMove { volumes, reason: reason.0, ..PlannedVolumeMove::default() },
    }
}

fn describe_interrupted(state: &State, volumes: &[String]) -> Vec<v1::InterruptedService> {
    let services = list_interrupted_services(state, volumes).into_iter().map(|service| {
        let running = state
            .tasks_of(service.id)
            .filter(|task| task.is_wanted() && task.status.state == TaskState::Running);
        v1::InterruptedService {
            service: service.name.to_string(),
            running: u32::try_from(running.count()).unwrap_or(u32::MAX),
            start_deadline: service.start_deadline().0,
        }
    });
    services.collect()
}

fn convert_task(state: &State, planned: DrainedTask) -> v1::DrainedTask {
    v1::DrainedTask {
        name: state.task(planned.task).map(|task| state.task_name(task)).unwrap_or_default(),
        can_move_live: planned.can_move_live,
        fate: convert_fate(state, planned.fate),
        asleep: false,
        stopped: false,
    }
}

/// Presents a sleeping service, which is scaled to zero and has no task, as the task of its first slot.
fn convert_sleeper(state: &State, Sleeper { service, fate, .. }: Sleeper) -> v1::DrainedTask {
    v1::DrainedTask {
        name: format!("{service}.1"),
        can_move_live: false,
        fate: convert_fate(state, fate),
        asleep: true,
        stopped: false,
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

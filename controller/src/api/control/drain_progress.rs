//! Answers how far the drain of a node has come.

use std::time::Duration;

use tonic::Status;

use crate::{
    access::{Call, write_request::find_node_in},
    leader::offload::run_in_place,
};
use wharf_leader::orchestrator::follow_drain;
use wharf_model::{
    Availability, Mode, Node, NodeState, STOP_OVERHEAD, Service, TaskState,
    ids::{TaskId, Timestamp, to_millis},
};
use wharf_proto::v1::{DrainProgress, GetDrainRequest, StrandedService};
use wharf_replicated::state::State;

/// Time within which the leader creates the successors of the tasks of a lost node.
const REPLACEMENT_TIME: Duration = Duration::from_secs(1);

pub(super) async fn describe(call: &Call, request: &GetDrainRequest) -> Result<DrainProgress, Status> {
    // A new leader may not have applied the start of the drain yet.
    let state = call.read_latest().await?.state;
    let id = find_node_in(&state, &request.node)?;
    let Some(node) = state.node(id).filter(|node| node.availability == Availability::Drained) else {
        let name = state.node_name(id);
        return Err(Status::failed_precondition(format!(
            "{name} is not drained, because it was activated or cordoned meanwhile"
        )));
    };
    let now = call.proposer.now();
    Ok(run_in_place(&state, || convert_progress(&state, node, now)))
}

fn convert_progress(state: &State, node: &Node, now: Timestamp) -> DrainProgress {
    let progress = follow_drain(state, node.id, now);
    let services = node.drain.iter().flat_map(|drain| &drain.services).filter_map(|id| state.service(*id));
    let is_replicated =
        |service: &Service| matches!(service.spec.mode, Mode::Replicated { .. }) && !service.is_run();
    let services = Vec::from_iter(services.filter(|service| is_replicated(service)));
    let is_on_its_way = |state: TaskState| state < TaskState::Running && state != TaskState::Pending;
    let count_starting = |service: &Service| {
        state.tasks_of(service.id).filter(|task| task.is_wanted() && is_on_its_way(task.status.state)).count()
    };
    let starting = services.iter().map(|service| count_starting(service)).sum();
    let (mut leaving, mut awaited) = (progress.leaving.len(), progress.awaited.len());
    // A lost node reports no end of its tasks. They are replaced as after any loss, so only that is awaited.
    let lost_at = node.status.since;
    if node.status.state == NodeState::Down && lost_at.plus(REPLACEMENT_TIME) <= now {
        let in_time = services.iter().filter(|service| now < lost_at.plus(service.start_deadline()));
        leaving = 0;
        awaited = awaited.max(in_time.map(|service| count_starting(service)).sum());
    }
    let count = |tasks: usize| u32::try_from(tasks).unwrap_or(u32::MAX);
    let shortfalls = progress.shortfalls.iter().map(|shortfall| StrandedService {
        service: shortfall.service.to_string(),
        tasks: count(shortfall.missing),
        running: count(shortfall.running),
        reason: shortfall.reason.clone(),
        is_idle: false,
    });
    DrainProgress {
        leaving: count(leaving),
        awaited: count(awaited),
        starting: count(starting),
        shortfalls: shortfalls.collect(),
        examined: services.iter().map(|service| service.name.to_string()).collect(),
        overdue: now.millis_since(progress.last_progress.max(progress.deadline)),
        stop_time: to_millis(estimate_stop_time(state, &progress.leaving)),
    }
}

/// Returns the time that tasks may need if they are asked to stop now.
fn estimate_stop_time(state: &State, tasks: &[TaskId]) -> Duration {
    let templates = tasks.iter().filter_map(|id| state.template_of(state.task(*id)?));
    let longest_grace = templates.map(|template| template.container.stop_grace_period).max();
    longest_grace.map_or(Duration::ZERO, |grace| grace.to_duration().saturating_add(STOP_OVERHEAD))
}

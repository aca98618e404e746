//! Finds the problems of one service, for the `Examiner`.
//!
//! `examine_service` selects the slots that look unhealthy, and lets `wharf-problems` decide from their tasks
//! whether the service has a problem. It then adds the cause that only the cluster's state shows: a node that
//! is down or drained, a volume that is *stranded* on such a node, or a recent update.

use std::sync::Arc;
use std::time::Duration;

use super::examiner::Examination;
use crate::access::views::{convert_service, convert_task};
use wharf_diagnosis::{
    explain_rollback, explain_unplaced, find_image_problem, offer_way_back, suspect_update,
};
use wharf_leader::{image_updates::assess, routing::has_host_route};
use wharf_model::{
    Availability, Node, NodeState, Service, StopReason, Task, TaskState,
    ids::{NodeId, Timestamp},
};
use wharf_problems::{
    Kind, Severity, TypedProblem, Work, find_ended_server, find_logged_task, find_next_deadline,
    find_service_problem, is_settled,
};
use wharf_proto::v1::{Problem, Remedy};
use wharf_replicated::state::{Obstacle, State, Wait};
use wharf_units::CommandLine;

/// Largest number of slots that are passed to `wharf-problems`. One slot is enough to explain a problem.
const MAX_SLOTS: usize = 50;
/// Time between two examinations of a service that is updated automatically when its image changes.
const IMAGE_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Time between two examinations of a problem that names the age of a backup.
pub(super) const AGE_INTERVAL: Duration = Duration::from_secs(60);
/// Time between two examinations of a service whose clients wait for its new version.
const ADMISSION_INTERVAL: Duration = Duration::from_secs(15);
/// Time between two examinations of a route to a node's network, which depends on all nodes with a proxy.
const HOST_ROUTE_INTERVAL: Duration = Duration::from_secs(15);
/// Signal of `wharf kill`.
const SIGKILL: u8 = 9;
/// Kinds of problems that an unavailable node can cause. A program that keeps failing would fail on any node.
const KINDS_CAUSED_BY_NODES: [Kind; 3] = [Kind::NoNode, Kind::ServiceWaiting, Kind::SlowStart];

/// Node that cannot run tasks.
pub(super) struct Absence<'a>(&'a Node);

impl Absence<'_> {
    /// Names the node in a problem, so that the node's own problem is shown as the cause. A drained node has
    /// no problem of its own, so the problem is marked as planned work instead.
    pub(super) fn explain(&self, problem: &mut Problem) {
        problem.node.clone_from(&self.0.name);
        if self.0.availability == Availability::Drained {
            Work::Drain.name().clone_into(&mut problem.planned);
        }
    }
}

/// Returns the first of these nodes that cannot run tasks.
pub(super) fn find_absent_node(state: &State, nodes: impl Iterator<Item = NodeId>) -> Option<Absence<'_>> {
    let is_absent = |node: &&Arc<Node>| {
        node.status.state != NodeState::Ready
            || node.must_release_tasks()
            || !node.description.trouble.is_empty()
    };
    nodes.filter_map(|id| state.node(id)).find(is_absent).map(|node| Absence(node))
}

/// Finds the problems of a service. `has_route` tells whether a route of the reverse proxy leads to it.
pub(super) fn examine_service(
    state: &State,
    service: &Service,
    has_route: bool,
    now: Timestamp,
) -> Examination {
    if state.is_stopped(service) {
        return Examination::from(Vec::<Problem>::new());
    }
    // Select the slots that may explain a problem.
    let mut slots = Vec::new();
    let mut task_count = 0;
    for (_, mut tasks) in state.slots_of(service.id) {
        task_count += tasks.len();
        if runs_after_repair(&tasks) {
            tasks.retain(|task| !task.is_final());
        }
        if !is_slot_healthy(state, service, &tasks, now) {
            slots.push(tasks);
        }
    }
    // Slots whose latest task has ended or is a restart come first (`false` sorts first). Within each group,
    // the slot whose task has been in its state for the longest time comes first.
    slots.sort_by_key(|tasks| {
        tasks.last().map(|last| (last.restarts == 0 && !last.is_final(), last.status.since))
    });
    slots.truncate(MAX_SLOTS);
    let tasks: Vec<_> = slots.iter().flatten().map(|task| convert_task(state, task)).collect();
    let view = convert_service(state, service);
    let mut problem = find_service_problem(&view, &tasks, now)
        .or_else(|| find_ended_server(&view, &tasks, has_route))
        .or_else(|| wharf_diagnosis::find_long_migration(state, service, now));
    // Name an unavailable node as the cause, if it can cause this kind of problem or a task was lost with its
    // node.
    let nodes = slots.iter().flat_map(|tasks| list_nodes_of_slot(state, tasks));
    let has_lost_task = || slots.iter().filter_map(|tasks| tasks.last()).any(|task| task.lost);
    if let Some(problem) = &mut problem
        && (problem.kind().is_some_and(|kind| KINDS_CAUSED_BY_NODES.contains(&kind)) || has_lost_task())
        && let Some(absence) = find_absent_node(state, nodes)
    {
        absence.explain(problem);
    }
    // Add the advice that is specific to the kind of problem.
    let mut mentions_backup_age = false;
    match &mut problem {
        Some(problem) if problem.kind() == Some(Kind::NoNode) => {
            let last_tasks = slots.iter().filter_map(|tasks| tasks.last());
            let waits = last_tasks.filter_map(|task| state.find_wait(task));
            if let Some(obstacle) = choose_obstacle(waits, view.unplaceable) {
                explain_unplaced(problem, state, &obstacle, now);
                mentions_backup_age =
                    matches!(obstacle, Obstacle::StrandedVolume(_) | Obstacle::PinnedToAbsentNode(_));
            } else {
                wharf_diagnosis::explain_demands(problem, state, service);
            }
        }
        Some(problem) if problem.kind() == Some(Kind::UpdateRolledBack) => {
            explain_rollback(problem, state, service);
        }
        Some(problem) if service.spec.mode.is_job() => excuse_stopped_job(state, problem),
        Some(problem) if problem.kind() == Some(Kind::ServiceFailing) => {
            suspect_update(problem, state, service, now);
        }
        Some(problem) if problem.kind() == Some(Kind::UpdateStopped) => {
            offer_way_back(problem, state, service);
        }
        _ => {}
    }
    if let Some(problem) = &mut problem {
        wharf_diagnosis::drop_failed_versions(problem, state, service);
        wharf_diagnosis::explain_point(problem, state, service);
        offer_start(problem, state, service);
    }
    problem.take_if(|problem| wharf_diagnosis::is_excused_by_point(problem, state, service));
    // `None` unless the service is updated automatically when its image changes.
    let image_update = assess(state, service, now);
    let deadlines = [
        mentions_backup_age.then(|| now.plus(AGE_INTERVAL)),
        find_next_deadline(&view, &tasks, now),
        state.awaits_admission(service).then(|| now.plus(ADMISSION_INTERVAL)),
        image_update.is_some().then(|| now.plus(IMAGE_INTERVAL)),
        has_host_route(state, &service.name.service, &service.spec).then(|| now.plus(HOST_ROUTE_INTERVAL)),
    ];
    let of_image =
        image_update.and_then(|image_update| find_image_problem(state, service, &image_update, now));
    let of_files = wharf_problems::find_replaced_file_problem(state, service);
    let of_ports = wharf_problems::find_open_database_problem(state, service)
        .into_iter()
        .chain(wharf_diagnosis::find_plain_route(state, service));
    Examination {
        problems: problem.into_iter().chain(of_image).chain(of_files).chain(of_ports).collect(),
        deadline: deadlines.into_iter().flatten().min(),
        tasks: task_count,
    }
}

/// Puts the start of a stopped dependency before the other remedies, because that is the likely cause.
fn offer_start(problem: &mut Problem, state: &State, service: &Service) {
    let mut stopped = state.list_stopped_services(&service.name.stack);
    if let Some(needed) = stopped.find(|other| service.spec.depends_on.contains_key(&*other.name.service)) {
        let name = needed.name.to_string();
        let text = format!("It depends on {name}, which is stopped. Start that:");
        problem.remedies.insert(0, Remedy::new(text, &CommandLine::wharf(["start", name.as_str()])));
    }
}

/// Returns the obstacle that the advice is about, because a problem has only one. `is_unplaceable` says that
/// no node meets the service's own placement rules.
fn choose_obstacle<'a>(waits: impl Iterator<Item = Wait<'a>>, is_unplaceable: bool) -> Option<Obstacle<'a>> {
    let obstacles = waits.filter_map(|wait| match wait {
        Wait::Node { obstacle: Some(Obstacle::WritersTogether), .. } if is_unplaceable => None,
        Wait::Node { obstacle, .. } => obstacle,
        _ => None,
    });
    obstacles.min_by_key(|obstacle| match obstacle {
        Obstacle::StrandedVolume(_) | Obstacle::PinnedToAbsentNode(_) => 0,
        Obstacle::BusyVolume => 1,
        _ => 2,
    })
}

/// Lowers the failure of a job to a warning if it was killed on purpose, or stopped by a drain or a shutdown.
/// The problem remains, because the job's work is still missing.
fn excuse_stopped_job(state: &State, problem: &mut Problem) {
    let task = find_logged_task(problem).and_then(|id| state.task(id.parse().ok()?));
    // Users are advised to send SIGKILL to a job that hangs. So a SIGKILL counts as intended, unless a failed
    // health check or the OOM killer has caused it.
    let exit = task.filter(|task| !task.status.unhealthy).and_then(|task| task.status.exit);
    if problem.kind() == Some(Kind::JobFailed)
        && exit.is_some_and(|exit| exit.signal == Some(SIGKILL) && !exit.oom_killed)
    {
        Severity::Warning.name().clone_into(&mut problem.severity);
    }
    let work = match task.and_then(|task| task.stop_reason) {
        Some(StopReason::NodeDrained) => Work::Drain,
        Some(StopReason::NodeShutDown) => Work::Shutdown,
        _ => return,
    };
    work.name().clone_into(&mut problem.planned);
    Severity::Warning.name().clone_into(&mut problem.severity);
}

/// Returns whether the first task after a restore or a stop of its service runs. Its data may have been
/// repaired, so the earlier failures of the slot only count again if this task fails, too.
fn runs_after_repair(tasks: &[&Arc<Task>]) -> bool {
    let [.., stopped, last] = tasks else { return false };
    last.status.state == TaskState::Running
        && matches!(stopped.stop_reason, Some(StopReason::VolumeHeld | StopReason::ServiceStopped))
}

/// Returns whether a slot can be skipped, because it explains no problem. `tasks` are sorted from old to new.
fn is_slot_healthy(state: &State, service: &Service, tasks: &[&Arc<Task>], now: Timestamp) -> bool {
    let is_healthy = |task: &Task| {
        let node = task.node.and_then(|node| state.node(node));
        // A task is settled if it runs, or if it has ended and cannot be part of a current crash loop.
        is_settled(task, now)
            && (task.is_final() || node.is_some_and(|node| node.status.state == NodeState::Ready))
    };
    match tasks.last() {
        // The latest task has ended and was not replaced. That is only normal for a job that has succeeded.
        Some(last) if last.is_final() => {
            last.status.state == TaskState::Complete && service.spec.mode.is_job()
        }
        // The task of a scheduled job is always needed, because it shows when the run really started.
        Some(_) if service.spec.schedule.is_some() => false,
        _ => tasks.iter().all(|task| is_healthy(task)),
    }
}

/// Returns the node that a slot has last had, and the nodes with its volumes.
fn list_nodes_of_slot(state: &State, tasks: &[&Arc<Task>]) -> Vec<NodeId> {
    let names = tasks.last().map(|task| state.volumes_of(task)).unwrap_or_default();
    let of_volumes =
        names.iter().filter_map(|name| state.volume(name)).flat_map(|volume| volume.data.list_homes());
    // After a failover, the slot would not go back to its last node, so it does not wait for that.
    let has_failed_over = |node: &NodeId| {
        let mut volumes = names.iter().filter_map(|name| state.volume(name));
        volumes.any(|volume| volume.standby.as_ref().is_some_and(|record| record.order.writer != *node))
    };
    let last = tasks.iter().rev().find_map(|task| task.node);
    let mut nodes = Vec::from_iter(last.filter(|node| !has_failed_over(node)));
    nodes.extend(of_volumes);
    nodes
}

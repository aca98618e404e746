//! Rules for services at the end of a run. At rest, tasks and rollouts may wait, and no rule asks why. Once
//! the causes are lifted, nothing may wait.
//!
//! A slot is a position of a service, such as its second replica. The tasks of a slot replace one another.

use std::collections::BTreeMap;
use wharf_model::{
    DesiredState, KEPT_EXECUTIONS, Mode, NodeState, RestartCondition, RolloutState, Service, Slot, Task,
    TaskState, ids::NodeId,
};
use wharf_replicated::{
    current_tasks::CurrentTasks,
    feasibility::{Candidate, check_eligibility, check_placement_rules},
    state::State,
};

/// Number of ended tasks that a slot keeps.
const MAX_ENDED_TASKS: usize = 5;

/// `Err` describes the first difference.
type CheckResult = Result<(), String>;

fn ensure(holds: bool, detail: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(detail()) }
}

/// Checks that a resting service waits for nothing, and that each slot runs its template or has completed.
///
/// # Errors
/// Describes the first difference.
pub fn check_running_service(state: &State, service: &Service) -> CheckResult {
    let name = &service.name;
    ensure(has_ended_rollout(service), || format!("{name} has an open rollout: {:?}", service.rollout))?;
    ensure(service.unplaced.is_empty(), || format!("{name} lacks nodes: {:?}", service.unplaced))?;
    for task in state.tasks_of(service.id).filter(|task| !task.is_final()) {
        ensure(task.is_wanted() && task.status.state == TaskState::Running, || {
            format!("{name}: task {} is {}: {}", task.id, task.status.state, task.status.message)
        })?;
    }
    let lacking = list_lacking_slots(state, service);
    ensure(lacking.is_empty(), || format!("{name} has no present task in {lacking:?}"))
}

/// Returns whether the restart policy of a service has left a slot without a task of its template.
#[must_use]
pub fn has_given_up(state: &State, service: &Service) -> bool {
    list_lacking_slots(state, service).into_iter().any(|slot| {
        may_stay_empty(service, &Vec::from_iter(state.slot_tasks(service.id, slot).map(|task| &**task)))
    })
}

/// Returns the slots in which no task with the present settings is wanted, or has completed its job.
fn list_lacking_slots(state: &State, service: &Service) -> Vec<Slot> {
    let mut slots: Vec<Slot> = match service.spec.mode {
        // A rollback does not run a job again, and `runs` checks those with a schedule.
        _ if service.skips_run() || service.spec.has_runs() => Vec::new(),
        // Scaling down leaves gaps in the numbers.
        Mode::Replicated { .. } => state.slots_of(service.id).map(|(slot, _)| slot).collect(),
        Mode::ReplicatedJob { completions, .. } => (1..=completions).map(Slot::Replica).collect(),
        Mode::Global | Mode::GlobalJob => state.nodes().map(|node| Slot::Node(node.id)).collect(),
    };
    let current = CurrentTasks::new(state, service);
    let fills_slot = |task: &Task| {
        let is_done = service.spec.mode.is_job() && task.status.state == TaskState::Complete;
        current.is_equivalent_version(task.template_version) && (task.is_wanted() || is_done)
    };
    slots.retain(|slot| !state.slot_tasks(service.id, *slot).any(|task| fills_slot(task)));
    slots
}

fn has_ended_rollout(service: &Service) -> bool {
    let state = service.rollout.as_ref().map(|rollout| rollout.state);
    matches!(state, None | Some(RolloutState::Completed | RolloutState::RolledBack))
}

/// Checks that a service has no work left that could go on.
///
/// # Errors
/// Describes the first difference.
pub fn check_resting_service(state: &State, service: &Service) -> CheckResult {
    let name = &service.name;
    ensure(!service.removing, || format!("{name} was not removed"))?;
    let mut slots: BTreeMap<Slot, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks_of(service.id) {
        slots.entry(task.slot).or_default().push(task);
        let is_on_lost_node = task
            .node
            .and_then(|node| state.node(node))
            .is_some_and(|node| node.status.state == NodeState::Down);
        ensure(task.is_final() || task.is_wanted() || is_on_lost_node, || {
            format!("{name}: task {} does not stop", task.id)
        })?;
    }
    for (slot, tasks) in &slots {
        let ended = tasks.iter().filter(|task| task.is_final()).count();
        let is_scheduled = service.spec.schedule.is_some();
        ensure(ended <= MAX_ENDED_TASKS + if is_scheduled { 2 * KEPT_EXECUTIONS } else { 0 }, || {
            format!("{name}.{slot} keeps {ended} ended tasks")
        })?;
        for task in tasks.iter().filter(|task| task.is_wanted()) {
            check_task(state, service, task)?;
        }
    }
    check_mode(state, service, &slots)
}

/// Checks that a wanted task runs or is prepared on a suitable node, or that users are told why it has none.
fn check_task(state: &State, service: &Service, task: &Task) -> CheckResult {
    let id = task.id;
    let template = state.template_of(task).ok_or_else(|| format!("task {id} has no template"))?;
    let Some(node) = task.node else {
        return ensure(service.unplaced.contains_key(&task.template_version), || {
            format!("task {id} is pending without a reason")
        });
    };
    let node = state.node(node).ok_or_else(|| format!("task {id} is on a missing node"))?;
    let candidate = Candidate { template, service: service.id, slot: task.slot };
    // A task may stay on an unsuitable node in three cases. Some tasks of the service have no node, so its
    // rollout waits. The task has an older template, but its node meets the current one. Or the service is a
    // job, whose tasks may stay when the labels of a node change.
    let is_kept = !service.unplaced.is_empty()
        || CurrentTasks::new(state, service).contains(task)
        || service.spec.mode.is_job();
    ensure(is_kept || check_placement_rules(candidate, node) == Ok(()), || {
        format!("task {id} does not meet the requirements of its node")
    })?;
    ensure(!node.must_release_tasks(), || format!("task {id} is on a node that is drained or shuts down"))?;
    let is_resting = match task.status.state {
        TaskState::Ready => task.desired == DesiredState::Ready,
        TaskState::Running => !service.spec.mode.is_job() || service.spec.has_runs(),
        _ => false,
    };
    ensure(is_resting, || format!("task {id} is {}", task.status.state))
}

/// Checks that a service has the tasks that its mode requires.
fn check_mode(state: &State, service: &Service, slots: &BTreeMap<Slot, Vec<&Task>>) -> CheckResult {
    let name = &service.name;
    let is_filled =
        |tasks: &[&Task]| tasks.iter().any(|task| task.is_wanted()) || may_stay_empty(service, tasks);
    match service.spec.mode {
        // A rollback does not run a job again.
        _ if service.skips_run() => Ok(()),
        // Runs of all jobs may never pause at the same time, so a run only has to have a task.
        _ if service.spec.schedule.is_some() => {
            let has_task = slots.values().flatten().any(|task| task.is_wanted() || task.is_recoverable());
            ensure(has_task == service.running_execution().is_some(), || {
                format!("{name} has the run {:?}, and a task: {has_task}", service.running_execution())
            })
        }
        Mode::Replicated { replicas } => {
            ensure(slots.len() == replicas as usize, || format!("{name} has {} slots", slots.len()))?;
            let empty = slots.iter().find(|(_, tasks)| !is_filled(tasks));
            ensure(empty.is_none(), || format!("{name}.{:?} is empty", empty.map(|(slot, _)| slot)))?;
            check_rollout(state, service, slots)
        }
        Mode::Global => find_eligible_nodes(state, service).into_iter().try_for_each(|id| {
            let tasks = slots.get(&Slot::Node(id)).map_or(&[][..], Vec::as_slice);
            ensure(is_filled(tasks), || format!("{name} has no task on node {id}"))
        }),
        // A task that waits delays the later ones.
        Mode::ReplicatedJob { .. } => Ok(()),
        Mode::GlobalJob => find_eligible_nodes(state, service).into_iter().try_for_each(|id| {
            let tasks = slots.get(&Slot::Node(id)).map_or(&[][..], Vec::as_slice);
            ensure(is_filled(tasks) || has_completed(tasks), || format!("{name} is not done on {id}"))
        }),
    }
}

/// Returns the nodes on which a global service must have a task.
fn find_eligible_nodes(state: &State, service: &Service) -> Vec<NodeId> {
    let Some(template) = service.templates.get(&service.template_version) else { return Vec::new() };
    let is_eligible = |id: NodeId, node| {
        let candidate = Candidate { template: &template.spec, service: service.id, slot: Slot::Node(id) };
        check_eligibility(state, candidate, node).is_ok()
    };
    state.nodes().filter(|node| is_eligible(node.id, node)).map(|node| node.id).collect()
}

fn has_completed(tasks: &[&Task]) -> bool {
    tasks.iter().any(|task| task.status.state == TaskState::Complete)
}

/// Returns whether the restart policy allows the slot to have no active task.
fn may_stay_empty(service: &Service, tasks: &[&Task]) -> bool {
    let may_end = |task: &&Task| {
        let policy = service.templates.get(&task.template_version).map(|template| &template.spec.restart);
        // Without restarts, a lost task gets no successor either.
        (task.is_final()
            || (!task.is_wanted() && policy.is_some_and(|policy| policy.condition == RestartCondition::None)))
            && policy.is_some_and(|policy| {
                policy.condition != RestartCondition::Any || policy.max_attempts.is_some()
            })
    };
    tasks.iter().any(may_end)
}

/// Checks that every slot runs the new template, unless the rollout was stopped or cannot continue.
fn check_rollout(state: &State, service: &Service, slots: &BTreeMap<Slot, Vec<&Task>>) -> CheckResult {
    let current = CurrentTasks::new(state, service);
    let is_complete = has_ended_rollout(service);
    for tasks in slots.values() {
        let wanted: Vec<&&Task> = tasks.iter().filter(|task| task.is_wanted()).collect();
        let old_tasks =
            wanted.iter().filter(|task| !current.is_equivalent_version(task.template_version)).count();
        // With the order start-first, an old task keeps running if new ones have failed as often as allowed.
        let has_given_up = tasks.iter().any(|task| {
            task.template_version == service.template_version
                && (task.is_final() || state.is_interrupted(task))
                && may_stay_empty(service, tasks)
        });
        ensure(!is_complete || old_tasks == 0 || has_given_up, || format!("{} has old tasks", service.name))?;
        let placed = wanted.iter().filter(|task| task.node.is_some()).count();
        ensure(!is_complete || placed <= 1, || format!("{} has {placed} tasks in a slot", service.name))?;
    }
    Ok(())
}

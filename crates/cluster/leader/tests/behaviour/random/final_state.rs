//! Rules for services after all failures have stopped. At rest, tasks and rollouts may wait, and no rule asks
//! why. Once the causes are lifted, nothing may wait.

use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    Availability, DesiredState, Mode, NodeState, RestartCondition, RolloutState, Service, Slot, Task,
    TaskState, ids::NodeId,
};
use wharf_replicated::{
    current_tasks::CurrentTasks,
    feasibility::{Candidate, check_eligibility, check_placement_rules},
    state::State,
};

/// Checks that a resting service waits for nothing, and that each slot runs its template or has completed.
pub fn check_running_service(state: &State, service: &Service) {
    let runs = |task: &Task| task.is_wanted() && task.status.state == TaskState::Running;
    let faults = [
        (!has_ended_rollout(service), "the rollout does not end"),
        (!service.unplaced.is_empty(), "tasks have no node"),
        (state.tasks_of(service.id).any(|task| !task.is_final() && !runs(task)), "a task waits"),
        (!list_lacking_slots(state, service).is_empty(), "a slot has no present task"),
    ];
    for (is_present, fault) in faults {
        assert!(!is_present, "{}: {fault}\n{}", service.name, describe_services(state));
    }
}

pub fn describe_services(state: &State) -> String {
    let mut lines = Vec::new();
    for service in state.services() {
        lines.push(format!("{service:?}"));
        lines.extend(state.tasks_of(service.id).map(|task| format!("  {task:?}")));
    }
    lines.join("\n")
}

/// Returns true if the restart policy of a service has left a slot without a task of its template.
pub fn has_given_up(state: &State, service: &Service) -> bool {
    list_lacking_slots(state, service).into_iter().any(|slot| {
        may_stay_empty(service, &Vec::from_iter(state.slot_tasks(service.id, slot).map(|task| &**task)))
    })
}

/// Returns the slots in which no task with the present settings is wanted, or has completed its job.
fn list_lacking_slots(state: &State, service: &Service) -> Vec<Slot> {
    let mut slots: Vec<Slot> = match service.spec.mode {
        // A rollback does not run a job again.
        _ if service.skips_run() => Vec::new(),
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

/// Returns true if the task may still write data on a node that is down.
fn may_write(state: &State, service: &Service, task: &Task) -> bool {
    let node = task.node.and_then(|node| state.node(node));
    service.writes_data(task.template_version)
        && node.is_some_and(|node| node.status.state == NodeState::Down)
}

/// Checks that a service has no work left that could go on.
pub fn check_resting_service(state: &State, service: &Service) {
    assert!(!service.removing, "removed services are deleted");
    let current = CurrentTasks::new(state, service);
    let mut slots: BTreeMap<Slot, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks_of(service.id) {
        slots.entry(task.slot).or_default().push(task);
        assert!(
            task.is_final() || task.is_wanted() || may_write(state, service, task),
            "does not stop: {task:?}"
        );
    }
    for (slot, tasks) in &slots {
        assert!(
            // The default of `Limits::max_ended_tasks`.
            tasks.iter().filter(|task| task.is_final()).count() <= 5,
            "too many ended tasks are kept for {slot}"
        );
        for task in tasks.iter().filter(|task| task.is_wanted()) {
            let template = state.template_of(task).expect("templates in use are kept");
            match task.node {
                None => {
                    assert!(
                        service.unplaced.contains_key(&task.template_version),
                        "has no node and no reason: {task:?}"
                    );
                }
                Some(node) => {
                    let node = state.node(node).expect("nodes of tasks exist");
                    let candidate = Candidate { template, service: service.id, slot: task.slot };
                    // A task on an unsuitable node is kept until its successor has a node, and a task of a
                    // replicated job until it completes. For a current task of an older version, only the
                    // newest rules count.
                    let is_waiting = !service.unplaced.is_empty();
                    let is_kept = is_waiting || current.contains(task) || service.spec.mode.is_job();
                    assert!(is_kept || check_placement_rules(candidate, node) == Ok(()), "{task:?}");
                    assert_ne!(node.availability, Availability::Drained, "{task:?}");
                    let is_running = task.status.state == TaskState::Running;
                    let is_prepared = task.desired == DesiredState::Ready;
                    assert!(is_running || is_prepared || may_write(state, service, task), "{task:?}");
                }
            }
        }
    }
    match service.spec.mode {
        // A rollback does not run a job again.
        _ if service.skips_run() => {}
        Mode::Replicated { replicas } => {
            assert_eq!(slots.len(), replicas as usize, "{slots:#?}");
            let is_filled =
                |tasks: &[&Task]| tasks.iter().any(|task| task.is_wanted()) || may_stay_empty(service, tasks);
            assert!(slots.values().all(|tasks| is_filled(tasks)), "{slots:#?}");
            check_rollout(state, service, &slots);
        }
        Mode::Global => {
            let nodes: BTreeSet<NodeId> = state.nodes().map(|node| node.id).collect();
            for (slot, tasks) in &slots {
                assert!(matches!(slot, Slot::Node(id) if nodes.contains(id)), "{tasks:#?}");
            }
            for id in find_eligible_nodes(state, service) {
                let tasks = slots.get(&Slot::Node(id)).expect("every eligible node has a slot");
                assert!(
                    tasks.iter().any(|task| task.is_wanted()) || may_stay_empty(service, tasks),
                    "{tasks:#?}"
                );
            }
        }
        Mode::ReplicatedJob { completions, .. } => {
            assert!(slots.keys().all(|slot| *slot <= Slot::Replica(completions)));
        }
        Mode::GlobalJob => {
            for id in find_eligible_nodes(state, service) {
                let tasks = slots.get(&Slot::Node(id)).expect("every eligible node has a slot");
                let is_waiting = tasks.iter().any(|task| task.is_wanted());
                assert!(is_waiting || has_completed(tasks) || may_stay_empty(service, tasks), "{tasks:#?}");
            }
        }
    }
}

fn find_eligible_nodes(state: &State, service: &Service) -> Vec<NodeId> {
    let template = &service.templates[&service.template_version].spec;
    let is_eligible = |id: NodeId, node| {
        check_eligibility(state, Candidate { template, service: service.id, slot: Slot::Node(id) }, node)
            .is_ok()
    };
    state.nodes().filter(|node| is_eligible(node.id, node)).map(|node| node.id).collect()
}

fn has_completed(tasks: &[&Task]) -> bool {
    tasks.iter().any(|task| task.status.state == TaskState::Complete)
}

/// Returns true if the restart policy allows the slot to have no running task.
fn may_stay_empty(service: &Service, tasks: &[&Task]) -> bool {
    let may_stay_ended = |task: &&&Task| {
        let policy = &service.templates[&task.template_version].spec.restart;
        // Without restarts, a lost task gets no successor either.
        (task.is_final() || (!task.is_wanted() && policy.condition == RestartCondition::None))
            && (policy.condition != RestartCondition::Any || policy.max_attempts.is_some())
    };
    tasks.iter().any(|task| may_stay_ended(&task))
}

/// Checks that every slot runs the current template, unless the rollout was paused or cannot continue.
fn check_rollout(state: &State, service: &Service, slots: &BTreeMap<Slot, Vec<&Task>>) {
    let is_complete = has_ended_rollout(service);
    let current = CurrentTasks::new(state, service);
    for tasks in slots.values() {
        let wanted: Vec<&&Task> = tasks.iter().filter(|task| task.is_wanted()).collect();
        let outdated =
            wanted.iter().filter(|task| !current.is_equivalent_version(task.template_version)).count();
        // With start-first, the previous task continues if the new ones have used up their restart attempts.
        let has_failed = tasks.iter().any(|task| {
            task.template_version == service.template_version
                && (task.is_final() || state.is_interrupted(task))
                && may_stay_empty(service, tasks)
        });
        assert!(!is_complete || outdated == 0 || has_failed, "{:?} {tasks:#?}", service.rollout);
        let placed = wanted.iter().filter(|task| task.node.is_some()).count();
        assert!(!is_complete || placed <= 1, "{tasks:#?}");
    }
}

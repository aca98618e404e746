//! Checks of the final state, after all failures have stopped.

use crate::world::World;
use std::collections::{BTreeMap, BTreeSet};
use wharf_cluster::{
    current_tasks::CurrentTasks,
    dependency,
    feasibility::{Candidate, check_eligibility, check_placement_rules, lacks_matching_node},
    ids::NodeId,
    model::{Availability, Mode, NodeState, RestartCondition, Service, Slot, Task, TaskState},
    orchestrator::{Scope, reconcile},
    scheduler::schedule,
    state::State,
};

/// Stops all failures, waits until the cluster is idle, and checks its state.
pub fn check(world: &mut World) {
    world.failing = false;
    // Half of the disconnected nodes return, and the others are declared down. All connected nodes are ready.
    for (index, node) in world.agents.keys().copied().enumerate().collect::<Vec<_>>() {
        if world.agents[&node].connected || index % 2 == 0 {
            world.return_node(node);
        } else {
            world.set_node(node, NodeState::Down);
        }
    }
    // Agents report that they have deleted the removed volumes.
    for node in world.agents.keys().copied().collect::<Vec<_>>() {
        world.delete_volumes(node);
    }
    world.run_until_idle();
    let changes = reconcile(&world.state, &Scope::All, world.now, &world.limits);
    assert_eq!(
        (changes.commands, changes.later_reconciliations),
        (vec![], vec![]),
        "the orchestrators are idle"
    );
    assert_eq!(schedule(&world.state).commands(), [], "the scheduler is idle");
    for service in world.state.services() {
        assert!(!service.removing, "removed services are deleted");
        let is_updating = service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active());
        let has_unmet_dependency = dependency::find_unmet(&world.state, service).is_some();
        // The rollout of a job ends with its run. That of a global job needs a node, and waits for lost ones.
        let awaits_node = service.spec.mode == Mode::GlobalJob
            && (!has_eligible_node(&world.state, service) || has_task_on_lost_node(&world.state, service));
        let is_waiting = has_unmet_dependency
            || !service.unplaced.is_empty()
            || awaits_node
            || has_blocked_task(&world.state, service)
            || lacks_matching_node(&world.state, service);
        let tasks = || Vec::from_iter(world.state.tasks_of(service.id));
        assert!(!is_updating || is_waiting, "the rollout does not end: {:?} of {service:?}", tasks());
        check_service(&world.state, service);
    }
    check_agents(world);
}

fn has_task_on_lost_node(state: &State, service: &Service) -> bool {
    let mut nodes = state.tasks_of(service.id).filter(|task| !task.is_final()).filter_map(|task| task.node);
    nodes.any(|node| state.node(node).is_some_and(|node| node.status.state == NodeState::Down))
}

fn has_eligible_node(state: &State, service: &Service) -> bool {
    state.nodes().any(|node| {
        let candidate =
            Candidate { template: &service.spec.template, service: service.id, slot: Slot::Node(node.id) };
        check_eligibility(state, candidate, node).is_ok()
    })
}

/// Returns true if the task may still write data on a node that is down.
fn may_write(state: &State, service: &Service, task: &Task) -> bool {
    let node = task.node.and_then(|node| state.node(node));
    service.writes_data(task.template_version)
        && node.is_some_and(|node| node.status.state == NodeState::Down)
}

fn has_blocked_task(state: &State, service: &Service) -> bool {
    state.tasks_of(service.id).any(|task| task.is_wanted() && awaits_held_update(state, task))
}

/// Returns true if a task waits for one that stays in its slot, or on its data, while an update cannot go on.
fn awaits_held_update(state: &State, task: &Task) -> bool {
    let blocking = state.find_blocking_task(task.into()).and_then(|other| state.service(other.service));
    blocking.is_some_and(|service| {
        service.unplaced.contains_key(&service.template_version)
            || (service.id != task.service
                && (service.is_paused()
                    || lacks_matching_node(state, service)
                    || dependency::find_unmet(state, service).is_some()))
    })
}

/// Checks that a service has the tasks that its spec declares, or a reason why some are missing.
fn check_service(state: &State, service: &Service) {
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
                    let may_wait = may_write(state, service, task) || awaits_held_update(state, task);
                    assert!(is_running || may_wait, "{task:?}");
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
            for number in 1..=completions {
                let tasks = slots.get(&Slot::Replica(number)).map_or(&[][..], Vec::as_slice);
                // A task that cannot start delays the tasks after it.
                let is_waiting = !service.unplaced.is_empty() || has_blocked_task(state, service);
                assert!(
                    is_waiting || has_completed(tasks) || may_stay_empty(service, tasks),
                    "{number} {slots:#?}"
                );
            }
            assert!(slots.keys().all(|slot| *slot <= Slot::Replica(completions)));
        }
        Mode::GlobalJob => {
            for id in find_eligible_nodes(state, service) {
                let tasks = slots.get(&Slot::Node(id)).expect("every eligible node has a slot");
                let is_waiting = tasks
                    .iter()
                    .any(|task| task.is_wanted() && (task.node.is_none() || awaits_held_update(state, task)));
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
    use wharf_cluster::model::RolloutState::{Completed, RolledBack};
    let is_complete =
        service.rollout.as_ref().is_none_or(|rollout| matches!(rollout.state, Completed | RolledBack));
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

/// Checks that connected agents run exactly their assigned tasks.
fn check_agents(world: &World) {
    for agent in world.agents.values().filter(|agent| agent.connected) {
        let active: BTreeSet<_> =
            agent.tasks.iter().filter(|(_, state)| !state.is_final()).map(|(id, _)| *id).collect();
        let assigned: BTreeSet<_> = world.state.load(agent.node).tasks.iter().copied().collect();
        assert_eq!(active, assigned);
    }
}

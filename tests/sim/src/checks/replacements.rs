//! Check of the simulation: a running task is stopped only if a node can run its successor, the next task of
//! the same slot.

use super::{Check, Checked, ensure};
use std::collections::BTreeSet;
use wharf_model::{DesiredState, NodeState, Slot, Task, TaskState, ids::TaskId};
use wharf_replicated::{
    command::Command,
    feasibility::{Candidate, Locations, check_feasibility, check_placement_rules},
    state::State,
};

/// Checks commands that a leader proposes together, based on `state`.
///
/// # Errors
/// If a running task would stop although no node can run its successor.
pub fn check_replacements(state: &State, commands: &[Command]) -> Checked {
    let changes = commands.iter().filter_map(|command| match command {
        Command::SetDesired { tasks } => Some(tasks),
        _ => None,
    });
    let stopping =
        changes.flatten().filter(|(_, desired)| *desired > DesiredState::Running).map(|(id, _)| *id);
    let stopped: BTreeSet<TaskId> = stopping.collect();
    for id in &stopped {
        let Some(task) = state.task(*id) else { continue };
        // A canary has no successor, because the old task of its slot stays.
        let is_canary = state.service(task.service).is_some_and(|service| service.is_canary(task));
        if !task.is_wanted() || is_canary || task.status.state != TaskState::Running || must_move(state, task)
        {
            continue;
        }
        for template in successor_templates(state, task, &stopped, commands) {
            ensure(can_place(state, task, template), Check::StoppedWithoutReplacement, || {
                format!("task {id} stops, but no node can run its successor with template {template}")
            })?;
        }
    }
    Ok(())
}

/// Returns whether a task must stop even if no node can run its successor: it has no node, or its node is not
/// ready, is drained, shuts down or no longer meets the requirements of the task. Most tasks stay on a
/// node that no longer meets their requirements until another node can run them. Only tasks of paused
/// services and tasks with a fixed node must stop.
fn must_move(state: &State, task: &Task) -> bool {
    let Some(node) = task.node.and_then(|node| state.node(node)) else { return true };
    let misplaced = state.template_of(task).is_some_and(|template| {
        check_placement_rules(Candidate { template, service: task.service, slot: task.slot }, node).is_err()
    });
    let is_paused = state.service(task.service).is_some_and(|service| service.is_paused());
    // Such a task stops with the task whose namespaces it uses.
    let is_guest =
        state.template_of(task).is_some_and(|template| !template.container.shared_namespaces.is_empty());
    // Such a task would go on with a copy of data that another node has.
    let lacks_directory = state
        .template_of(task)
        .is_some_and(|template| state.find_directory_elsewhere(&template.container, node.id).is_some());
    node.status.state != NodeState::Ready
        || lacks_directory
        || is_guest
        || node.must_release_tasks()
        || (misplaced && (is_paused || matches!(task.slot, Slot::Node(_))))
}

/// Returns the template versions of the successors of `task`, including the successors that `commands`
/// create. Returns none if a successor already has a node.
fn successor_templates(
    state: &State,
    task: &Task,
    stopped: &BTreeSet<TaskId>,
    commands: &[Command],
) -> Vec<u64> {
    let successors = state
        .slot_tasks(task.service, task.slot)
        .filter(|successor| successor.id > task.id && successor.is_wanted());
    let successors = successors.filter(|successor| !stopped.contains(&successor.id));
    let successors: Vec<&Task> = successors.map(|successor| &**successor).collect();
    if successors.iter().any(|successor| successor.node.is_some()) {
        return Vec::new();
    }
    let created = commands.iter().filter_map(|command| match command {
        Command::CreateTasks { tasks } => Some(tasks),
        _ => None,
    });
    let created =
        created.flatten().filter(|new_task| new_task.service == task.service && new_task.slot == task.slot);
    successors
        .into_iter()
        .map(|successor| successor.template_version)
        .chain(created.map(|new_task| new_task.template_version))
        .collect()
}

/// Returns whether a node can run a successor of `previous` with this template version, once `previous` has
/// stopped.
fn can_place(state: &State, previous: &Task, version: u64) -> bool {
    // Without the service or the template, there is nothing to check.
    let Some(service) = state.service(previous.service) else { return true };
    let Some(template) = service.templates.get(&version) else { return true };
    let candidate = Candidate { template: &template.spec, service: service.id, slot: previous.slot };
    let locations = Locations::new(state);
    state.nodes().any(|node| {
        let mut load = state.load(node.id);
        if let Some(template) = state.template_of(previous) {
            load.remove_task(previous.id, previous.service, template);
        }
        check_feasibility(candidate, node, &load, &locations).is_ok()
    })
}

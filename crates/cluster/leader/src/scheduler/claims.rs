//! Claims the capacity that a preemption frees for the preempting tasks. Preempted tasks need time to stop,
//! and end one after the other. If another task took their capacity meanwhile, they would have stopped in
//! vain.
//!
//! The *view* is the scheduler's working copy of the nodes and their loads. A *claim* adds a task to the load
//! of a node in the view, beside the tasks that still have to leave. So no other task gets the capacity,
//! neither now nor by a later claim. Each run of the scheduler has a new view, and calls in this order:
//!
//! 1. `renew_claims` repeats the claims of earlier runs, which the state records in `Task::claimed_node`.
//! 2. `take_claimed_capacity` ends the claims of a group when it is that group's turn, and places the tasks
//!    whose capacity has become free.
//! 3. `claim` makes a new claim if the module `preemption` finds capacity for a task that is still unplaced.
//!
//! A *group* is the tasks of one service and template version that have no node. A *position* is the index of
//! a node in the view.

use super::{Decisions, MAX_PLACEMENTS, cluster_view::ClusterView, group::Group};
use crate::orchestrator::find_unreplaced_tasks;
use std::collections::BTreeSet;
use wharf_model::{
    DesiredState, Mode, NodeState, Task, TaskState,
    ids::{ServiceId, TaskId},
};
use wharf_replicated::{
    feasibility::{compute_allocation, is_protected},
    sleep::ReservedCapacity,
    state::NodeLoad,
};

/// What the current run of the scheduler has decided about capacity, as far as the loads do not show it. The
/// claims themselves are not stored here, but as tasks in the loads.
#[derive(Clone, Default)]
pub(super) struct Claims {
    /// Tasks that will stop because of this run's preemptions: the victims, and the tasks that the preempting
    /// tasks replace.
    pub(super) leaving: BTreeSet<TaskId>,
    /// Tasks whose capacity goes to the next task of their own slot (`ClusterView::reserve_for_successor`),
    /// so that no other task can claim it.
    pub(super) promised: BTreeSet<TaskId>,
    /// Capacity that the module `sleepers` has added to the loads, for services that have scaled to zero.
    pub(super) reserved_capacity: Vec<ReservedCapacity>,
}

/// Returns the load that the node at `position` will have when its leaving tasks have ended. Promised tasks
/// stay in the load, because their successors take their place.
pub(super) fn predict_load(view: &ClusterView<'_>, position: usize) -> NodeLoad {
    let state = view.state();
    let entry = &view.entries()[position];
    let mut load = NodeLoad::clone(&entry.load);
    for task in state.list_live_tasks(entry.node.id) {
        // The task was already asked to stop (`Shutdown` or `Remove`), or this run will ask it to.
        let is_leaving = task.desired > DesiredState::Running || view.claims.leaving.contains(&task.id);
        if is_leaving && !view.claims.promised.contains(&task.id) {
            state.release_capacity(&mut load, task);
        }
    }
    load
}

/// Returns the previous tasks of the slot of `task` that run on the node at `position`, and may stop to free
/// their capacity for `task`.
pub(super) fn list_replaced<'a>(
    group: &Group<'a>,
    view: &ClusterView<'_>,
    position: usize,
    task: &Task,
) -> Vec<&'a Task> {
    let node = view.entries()[position].node.id;
    let is_replaced = |previous: &&Task| {
        previous.node == Some(node) && previous.is_wanted() && !group.must_continue(view, position, previous)
    };
    group.previous_tasks(task).map(|previous| &**previous).filter(is_replaced).collect()
}

/// Claims the node at `position` for a task of `group`, if it fits once the leaving tasks and the tasks that
/// it replaces have ended.
///
/// Does nothing if the task does not fit. Callers need not know that: `take_claimed_capacity` can end a claim
/// that was never made, and checks the node again before it places the task.
pub(super) fn claim(group: &Group<'_>, view: &mut ClusterView<'_>, position: usize, task: &Task) {
    let mut load = predict_load(view, position);
    let candidate = group.candidate(task.slot);
    for previous in list_replaced(group, view, position, task) {
        group.state.release_capacity(&mut load, previous);
    }
    if let Ok(allocation) =
        compute_allocation(candidate, view.entries()[position].node, &load, view.locations())
    {
        let load = view.load_mut(position);
        load.add_task(task.id, task.service, group.template);
        load.assign_devices(task.id, allocation.as_ref());
    }
}

/// Claims the capacity that earlier preemptions have freed, before any of the `groups` is placed.
pub(super) fn renew_claims(view: &mut ClusterView<'_>, groups: &[Group<'_>]) {
    let state = view.state();
    if !state.has_priorities() {
        return;
    }
    for group in groups {
        let claimed = list_claimed(group, view);
        // A group that waits for another service claims no capacity, because that service may need it.
        if !claimed.is_empty() && group.state.find_service_wait(group.service, group.version).is_none() {
            for (task, position) in claimed {
                claim(group, view, position, task);
            }
        }
    }
    // The tasks to place include successors of preempted tasks. These must not get their old capacity back
    // while a task of their preemptor (the service that has preempted them) is restarted.
    let successors = groups
        .iter()
        .filter(|group| group.has_replacements)
        .flat_map(|group| group.tasks().take(MAX_PLACEMENTS));
    let preemptors: BTreeSet<ServiceId> = successors.filter_map(|task| state.find_preemptor(task)).collect();
    for service in preemptors {
        claim_for_restarts(view, service);
    }
}

/// Claims the capacity of a service's tasks that have failed and will be restarted, for the whole run.
/// Otherwise the tasks that the service has preempted would return after each failure, only to be preempted
/// again.
fn claim_for_restarts(view: &mut ClusterView<'_>, id: ServiceId) {
    let state = view.state();
    let Some(service) = state.service(id) else { return };
    if service.removing || service.stop.is_some() || !matches!(service.spec.mode, Mode::Replicated { .. }) {
        return;
    }
    let template = &service.spec.template;
    let has_failed = |task: &Task| match task.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        TaskState::Complete => service.spec.always_restarts_with(template),
        _ => false,
    };
    // Find the slots whose newest task has failed with the current template, and has no successor yet.
    let failed = state.slots_of(id).filter_map(|(_, tasks)| {
        let last = *tasks.last()?;
        // When the orchestrator replaces a task, it sets the task's desired state to `Shutdown` or later. A
        // lost task has already handed its slot to another task.
        let still_has_slot = last.desired <= DesiredState::Running && !last.lost;
        let awaits_restart =
            has_failed(last) && still_has_slot && last.template_version == service.template_version;
        (awaits_restart && !tasks.iter().any(|task| task.is_wanted())).then_some(last)
    });
    let failed: Vec<_> = failed.collect();
    if failed.is_empty() {
        return;
    }
    // The orchestrator will create no successor for these tasks, for example because the restart policy has
    // given up. So their slots need no capacity.
    let given_up = find_unreplaced_tasks(state, service);
    for task in failed {
        let is_given_up = state.slot_tasks(id, task.slot).any(|other| given_up.contains(&other.id));
        if let Some(position) = task.node.and_then(|node| view.find(node))
            && !is_given_up
        {
            let load = view.load_mut(position);
            load.add_task(task.id, id, template);
            load.assign_devices(task.id, task.allocation.as_ref());
        }
    }
}

/// Ends the claims of a group, and places the tasks whose claimed capacity is free. Returns these tasks.
pub(super) fn take_claimed_capacity(
    group: &Group<'_>,
    view: &mut ClusterView<'_>,
    decisions: &mut Decisions,
) -> BTreeSet<TaskId> {
    let claimed = list_claimed(group, view);
    // A task would otherwise compete with its own claim in the check below. If no claim was made for a task,
    // the task is not in the load, and releasing it changes nothing.
    for (task, position) in &claimed {
        group.state.release_capacity(view.load_mut(*position), task);
    }
    let mut placed = BTreeSet::new();
    for (task, position) in claimed {
        let candidate = group.candidate(task.slot);
        if decisions.placed.len() < MAX_PLACEMENTS && view.check(position, candidate).is_ok() {
            decisions.placed.push((task.id, view.place_task(position, task.id, candidate)));
            placed.insert(task.id);
        }
    }
    placed
}

/// Returns the tasks of a group for which others were preempted, each with the position of that node.
fn list_claimed<'g>(group: &'g Group<'_>, view: &ClusterView<'_>) -> Vec<(&'g Task, usize)> {
    if !group.state.has_priorities() {
        return Vec::new();
    }
    group
        .tasks()
        .take(MAX_PLACEMENTS)
        .filter_map(|task| Some((task, view.find(task.claimed_node?)?)))
        .collect()
}

/// Returns whether a group is placed before all priorities. That is the case if it replaces tasks that are
/// protected from preemption, such as those with data, and at least one of their nodes is still usable.
/// Otherwise, a waiting task with a high priority would take the capacity of a database during its update.
pub(super) fn precedes_all_priorities(group: &Group<'_>) -> bool {
    let state = group.state;
    let can_return = |task: &Task| {
        let node = state.find_last_placed(task).and_then(|previous| state.node(previous.node?));
        node.is_some_and(|node| node.status.state == NodeState::Ready && !node.must_release_tasks())
    };
    let replaces_long_running_tasks = group.has_replacements && !group.service.spec.mode.is_job();
    if !state.has_priorities() || !replaces_long_running_tasks {
        return false;
    }
    is_protected(state, group.service, group.template) && group.tasks().take(MAX_PLACEMENTS).any(can_return)
}

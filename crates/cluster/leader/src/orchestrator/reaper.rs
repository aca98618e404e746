//! Deletes the records of ended tasks that users no longer need, and of removed services without tasks. Marks
//! tasks as orphaned whose nodes have been down for too long: they count as ended, so that they can be
//! replaced or deleted.

use super::{
    context::{Context, SlotTasks},
    reconciliation::ReconciliationBuilder,
    replacement::{self, Prospect},
    stop_order,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use wharf_model::{DesiredState, MAX_COUNTED_RESTARTS, NodeState, Service, Task, ids::TaskId};

/// Time for which a task stays after it has got an image volume with an unusual name.
const NAMING_TIME: Duration = Duration::from_secs(5);

/// Deletes ended tasks of a service: the oldest ones, and those that are marked for removal, unless they
/// have the files of a sleeping service. Also marks lost tasks as orphaned.
pub(super) fn delete_ended_tasks(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    let max_kept = find_max_kept_tasks(context);
    for slot in context.slots() {
        let ended = slot.tasks.iter().copied().filter(|task| task.is_final());
        let (removed, history): (Vec<_>, Vec<_>) =
            ended.partition(|task| task.desired == DesiredState::Remove);
        let removed =
            removed.into_iter().filter(|task| !context.state.sleeps_with_files(context.service, task));
        let mut needed = select_tasks_of_executions(context.service, &history);
        needed.extend(select_tasks_with_data(&history));
        // The tasks are sorted from the oldest to the newest, so the newest `max_kept` stay.
        let oldest = &history[..history.len().saturating_sub(max_kept)];
        if !oldest.is_empty() {
            let is_surplus =
                |task: &Task| oldest.iter().any(|old| old.id == task.id) && !needed.contains(&task.id);
            let of_replacement = select_tasks_of_replacement(context, &slot, is_surplus, changes);
            needed.extend(of_replacement);
        }
        let surplus = oldest.iter().copied().filter(|task| !needed.contains(&task.id));
        for task in removed.chain(surplus) {
            if !wait_for_naming(context, task, changes) {
                changes.delete_task(task);
            }
        }
        for task in slot.tasks.iter().filter(|task| !task.is_final()) {
            orphan_lost_task(context, task, changes);
        }
    }
}

/// Returns the tasks that show that a slot uses the budget, and until when. They stay, however many
/// successors fail.
fn select_tasks_of_replacement(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    is_surplus: impl Fn(&Task) -> bool,
    changes: &mut ReconciliationBuilder,
) -> Vec<TaskId> {
    let Some(open) = replacement::find(context, slot) else { return Vec::new() };
    if open.prospect == Prospect::Awaited {
        changes.reconcile_at(context.service.id, open.deadline);
    } else if is_surplus(open.previous) {
        // The first attempt must not go before the previous task, or the deadline would begin anew.
        return Vec::new();
    }
    open.first_attempt.into_iter().chain([open.previous]).map(|task| task.id).collect()
}

/// Returns the first and the last attempt of each recorded execution (run) of a job, among the `ended` tasks
/// of a slot. These tasks are kept, because their logs are deleted with them.
fn select_tasks_of_executions(service: &Service, ended: &[&Arc<Task>]) -> Vec<TaskId> {
    // Both maps have the number of the execution as their key.
    let mut first_attempts: BTreeMap<u64, TaskId> = BTreeMap::new();
    let mut last_attempts: BTreeMap<u64, TaskId> = BTreeMap::new();
    for task in ended {
        if let Some(execution) = service.find_execution(task) {
            first_attempts.entry(execution.number).or_insert(task.id);
            last_attempts.insert(execution.number, task.id);
        }
    }
    first_attempts.into_values().chain(last_attempts.into_values()).collect()
}

/// Returns those of the `ended` tasks of a slot that may have its data at the paths of an image. Nodes delete
/// the data of replicas with the task, so these stay, however many successors fail. A task takes the data
/// just before its start, so it is with the last one that has started, or the last one that was prepared.
fn select_tasks_with_data(ended: &[&Arc<Task>]) -> Vec<TaskId> {
    let prepared = ended.iter().rfind(|task| task.status.has_image_volumes);
    let started = ended.iter().rfind(|task| task.status.has_image_volumes && task.status.has_started());
    prepared.into_iter().chain(started).map(|task| task.id).collect()
}

/// Returns true, and asks for another reconciliation, if a task has just got an image volume with its id as a
/// suffix. Its node learns this name only with the task. Without it, the node would store the data under the
/// usual name, where no later task finds it.
fn wait_for_naming(context: &Context<'_>, task: &Task, changes: &mut ReconciliationBuilder) -> bool {
    let Some(volumes) = context.service.image_volumes.get(&task.slot) else { return false };
    let suffix = format!(".{}", task.id);
    let unusual = volumes.keys().filter(|name| name.ends_with(suffix.as_str()));
    let created = unusual.filter_map(|name| context.state.volume(name)).map(|volume| volume.created).max();
    match created.map(|created| created.plus(NAMING_TIME)) {
        Some(until) if until > context.now => {
            changes.reconcile_at(context.service.id, until);
            true
        }
        _ => false,
    }
}

/// Stops a service that is being removed, after the services that depend on it, and deletes it when it has no
/// tasks left.
pub(super) fn remove_service(context: &Context<'_>, changes: &mut ReconciliationBuilder) {
    let mut has_tasks = false;
    let delay = stop_order::find_removal_delay(context);
    if let Some(delay) = delay {
        delay.reconcile_afterwards(context, changes);
    }
    for task in context.state.tasks_of(context.service.id) {
        if delay.is_some() && stop_order::is_needed_by_dependents(context, task) {
            has_tasks = true;
            continue;
        }
        changes.set_desired(task, DesiredState::Remove);
        if task.is_final() {
            if wait_for_naming(context, task, changes) {
                has_tasks = true;
            } else {
                changes.delete_task(task);
            }
        } else if task.node.is_some() {
            has_tasks = true;
            orphan_lost_task(context, task, changes);
        } else {
            // A task without a node ends as soon as its desired state changes. The next call deletes it.
            has_tasks = true;
        }
    }
    if !has_tasks {
        changes.forget_service(context.service.id);
    }
}

/// Returns the number of ended tasks that are kept per slot: enough to count restarts, and at least the last
/// two, from which the next restart delay is calculated.
fn find_max_kept_tasks(context: &Context<'_>) -> usize {
    let policy = context.template(context.service.template_version).map(|template| &template.restart);
    // A larger maximum counts as unlimited.
    let max_restarts =
        policy.and_then(|policy| policy.max_attempts).filter(|max| *max <= MAX_COUNTED_RESTARTS);
    // The first task of a slot is not a restart, so there is one more task than restarts.
    let counted_tasks = max_restarts.map_or(0, |max| max as usize + 1);
    context.limits.max_ended_tasks.max(counted_tasks).max(2)
}

/// Returns whether `task` must not be marked as orphaned, however long its node is down. The task may still
/// run there, and only users can know that the machine is off. This matters in two cases:
///
/// * The task writes data, and will get a successor that would write to the same data.
/// * The task writes to storage that other nodes share. This holds even without a successor, because the
///   service may be scaled up or created again later.
fn must_wait_for_node(context: &Context<'_>, task: &Task) -> bool {
    let mut live_tasks = context.state.slot_tasks(task.service, task.slot).filter(|other| !other.is_final());
    let was_scaled_down = task.desired == DesiredState::Remove && live_tasks.all(|other| other.id == task.id);
    let will_be_replaced = !context.service.removing && !was_scaled_down;
    (will_be_replaced && context.service.writes_data(task.template_version))
        || context.state.writes_shared_data(task)
}

/// Marks `task` as orphaned if its node was removed or has been down for `limits.orphan_after`.
fn orphan_lost_task(context: &Context<'_>, task: &Task, changes: &mut ReconciliationBuilder) {
    let Some(id) = task.node else { return };
    let Some(node) = context.state.node(id) else {
        changes.orphan_task(task);
        return;
    };
    // A standalone container has no successor, so it can wait for its node, with its files.
    let keeps_waiting = context.service.is_standalone() && !context.service.removing;
    if node.status.state != NodeState::Down || keeps_waiting || must_wait_for_node(context, task) {
        return;
    }
    let deadline = node.status.since.plus(context.limits.orphan_after);
    if deadline <= context.now {
        changes.orphan_task(task);
    } else {
        changes.reconcile_at(context.service.id, deadline);
    }
}

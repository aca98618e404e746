//! Calculates the progress of a rollout from the tasks of its slots, and whether too many new tasks have
//! failed.
//!
//! The `wanted` tasks of a slot should run and have not ended. The `unreplaced` ones have ended by themselves
//! and have no successor yet. `context.current` contains the tasks that match the current template and need
//! no replacement. They are called *new*, and the others *old*.
//!
//! The *batch* consists of the slots that are being updated at the same time. A slot leaves it when its new
//! task has run for the `batch_time` of the update settings, has ended by itself, or is *overdue*: it goes on
//! although it was never healthy, and has missed its deadline for that.
//!
//! A task is *interrupted* if its process may start at most once, and it was lost or stopped before that
//! process had ended. It gets no successor with the same settings.

use super::ReconciledSlot;
use crate::orchestrator::{
    context::{Context, SlotTasks},
    monitoring::find_monitor_time,
    node_trouble::has_caused_end,
    restart::{SlotResult, ended_by_itself, next_start_time},
};
use std::{sync::Arc, time::Duration};
use wharf_model::{FailureAction, NodeState, Progress, Slot, Task, TaskState, ids::Timestamp};
use wharf_replicated::{
    feasibility::{Candidate, Locations, check_capacity},
    state::{Wait, dependency::updates_by_running},
};

/// Time in which agents find a new leader, and report the failures that the previous leader has missed.
const RECONNECT_TIME: Duration = Duration::from_secs(10);
/// Time in which the orchestrator reacts to a failed task. The scheduler learns of it at the same moment.
const REACTION_TIME: Duration = Duration::from_secs(1);

/// Progress of one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotProgress {
    /// The slot is done: its new task has run for the `batch_time` of the update settings, or a new task has
    /// ended.
    Updated,
    /// The new task does not run yet, or has run for less than the `batch_time` of the update settings.
    InProgress {
        /// Time at which the new task will have run for this time; `None` if it does not run yet.
        until: Option<Timestamp>,
    },
    /// The new task waits for a node, and the rollout has stopped no task for it. Other slots are updated
    /// meanwhile.
    AwaitingNode,
    /// A new task failed, and another attempt is in progress, or a task of the slot is being replaced for
    /// another reason than the rollout.
    Retrying,
    /// The old task continues because a new one failed. Another attempt may start.
    CanRetry {
        /// Earliest time for the next attempt.
        at: Timestamp,
    },
    /// The old task continues because new ones failed as often as the restart policy allows.
    Exhausted,
    /// The task has an old template.
    Outdated {
        /// True if that task is running.
        is_running: bool,
    },
}

/// Returns the progress of one slot, which follows from its tasks alone.
pub(super) fn find_slot_progress(context: &Context<'_>, reconciled: &ReconciledSlot<'_>) -> SlotProgress {
    let slot = &reconciled.slot;
    if reconciled.result == SlotResult::Replacing {
        return find_unfinished_batch(context, slot).unwrap_or(SlotProgress::Retrying);
    }
    let has_old_task = slot.wanted().any(|task| !context.current.contains(task));
    match slot.wanted().find(|task| context.current.contains(task)) {
        Some(new) => find_progress_with_new_task(context, reconciled, new, has_old_task),
        None if has_old_task => find_progress_with_only_old_task(context, slot),
        None => find_progress_without_task(context, slot),
    }
}

/// Returns the progress of a slot that has the wanted task `new`, and perhaps also a wanted old task.
fn find_progress_with_new_task(
    context: &Context<'_>,
    reconciled: &ReconciledSlot<'_>,
    new: &Task,
    has_old_task: bool,
) -> SlotProgress {
    let is_waiting = if has_old_task {
        lacks_room_on_only_node(context, &reconciled.slot, new)
    } else {
        is_awaiting_node(context, new)
    };
    if is_waiting {
        return SlotProgress::AwaitingNode;
    }
    if let Some(in_progress) = find_unfinished_batch(context, &reconciled.slot) {
        return in_progress;
    }
    // The slot is not in the batch. If an old task is left and the new one does not run, the new one is
    // another attempt after a failure.
    if has_old_task && new.status.state != TaskState::Running {
        SlotProgress::Retrying
    } else {
        SlotProgress::Updated
    }
}

/// Returns the progress of a slot whose wanted tasks are all old. Either its update has not begun, or the new
/// task has ended.
fn find_progress_with_only_old_task(context: &Context<'_>, slot: &SlotTasks<'_>) -> SlotProgress {
    if let Some(failed) = slot.unreplaced().filter(|task| is_rollout_task(context, task)).last() {
        // The restart policy decides whether there is another attempt.
        return match next_start_time(context, slot, failed) {
            Some(at) => SlotProgress::CanRetry { at },
            None => SlotProgress::Exhausted,
        };
    }
    if slot.tasks.iter().any(|task| context.state.is_interrupted(task) && is_rollout_task(context, task)) {
        return SlotProgress::Exhausted;
    }
    let is_running = slot.wanted().any(|task| task.status.state == TaskState::Running);
    SlotProgress::Outdated { is_running }
}

/// Returns the progress of a slot that has no wanted task, and gets none from the restart policy. It is
/// outdated if its last task did not run the new settings, so that they get their own attempt.
fn find_progress_without_task(context: &Context<'_>, slot: &SlotTasks<'_>) -> SlotProgress {
    let has_new_settings = |task: &Task| context.current.is_equivalent_version(task.template_version);
    let is_outdated = match slot.unreplaced().next() {
        // The task has the current template. Unless this rollout has created it, it ended in an earlier use
        // of that template, before a rollback.
        Some(ended) if ended.template_version == context.service.template_version => {
            !is_rollout_task(context, ended)
        }
        // The task has another template. A difference only in the placement rules does not matter for a task
        // that has ended.
        Some(ended) => !has_new_settings(ended),
        None => slot.tasks.iter().any(|task| context.state.is_interrupted(task) && !has_new_settings(task)),
    };
    if is_outdated { SlotProgress::Outdated { is_running: false } } else { SlotProgress::Updated }
}

/// Returns `InProgress` while a slot is in the batch, and `None` before and after that. An end of a new task
/// that its node has caused, for example by a full disk, does not take the slot out of the batch.
fn find_unfinished_batch(context: &Context<'_>, slot: &SlotTasks<'_>) -> Option<SlotProgress> {
    let new_tasks: Vec<&Arc<Task>> = find_rollout_tasks(context, slot).collect();
    let has_ended_task = new_tasks.iter().any(|task| ended_by_itself(task) && !has_caused_end(context, task));
    if new_tasks.is_empty() || has_ended_task || new_tasks.iter().any(|task| is_overdue(context, task)) {
        return None;
    }
    // A lost task that fits the template may return before its successor runs, and take the slot back.
    let find_returned_start = || {
        let returned = slot.wanted().find(|task| context.current.contains(task))?;
        returned.status.running.filter(|_| !new_tasks.iter().any(|task| task.is_wanted()))
    };
    let first_start =
        new_tasks.iter().filter_map(|task| task.status.running).min().or_else(find_returned_start);
    let until = first_start.map(|running| running.plus(context.update_config().batch_time()));
    until.is_none_or(|until| until > context.now).then_some(SlotProgress::InProgress { until })
}

/// Returns until when the new version is on trial in a slot of an active rollout: its task has run for less
/// than the time of a batch, or has just failed, which may stop the rollout.
pub(in crate::orchestrator) fn find_trial_end(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
) -> Option<Timestamp> {
    context.service.rollout.as_ref().filter(|rollout| rollout.state.is_active())?;
    if let Some(SlotProgress::InProgress { until }) = find_unfinished_batch(context, slot) {
        return until;
    }
    let failed = find_rollout_tasks(context, slot).find(|task| ended_by_itself(task))?;
    let until = failed.status.since.plus(REACTION_TIME);
    (context.update_config().failure_action != FailureAction::Continue && until > context.now)
        .then_some(until)
}

/// Returns whether a new task waits for a reason that the rollout has not caused, so that it need not hold up
/// other slots:
///
/// * No node is suitable, or a task on a node that is down may still write to its data.
/// * And the previous task of the slot was not stopped for this task, so the slot would be empty without the
///   rollout too.
fn is_awaiting_node(context: &Context<'_>, task: &Task) -> bool {
    let is_blocked_by_lost_node = || match context.state.find_task_wait(task) {
        Some(Wait::Task(other)) => other.node.is_some_and(|node| !context.is_reachable(node)),
        _ => false,
    };
    let is_waiting =
        task.status.state == TaskState::Pending || (task.node.is_some() && is_blocked_by_lost_node());
    // `has_yielding_predecessor` checks the second condition.
    is_waiting && !context.state.has_yielding_predecessor(task)
}

/// Returns whether the slot has only one possible node, on which `new` does not fit. That says nothing about
/// the other slots, and the old task goes on, so they need not wait.
fn lacks_room_on_only_node(context: &Context<'_>, slot: &SlotTasks<'_>, new: &Task) -> bool {
    let Context { state, service, .. } = *context;
    let version = new.template_version;
    let is_unplaced = new.status.state == TaskState::Pending && !service.waits.contains(&version);
    let (true, Some(template)) = (is_unplaced, context.template(version)) else { return false };
    let candidate = Candidate { template, service: service.id, slot: slot.slot };
    let only = match slot.slot {
        Slot::Node(node) => Some(node),
        Slot::Replica(_) => state.list_data_nodes(candidate).pop(),
    };
    let Some(node) = only.and_then(|node| state.node(node)) else { return false };
    let mut load = state.load(node.id);
    for old in slot.wanted().filter(|old| !state.starts_successor_first(old, version)) {
        state.release_capacity(&mut load, old);
    }
    check_capacity(candidate, node, &load, &Locations::new(state)).is_err()
}

/// Returns why the rollout has failed, or `None` if no more slots failed than the update settings tolerate.
pub(super) fn find_failure(context: &Context<'_>, slots: &[ReconciledSlot<'_>]) -> Option<String> {
    // The rollout completes without slots that cannot get a new task now, for example because their node is
    // down.
    let slots: Vec<&ReconciledSlot<'_>> = slots.iter().filter(|reconciled| reconciled.can_update).collect();
    let watch = Watch::new(context);
    let mut failed_slots: u64 = 0;
    let mut first_failed: Option<&Task> = None;
    for reconciled in &slots {
        if let Some(task) = watch.list_tasks(reconciled).find(|task| is_failure(context, task)) {
            failed_slots += 1;
            first_failed = first_failed.or(Some(task));
        }
    }
    // Both sides are in millionths of a slot.
    let tolerated = u64::from(context.update_config().max_failure_ppm).saturating_mul(slots.len() as u64);
    if failed_slots.saturating_mul(1_000_000) <= tolerated {
        return None;
    }
    let task = first_failed?;
    let name = context.state.task_name(task);
    let reason = match &*task.status.message {
        "" => String::new(),
        message => format!(": {message}"),
    };
    let result = if task.is_final() { task.status.state.name() } else { "has not become healthy in time" };
    Some(format!("{failed_slots} of {} failed; {name} {result}{reason}", slots.len()))
}

/// Returns when the next new task becomes overdue, unless it is healthy by then.
pub(super) fn find_next_health_deadline(
    context: &Context<'_>,
    slots: &[ReconciledSlot<'_>],
) -> Option<Timestamp> {
    let watch = Watch::new(context);
    slots
        .iter()
        .flat_map(|reconciled| watch.list_tasks(reconciled))
        .filter_map(|task| context.find_health_deadline(task))
        .filter(|deadline| *deadline > context.now)
        .min()
}

/// Returns whether a task goes on although it was never healthy, and has missed its deadline for that.
fn is_overdue(context: &Context<'_>, task: &Task) -> bool {
    task.is_wanted() && context.find_health_deadline(task).is_some_and(|deadline| deadline <= context.now)
}

/// Returns whether the rollout has created a task in any slot.
pub(super) fn has_started(context: &Context<'_>, slots: &[ReconciledSlot<'_>]) -> bool {
    slots.iter().any(|reconciled| find_rollout_tasks(context, &reconciled.slot).next().is_some())
}

/// Returns when the latest of the new tasks will have run long enough to be known to work, or `None` if no
/// new task has run.
pub(super) fn find_monitoring_end(context: &Context<'_>, slots: &[ReconciledSlot<'_>]) -> Option<Timestamp> {
    let watch = Watch::new(context);
    let latest_start = slots
        .iter()
        .flat_map(|reconciled| watch.list_tasks(reconciled))
        .filter(|task| task.is_wanted())
        .filter_map(|task| task.status.running)
        .max()?;
    let monitor = find_monitor_time(context.state, context.service, context.update_config());
    let started = context.rollout_start(context.service.template_version);
    let end = context.state.find_monitoring_start(context.service, latest_start).plus(monitor);
    // If the leader has changed during the rollout, agents first need time to report the failures that it has
    // missed.
    if let Some(leader_since) = context.limits.leader_since
        && !monitor.is_zero()
        && started < leader_since
    {
        return Some(end.max(leader_since.plus(RECONNECT_TIME)));
    }
    Some(end)
}

/// Returns whether some slot has not shown yet that the new version works: its new task has not run, for
/// example because it replaces a lost task, or its node is not ready. A slot in which a new task has ended by
/// itself or is overdue has its result, which `find_failure` judges.
pub(super) fn has_unobserved_task(context: &Context<'_>, slots: &[ReconciledSlot<'_>]) -> bool {
    let is_observed = |task: &Task| {
        let node = task.node.and_then(|node| context.state.node(node));
        task.status.running.is_some() && node.is_some_and(|node| node.status.state == NodeState::Ready)
    };
    let watch = Watch::new(context);
    slots.iter().filter(|reconciled| reconciled.can_update).any(|reconciled| {
        let tasks = || watch.list_tasks(reconciled);
        tasks().any(|task| task.is_wanted() && !is_observed(task))
            && !tasks().any(|task| ended_by_itself(task) || is_overdue(context, task))
    })
}

/// Selects the tasks by which a rollout is judged: its own, and those that it inherits.
///
/// An update replaces no task that already runs its settings, as when only placement rules change. If the
/// change before it was not known to work, such tasks still have to show that.
struct Watch<'a> {
    context: &'a Context<'a>,
    inherits_tasks: bool,
}

impl<'a> Watch<'a> {
    fn new(context: &'a Context<'a>) -> Self {
        let service = context.service;
        let previous = context.state.stack(&service.name.stack).and_then(|stack| {
            stack.list_changes(&service.name.service).filter(|(_, change)| change.replaces_tasks).nth(1)
        });
        let is_unproven = previous.is_some_and(|(_, change)| change.progress != Progress::Done);
        Watch { context, inherits_tasks: is_unproven && service.has_open_update() }
    }

    fn list_tasks(&self, reconciled: &ReconciledSlot<'a>) -> std::vec::IntoIter<&'a Arc<Task>> {
        let slot = &reconciled.slot;
        let is_watched = |task: &Task| {
            is_rollout_task(self.context, task) || (self.inherits_tasks && self.is_inherited(slot, task))
        };
        Vec::from_iter(slot.tasks.iter().copied().filter(|task| is_watched(task))).into_iter()
    }

    fn is_inherited(&self, slot: &SlotTasks<'_>, task: &Task) -> bool {
        let context = self.context;
        if task.is_wanted() {
            return context.current.contains(task);
        }
        if !ended_by_itself(task) || !context.current.is_equivalent_version(task.template_version) {
            return false;
        }
        let target = context.service.template_version;
        if task.status.since > context.rollout_start(target) && context.current.contains(task) {
            return true;
        }
        // An earlier end only counts if the slot stays empty after it. Otherwise the next task may work, for
        // example on another node.
        task.template_version != target
            && slot.wanted().next().is_none()
            && slot.unreplaced().any(|last| last.id == task.id)
            && next_start_time(context, slot, task).is_none()
    }
}

/// Returns the tasks that this rollout created in a slot.
fn find_rollout_tasks<'a>(
    context: &Context<'_>,
    slot: &SlotTasks<'a>,
) -> impl Iterator<Item = &'a Arc<Task>> {
    slot.tasks.iter().copied().filter(|task| is_rollout_task(context, task))
}

/// Returns whether this rollout has created `task`, and need not replace it.
fn is_rollout_task(context: &Context<'_>, task: &Task) -> bool {
    let target = context.service.template_version;
    let is_new = task.template_version == target && task.created >= context.rollout_start(target);
    // If the node of a task with the new template no longer meets the placement rules, the rollout has to
    // replace the task too.
    is_new && (!task.is_wanted() || context.current.contains(task))
}

/// Returns whether a task counts as a failure of the rollout that created it. The task must be overdue, or
/// have ended before it ran or within the `monitor` time of the update settings after its start. Trouble of
/// its node, such as a full disk, says nothing about the new template.
fn is_failure(context: &Context<'_>, task: &Task) -> bool {
    if is_overdue(context, task) {
        return true;
    }
    let has_failed = match task.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        // Tasks that are always restarted are not supposed to end.
        TaskState::Complete => context
            .template(task.template_version)
            .is_some_and(|template| context.service.spec.always_restarts_with(template)),
        _ => false,
    };
    let is_early = |running| {
        let start = context.state.find_monitoring_start(context.service, running);
        task.status.since.duration_since(start) <= context.update_config().monitor.to_duration()
    };
    // A migration has failed however long it has run.
    has_failed
        && !has_caused_end(context, task)
        && (task.status.running.is_none_or(is_early)
            || updates_by_running(context.state, context.service)
            || context.state.awaits_admission(context.service))
}

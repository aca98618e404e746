//! Calculates the progress of a rollout from the tasks of its slots, and whether too many new tasks have
//! failed.
//!
//! The `wanted` tasks of a slot should run and have not ended. The `unreplaced` ones have ended by themselves
//! and have no successor yet. `context.current` contains the tasks that match the current template and need
//! no replacement.

use super::ReconciledSlot;
use crate::{
    ids::Timestamp,
    level::Level,
    model::{DesiredState, NodeState, RestartCondition, Task, TaskState},
    orchestrator::{
        context::Context,
        node_trouble::has_caused_end,
        restart::{SlotResult, ended_by_itself, next_start_time},
    },
};
use std::{sync::Arc, time::Duration};

/// Time in which agents find a new leader, and report the failures that the previous leader has missed.
const RECONNECT_TIME: Duration = Duration::from_secs(10);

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
    let target = context.service.template_version;
    let slot = &reconciled.slot;
    let new_tasks: Vec<&Arc<Task>> = find_rollout_tasks(context, reconciled).collect();
    let in_progress = || find_unfinished_batch(context, &new_tasks);
    if reconciled.result == SlotResult::Replacing {
        return in_progress().unwrap_or(SlotProgress::Retrying);
    }
    let has_old = slot.wanted().any(|task| !context.current.contains(task));
    if let Some(new) = slot.wanted().find(|task| context.current.contains(task)) {
        if !has_old && is_awaiting_node(context, new) {
            return SlotProgress::AwaitingNode;
        }
        // A new task that runs replaces an old one that is left.
        let has_taken_over = !has_old || new.status.state == TaskState::Running;
        return in_progress().unwrap_or(if has_taken_over {
            SlotProgress::Updated
        } else {
            SlotProgress::Retrying
        });
    }
    // An interrupted task was the last attempt of its slot, and was lost or stopped before its program had
    // ended.
    let is_interrupted = |is_meant: &dyn Fn(&Task) -> bool| {
        slot.tasks.iter().any(|task| context.state.is_interrupted(task) && is_meant(task))
    };
    if has_old {
        let last_failed = slot.unreplaced().filter(|task| is_rollout_task(context, task)).last();
        return match last_failed {
            None if is_interrupted(&|task| is_rollout_task(context, task)) => SlotProgress::Exhausted,
            // No new task has ended here.
            None => {
                let is_running = slot.wanted().any(|task| task.status.state == TaskState::Running);
                SlotProgress::Outdated { is_running }
            }
            Some(failed) => match next_start_time(context, slot, failed) {
                Some(at) => SlotProgress::CanRetry { at },
                None => SlotProgress::Exhausted,
            },
        };
    }
    // The slot has no task and gets no other. The template of the ended task shows whether the slot has been
    // updated.
    match slot.unreplaced().next() {
        Some(ended) if is_rollout_task(context, ended) => SlotProgress::Updated,
        // The two templates differ at most in their placement rules, which do not matter for a task that has
        // ended.
        Some(ended)
            if ended.template_version != target
                && context.current.is_equivalent_version(ended.template_version) =>
        {
            SlotProgress::Updated
        }
        // The task has another template, or ended in an earlier use of the same template.
        Some(_) => SlotProgress::Outdated { is_running: false },
        None if is_interrupted(&|task| !context.current.is_equivalent_version(task.template_version)) => {
            SlotProgress::Outdated { is_running: false }
        }
        None => SlotProgress::Updated,
    }
}

/// Returns `InProgress` while a slot occupies a place in the current batch. `new_tasks` are the rollout's
/// tasks in the slot. The place is free once one of them has ended by itself, or the first has run for the
/// `batch_time`.
fn find_unfinished_batch(context: &Context<'_>, new_tasks: &[&Arc<Task>]) -> Option<SlotProgress> {
    let has_ended_task = new_tasks.iter().any(|task| ended_by_itself(task) && !has_caused_end(context, task));
    if new_tasks.is_empty() || has_ended_task {
        return None;
    }
    let first_start = new_tasks.iter().filter_map(|task| task.status.running).min();
    let until = first_start.map(|running| running.plus(context.update_config().batch_time()));
    until.is_none_or(|until| until > context.now).then_some(SlotProgress::InProgress { until })
}

/// Returns whether a task cannot start because no node is suitable, or because a node that is down has its
/// data, and its slot would be empty without the rollout too.
fn is_awaiting_node(context: &Context<'_>, task: &Task) -> bool {
    let is_blocked_by_lost_node = || {
        let blocking = context.state.find_blocking_task(task.into());
        blocking.and_then(|other| other.node).is_some_and(|node| !context.is_reachable(node))
    };
    let is_waiting = task.status.state == TaskState::Pending
        || (task.desired == DesiredState::Ready && task.node.is_some() && is_blocked_by_lost_node());
    // Below feature level 4, tasks do not have the time of their stop.
    is_waiting && context.state.level() >= Level::FOURTH && !context.state.has_yielding_predecessor(task)
}

/// Returns why the rollout has failed, or `None` if no more slots failed than the update settings tolerate.
pub(super) fn find_failure(context: &Context<'_>, slots: &[ReconciledSlot<'_>]) -> Option<String> {
    // The rollout completes without slots that cannot get a new task now, for example because their node is
    // down.
    let slots: Vec<&ReconciledSlot<'_>> = slots.iter().filter(|reconciled| reconciled.can_update).collect();
    let mut failed_slots: u64 = 0;
    let mut first_failed: Option<&Task> = None;
    for reconciled in &slots {
        if let Some(task) = find_rollout_tasks(context, reconciled).find(|task| is_failure(context, task)) {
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
    Some(format!("{failed_slots} of {} failed; {name} {}{reason}", slots.len(), task.status.state))
}

/// Returns whether the rollout has created a task in any slot.
pub(super) fn has_started(context: &Context<'_>, slots: &[ReconciledSlot<'_>]) -> bool {
    slots.iter().any(|reconciled| find_rollout_tasks(context, reconciled).next().is_some())
}

/// Returns when the latest of the new tasks will have run for the `monitor` time of the update settings.
pub(super) fn find_monitoring_end(context: &Context<'_>, slots: &[ReconciledSlot<'_>]) -> Option<Timestamp> {
    let running = slots
        .iter()
        .flat_map(|reconciled| find_rollout_tasks(context, reconciled))
        .filter(|task| task.is_wanted())
        .filter_map(|task| task.status.running)
        .max()?;
    let monitor = context.update_config().monitor;
    let started = context.rollout_start(context.service.template_version);
    // If the leader has changed during the rollout, agents first need time to report the failures that it has
    // missed.
    let takeover = context.limits.leader_since.filter(|since| !monitor.is_zero() && started < *since);
    Some(running.plus(monitor)).max(takeover.map(|since| since.plus(RECONNECT_TIME)))
}

/// Returns whether a slot has not shown yet that the new version works: its task replaces a lost task and has
/// not started, or its node is silent. A slot with a failed task has its result, which `find_failure` judges.
pub(super) fn has_unobserved_task(context: &Context<'_>, slots: &[ReconciledSlot<'_>]) -> bool {
    let is_observed = |task: &Task| {
        let node = task.node.and_then(|node| context.state.node(node));
        task.status.running.is_some() && node.is_some_and(|node| node.status.state == NodeState::Ready)
    };
    slots.iter().filter(|reconciled| reconciled.can_update).any(|reconciled| {
        let tasks = || find_rollout_tasks(context, reconciled);
        tasks().any(|task| task.is_wanted() && !is_observed(task))
            && !tasks().any(|task| ended_by_itself(task))
    })
}

/// Returns the tasks that this rollout created in a slot.
fn find_rollout_tasks<'a>(
    context: &Context<'_>,
    reconciled: &ReconciledSlot<'a>,
) -> impl Iterator<Item = &'a Arc<Task>> {
    reconciled.slot.tasks.iter().copied().filter(|task| is_rollout_task(context, task))
}

fn is_rollout_task(context: &Context<'_>, task: &Task) -> bool {
    let target = context.service.template_version;
    let is_new = task.template_version == target && task.created >= context.rollout_start(target);
    // If the node of a task with the new template no longer meets the placement rules, the rollout has to
    // replace the task too.
    is_new && (!task.is_wanted() || context.current.contains(task))
}

/// Returns whether the end of a task counts as a failure of the rollout that created it. The task must have
/// ended before it ran, or within the `monitor` time of the update settings after its start. Trouble of its
/// node, such as a full disk, says nothing about the new template.
fn is_failure(context: &Context<'_>, task: &Task) -> bool {
    let has_failed = match task.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        // Tasks that are always restarted are not supposed to end.
        TaskState::Complete => context
            .template(task.template_version)
            .is_some_and(|template| template.restart.condition == RestartCondition::Any),
        _ => false,
    };
    let is_early =
        |running| task.status.since.duration_since(running) <= context.update_config().monitor.to_duration();
    has_failed && !has_caused_end(context, task) && task.status.running.is_none_or(is_early)
}

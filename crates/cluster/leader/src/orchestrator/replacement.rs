//! Finds out whether a planned change is replacing the serving task of a slot, and whether the successor is
//! still worth waiting for. Updates, drains, changed labels and rebalancing all look the same here.
//!
//! ```text
//!  a successor is created --> Awaited -- a successor runs --> no replacement
//!                                |
//!                                +-- no node fits --------------------> WithoutNode (until one does)
//!                                +-- the start deadline passes -------> Overdue
//!                                +-- the restart policy has given up -> GivenUp
//! ```
//!
//! All of this follows from the tasks of the slot, so a new leader continues where the last one stopped.

use super::{
    context::{Context, SlotTasks},
    global, restart,
};
use crate::standby;
use std::time::Duration;
use wharf_model::{
    Availability, DesiredState, Node, NodeState, Slot, StopReason, Task, TaskState,
    ids::{Millis, Timestamp},
    planted_bugs::{self, Bug},
};

/// Time between checks whether a successor can get a node soon. That depends on other nodes and on volumes,
/// whose events do not reconcile the service.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Planned replacement of a serving task, for which no successor has run yet.
pub(super) struct Replacement<'a> {
    /// Task that serves, or has served until it was stopped for the change.
    pub(super) previous: &'a Task,
    /// First attempt to start the successor. Further attempts do not extend the deadline.
    pub(super) first_attempt: Option<&'a Task>,
    pub(super) prospect: Prospect,
    /// Time from which the start deadline counts.
    pub(super) started: Timestamp,
    pub(super) deadline: Timestamp,
    /// Time at which the prospect may change without an event of the service.
    pub(super) next_check: Timestamp,
    /// True if a rollout waits for the slot. After one of its own tasks has failed there, its
    /// `failure_action` decides instead.
    pub(super) holds_updates: bool,
}

/// Whether a successor is expected to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Prospect {
    Awaited,
    WithoutNode,
    Overdue,
    GivenUp,
}

/// Returns whether a task runs, and is to keep running.
pub(super) fn is_serving(context: &Context<'_>, task: &Task) -> bool {
    task.is_wanted() && task.status.state == TaskState::Running && context.is_live(task)
}

/// Returns the replacement that is open in a slot.
pub(super) fn find<'a>(context: &Context<'_>, slot: &SlotTasks<'a>) -> Option<Replacement<'a>> {
    let service = context.service;
    // A canary that writes no data runs beside the task of its slot, and replaces nothing.
    let is_beside = |task: &Task| service.is_canary(task) && !service.writes_data(task.template_version);
    let tasks = || slot.tasks.iter().copied().map(|task| &**task).filter(|task| !is_beside(task));
    let previous = tasks().rfind(|task| is_serving(context, task)).or_else(|| {
        tasks().rfind(|task| task.status.running.is_some()).filter(|task| has_made_way(context, task))
    })?;
    let later = || tasks().filter(|task| task.id > previous.id);
    // Such successors are stopped each time that their owner fails, which must not renew the deadline.
    let follows_owner = !previous.is_wanted() && context.shares_namespaces(previous);
    let is_attempt = |task: &Task| {
        task.is_wanted()
            || is_failed_attempt(context, previous, task)
            || (follows_owner && task.created >= previous.stopping)
    };
    let awaits_restart = |task: &Task| {
        slot.unreplaced().any(|ended| ended.id == task.id) && (!previous.is_wanted() || is_attempt(task))
    };
    let latest =
        later().rfind(|task| task.is_wanted()).or_else(|| later().rfind(|task| awaits_restart(task)));
    // A slot of the former mode gets no successor once it has made way.
    if latest.is_none() && (previous.is_wanted() || !slot.slot.fits(service.spec.mode)) {
        return None;
    }
    // A global task has a successor only in an update, and only while its node can run one.
    if let Slot::Node(id) = slot.slot {
        let is_update = latest.is_some()
            && !matches!(previous.stop_reason, Some(StopReason::NodeDrained | StopReason::Misplaced));
        if !is_update || !context.state.node(id).is_some_and(|node| global::can_get_task(context, node)) {
            return None;
        }
    }
    let version = latest.map_or(previous.template_version, |latest| latest.template_version);
    let first_attempt = later().find(|task| task.template_version == version && is_attempt(task));
    let started = first_attempt.map_or(previous.stopping, |first| first.created);
    // Deliberate bug, which only tests activate.
    let never_ends = planted_bugs::is_active(Bug::DrainNeverEnds);
    let deadline = started.plus(if never_ends {
        Millis::from_secs(u64::from(u32::MAX))
    } else {
        service.start_deadline()
    });
    let is_pending = latest.is_some_and(|latest| latest.status.state == TaskState::Pending);
    let expected = match latest {
        Some(latest) if is_pending && !expects_node(context, previous, latest) => Prospect::WithoutNode,
        Some(latest) if latest.is_final() && restart::next_start_time(context, slot, latest).is_none() => {
            Prospect::GivenUp
        }
        None if context.has_had_last_attempt(slot, version) => Prospect::GivenUp,
        _ => Prospect::Awaited,
    };
    let is_overdue = deadline <= context.now;
    let prospect = if is_overdue { Prospect::Overdue } else { expected };
    // Successors may have waited for nodes for longer than the deadline, and then get them together. So an
    // update gives each of them its full time from the stop of its previous task.
    let has_failed = later().any(restart::ended_by_itself);
    let is_late = is_overdue && !previous.is_wanted() && !has_failed;
    let update_deadline = if is_late { previous.stopping.plus(service.start_deadline()) } else { deadline };
    let is_failed_update =
        has_failed && !service.has_equivalent_templates(previous.template_version, version);
    let holds_updates = expected == Prospect::Awaited && update_deadline > context.now && !is_failed_update;
    let next_check =
        if is_pending { update_deadline.min(context.now.plus(CHECK_INTERVAL)) } else { update_deadline };
    Some(Replacement { previous, first_attempt, prospect, started, deadline, next_check, holds_updates })
}

/// Returns whether a task was stopped for a planned change, and its slot stays.
fn has_made_way(context: &Context<'_>, task: &Task) -> bool {
    use StopReason::{Misplaced, NodeDrained, Rebalanced, Restarted, RolledBack, Surplus, Updated};
    task.desired == DesiredState::Shutdown
        && match task.stop_reason {
            Some(Updated | RolledBack | Restarted | NodeDrained | Misplaced | Rebalanced | Surplus) => true,
            Some(StopReason::NamespacesLost) => has_owner_made_way(context, task),
            _ => false,
        }
}

/// Returns whether a planned change has stopped a task whose namespaces `task` uses.
pub(super) fn has_owner_made_way(context: &Context<'_>, task: &Task) -> bool {
    context.list_namespace_owners(task).into_iter().any(|owner| has_made_way(context, owner))
}

/// Returns whether a later task of the slot has failed during the present attempt to replace `previous`.
/// Failures of an earlier update or drain do not count.
pub(super) fn is_failed_attempt(context: &Context<'_>, previous: &Task, task: &Task) -> bool {
    if task.id <= previous.id || !restart::ended_by_itself(task) || task.stop_reason.is_some() {
        return false;
    }
    let node = previous.node.and_then(|node| context.state.node(node));
    let drained = node.and_then(|node| node.drain.as_ref()).map(|drain| drain.since);
    let stopped = (!previous.is_wanted()).then_some(previous.stopping);
    // Only while an update is paused does a misplaced task leave without the help of the rollout.
    let is_misplaced = context.is_paused() && drained.is_none() && context.cannot_stay(previous);
    let paused = if is_misplaced { context.service.rollout.as_ref() } else { None };
    let begin = [drained, stopped, paused.map(|rollout| rollout.since)].into_iter().flatten().min();
    begin.is_some_and(|begin| task.status.since >= begin)
}

/// Returns whether a successor lacks a node only for a moment:
///
/// * The scheduler has stopped the previous task, and gives its place to the successor.
/// * In a drain, its data is on the way to a standby.
/// * In a drain, less important tasks are stopping to make room for it.
/// * In a drain, the task whose namespaces it will use has yet to move.
/// * In a drain, a node that could take it is still looking for a new leader.
fn expects_node(context: &Context<'_>, previous: &Task, successor: &Task) -> bool {
    let state = context.state;
    // The scheduler needs a moment to see that the previous task has ended.
    let has_just_ended = previous.is_final() && context.now < previous.status.since.plus(CHECK_INTERVAL);
    let takes_place = !previous.is_wanted()
        && (context.is_live(previous) || has_just_ended)
        && !context.must_leave_node(previous);
    let is_handed_over =
        |name: &str| state.volume(name).is_some_and(|volume| standby::is_being_handed_over(state, volume));
    let is_reconnecting = |node: &Node| {
        let since = node.status.since;
        let is_unseen = match node.status.state {
            NodeState::Unknown => !node.awaits_first_session(),
            // The scheduler may not have seen yet that it is back.
            NodeState::Ready => since > successor.created && context.now < since.plus(CHECK_INTERVAL),
            NodeState::Down => false,
        };
        is_unseen && node.availability == Availability::Active
    };
    let claimed = successor.claimed_node.and_then(|node| state.node(node));
    let is_delayed = || {
        state.volumes_of(successor).iter().any(|name| is_handed_over(name))
            || claimed.is_some_and(|node| node.is_schedulable())
            || has_moving_owner(context, previous)
            || state.nodes().any(|node| is_reconnecting(node))
    };
    takes_place || (context.is_in_paced_drain(previous) && is_delayed())
}

/// Returns whether a task whose namespaces `task` has used is still on the drained node, or has a successor
/// that is on its way. The recursion ends, because an owner gets its node before its users.
fn has_moving_owner(context: &Context<'_>, task: &Task) -> bool {
    context.list_namespace_owners(task).into_iter().any(|owner| {
        let is_on_its_way = |successor: &Task| match successor.status.state {
            TaskState::Pending => has_moving_owner(context, owner),
            state => state < TaskState::Running,
        };
        let mut tasks = context.state.slot_tasks(owner.service, owner.slot);
        (owner.is_wanted() && context.is_live(owner))
            || tasks.any(|other| other.id > owner.id && other.is_wanted() && is_on_its_way(other))
    })
}

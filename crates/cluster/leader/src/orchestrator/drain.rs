//! Tells how far the drain of a node is. `handover` and `stop_order` make its decisions.

use super::{
    Limits,
    context::{Context, SlotTasks},
    replacement::{self, Prospect, Replacement},
    restart, stop_order,
};
use std::collections::BTreeSet;
use wharf_model::{
    DesiredState, Drain, Mode, ServiceName, Slot, StopReason, Task, TaskState,
    ids::{NodeId, ServiceId, TaskId, Timestamp},
};
use wharf_replicated::state::State;

/// Progress of the drain of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainProgress {
    /// Tasks that still have to end on the node. Standalone containers stay.
    pub leaving: Vec<TaskId>,
    /// Slots that have left the node, and whose successors are still awaited. Only a paced drain has any.
    pub awaited: Vec<(ServiceId, Slot)>,
    /// Services of the node that lack replicas for which nothing waits.
    pub shortfalls: Vec<Shortfall>,
    /// Time of the last step of the drain, or of another change that it waits for.
    pub last_progress: Timestamp,
    /// Latest time of the next step. It passes without one only if a node does not answer.
    pub deadline: Timestamp,
}

/// Service that lacks replicas after a drain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// Name of the service.
    pub service: ServiceName,
    /// Number of replicas that do not run.
    pub missing: usize,
    /// Number of replicas that run.
    pub running: usize,
    /// Reason why the first of the missing replicas does not run.
    pub reason: String,
}

impl DrainProgress {
    /// Returns whether the drain waits for nothing any more.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.leaving.is_empty() && self.awaited.is_empty()
    }

    fn add_step(&mut self, at: Timestamp, deadline: Timestamp) {
        self.last_progress = self.last_progress.max(at);
        self.deadline = self.deadline.max(deadline);
    }
}

/// Returns how far the drain of a node is.
#[must_use]
pub fn follow_drain(state: &State, node: NodeId, now: Timestamp) -> DrainProgress {
    let now = now.max(state.now());
    let drain = state.node(node).and_then(|node| node.drain.as_deref());
    let mut progress = DrainProgress::default();
    let mut unfinished = BTreeSet::new();
    let mut services = BTreeSet::new();
    if let Some(drain) = drain {
        progress.add_step(drain.since, drain.since);
        services.extend(drain.services.iter().copied());
    }
    for task in state.list_live_tasks(node) {
        let is_stopping = task.desired > DesiredState::Running;
        if is_stopping {
            progress.add_step(task.stopping, stop_order::find_latest_end(state, task));
        }
        if is_stopping || !state.service(task.service).is_some_and(|service| service.is_standalone()) {
            progress.leaving.push(task.id);
            unfinished.insert(task.service);
        }
    }
    services.extend(unfinished.iter().copied());
    let limits = Limits::default();
    for service in services.into_iter().filter_map(|id| state.service(id)) {
        let needs_tasks = !service.removing && !state.is_stopped(service);
        if matches!(service.spec.mode, Mode::Replicated { .. }) && !service.is_run() && needs_tasks {
            let context = Context::new(state, service, now, &limits);
            let follower = Follower { context: &context, node, drain };
            follower.add_service(unfinished.contains(&service.id), &mut progress);
        }
    }
    progress
}

/// Follows the replicas of one service through a drain.
struct Follower<'a, 'b> {
    context: &'b Context<'a>,
    node: NodeId,
    drain: Option<&'a Drain>,
}

impl Follower<'_, '_> {
    fn add_service(&self, is_on_node: bool, progress: &mut DrainProgress) {
        let context = self.context;
        let is_paced = self.drain.is_some_and(|drain| !drain.is_hurried);
        let mut running = 0;
        let mut missing = Vec::new();
        for slot in context.slots().filter(|slot| !slot.is_leaving()) {
            let left = slot.tasks.iter().copied().rfind(|task| self.has_drained(task));
            if let Some(ended) = left.filter(|task| task.is_final()) {
                progress.add_step(ended.status.since, ended.status.since);
            }
            let open = replacement::find(context, &slot);
            let wait = self.find_wait(&slot, left.map(|task| &**task), open.as_ref());
            let is_serving = slot.wanted().any(|task| replacement::is_serving(context, task));
            let is_own = left.is_some() && !is_serving;
            // While tasks are left on the node, they may wait for the budget that any other slot uses.
            if let Some((started, deadline)) = wait
                && (is_on_node || is_own)
            {
                progress.add_step(started, deadline);
            }
            let has_completed = slot.wanted().next().is_none()
                && slot.tasks.last().is_some_and(|task| task.status.state == TaskState::Complete);
            if is_serving {
                running += 1;
            } else if wait.is_some() && is_own && is_paced {
                progress.awaited.push((context.service.id, slot.slot));
            } else if (wait.is_none() || is_own) && !has_completed {
                missing.push(slot);
            }
        }
        if let Some(first) = missing.first() {
            let service = context.service.name.clone();
            let reason = explain_missing(context, first);
            progress.shortfalls.push(Shortfall { service, missing: missing.len(), running, reason });
        }
    }

    /// Returns whether this drain has stopped a task.
    fn has_drained(&self, task: &Task) -> bool {
        task.node == Some(self.node)
            && task.stop_reason == Some(StopReason::NodeDrained)
            && self.drain.is_none_or(|drain| task.stopping >= drain.since)
    }

    /// Returns since when and until when the successor in a slot is awaited. `left` is the slot's task that
    /// the drain has stopped.
    fn find_wait(
        &self,
        slot: &SlotTasks<'_>,
        left: Option<&Task>,
        open: Option<&Replacement<'_>>,
    ) -> Option<(Timestamp, Timestamp)> {
        if let Some(open) = open {
            return (open.prospect == Prospect::Awaited).then_some((open.started, open.deadline));
        }
        // A task that was only starting uses no budget. Its successor is awaited as long as nothing shows
        // that the service is broken, so that a service which keeps crashing does not delay every drain.
        let left = left.filter(|task| task.status.running.is_none() && task.restarts == 0)?;
        let successor = slot.wanted().last()?;
        let has_trouble = slot.tasks.iter().filter(|task| task.id >= left.id).any(|task| {
            task.status.unhealthy || (restart::ended_by_itself(task) && task.stop_reason.is_none())
        });
        let deadline = successor.created.plus(self.context.service.start_deadline());
        let is_awaited =
            !has_trouble && successor.status.state != TaskState::Pending && deadline > self.context.now;
        is_awaited.then_some((successor.created, deadline))
    }
}

/// Returns why no task of a slot runs.
fn explain_missing(context: &Context<'_>, slot: &SlotTasks<'_>) -> String {
    let wanted = slot.wanted().last();
    if let Some(unplaced) = wanted.filter(|task| task.node.is_none()) {
        let reason = context.service.unplaced.get(&unplaced.template_version);
        return reason.map_or_else(|| "it has no node yet".to_owned(), ToString::to_string);
    }
    if let Some(reason) = wanted.and_then(|task| context.state.explain_wait(task)) {
        return format!("it {reason}");
    }
    let recent = slot.tasks.iter().rev().take(2);
    let failed = recent.copied().find(|task| restart::ended_by_itself(task) && task.stop_reason.is_none());
    match (failed, wanted) {
        (Some(failed), _) if failed.status.message.is_empty() => "its task has failed".to_owned(),
        (Some(failed), _) => format!("its task has failed: {}", failed.status.message),
        (None, Some(task)) if task.hold_until.is_some_and(|until| until > context.now) => {
            "its last task has ended, and it waits for its restart".to_owned()
        }
        (None, Some(task)) if task.status.unhealthy => "its task is not healthy".to_owned(),
        (None, Some(task)) => format!("its task is still {}", task.status.state),
        (None, None) => "its restart policy allows no second start".to_owned(),
    }
}

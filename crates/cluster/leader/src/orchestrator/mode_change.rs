//! Changes a service between replicated and global. The two modes have different slots, so no task has a
//! successor in its own slot. Instead, the tasks of the *former* mode serve until the rollout has ended:
//!
//! 1. The slots of the new mode are added in batches, by the settings of the update.
//! 2. If new tasks only lack the ports or the capacity of former ones, these stop, one batch at a time.
//!    A former writer also stops for a new one on its node, whose agent never runs both.
//! 3. When the rollout has completed, the former slots are removed.
//!
//! A rollback is the same change in the other direction, and finds most of its tasks running.

use super::{
    context::{Context, SlotTasks},
    global,
    reconciliation::ReconciliationBuilder,
    replacement::is_serving,
    restart, rollout,
};
use std::collections::BTreeSet;
use wharf_model::{DesiredState, Mode, Order, Slot, StopReason, Task, TaskState};
use wharf_replicated::feasibility::{Candidate, Locations, Reason, check_feasibility};

/// Progress of a change of the mode. Without former slots, it holds nothing back.
#[derive(Default)]
pub(super) struct ModeChange<'a> {
    /// Number of slots that may be added now; `None` if it is unlimited.
    free_slots: Option<usize>,
    /// Former tasks that should run.
    former: Vec<&'a Task>,
    /// New tasks that no node can run, if it is the turn of former tasks to make room.
    unplaced: Vec<&'a Task>,
    /// True if only former tasks serve, as when all nodes are cordoned.
    needs_former_tasks: bool,
}

/// Keeps the slots of the former mode running, or removes them. Returns the service's other slots.
pub(super) fn reconcile<'a>(
    context: &Context<'a>,
    changes: &mut ReconciliationBuilder,
) -> (Vec<SlotTasks<'a>>, ModeChange<'a>) {
    let service = context.service;
    let (own, mut former): (Vec<_>, Vec<_>) =
        context.slots().partition(|slot| slot.slot.fits(service.spec.mode));
    if !context.is_paused() && !service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active()) {
        global::remove_slots(former.into_iter(), changes);
        return (own, ModeChange::default());
    }
    let is_stopping = |task: &Task| !task.is_wanted() && context.is_live(task);
    let is_making_room = former.iter().any(|slot| slot.tasks.iter().any(|task| is_stopping(task)));
    former.retain(|slot| !is_retired(slot));
    if former.is_empty() {
        return (own, ModeChange::default());
    }
    for slot in &former {
        keep_running(context, slot, changes);
    }
    let batch = own.iter().filter(|slot| is_in_batch(context, slot, changes)).count();
    let is_held = context.is_update_held();
    let former: Vec<&Task> = former.iter().flat_map(SlotTasks::wanted).map(|task| &**task).collect();
    if !is_held {
        stop_former_writers(context, &own, &former, changes);
    }
    let new_tasks = || own.iter().flat_map(|slot| &slot.tasks).copied().map(|task| &**task);
    let may_make_room = batch == 0 && !is_held && !is_making_room;
    let works = |task: &Task| is_serving(context, task) || task.status.state == TaskState::Complete;
    let change = ModeChange {
        free_slots: Some(if is_held { 0 } else { service.parallelism().saturating_sub(batch) }),
        unplaced: new_tasks().filter(|task| may_make_room && lacks_node(context, task)).collect(),
        needs_former_tasks: service.spec.mode != Mode::Replicated { replicas: 0 }
            && former.iter().any(|task| is_serving(context, task))
            && !new_tasks().any(works),
        former,
    };
    (own, change)
}

impl ModeChange<'_> {
    /// Returns how many of the `missing` slots may be added now.
    pub(super) fn take_slots(&mut self, missing: usize) -> usize {
        let Some(free) = &mut self.free_slots else { return missing };
        let taken = missing.min(*free);
        *free -= taken;
        taken
    }

    /// Takes the steps that follow once all new slots exist. Returns whether the rollout may complete.
    pub(super) fn finish(&self, context: &Context<'_>, changes: &mut ReconciliationBuilder) -> bool {
        if !self.unplaced.is_empty() {
            let batch = context.service.parallelism().min(self.unplaced.len());
            for task in self.list_obstacles(context).into_iter().take(batch) {
                changes.set_desired(task, DesiredState::Shutdown);
            }
        }
        !self.needs_former_tasks
    }

    /// Returns one former task of each node on which a new task would fit without the former ones. Returns
    /// none while the scheduler can place a task.
    fn list_obstacles(&self, context: &Context<'_>) -> Vec<&Task> {
        let state = context.state;
        let locations = Locations::for_leader(state);
        let mut obstacles = Vec::new();
        for node in state.nodes().filter(|node| node.is_schedulable()) {
            let mut unplaced = self.unplaced.iter();
            let Some(new) = unplaced
                .find(|task| matches!(task.slot, Slot::Replica(_)) || task.slot == Slot::Node(node.id))
            else {
                continue;
            };
            let Some(template) = context.template(new.template_version) else { continue };
            let candidate = Candidate { template, service: new.service, slot: new.slot };
            let mut load = state.load(node.id);
            let Err(reason) = check_feasibility(candidate, node, &load, &locations) else {
                return Vec::new();
            };
            // As in other updates, `start-first` gives way only if the tasks can never run together.
            if context.update_config().order == Order::StartFirst
                && !matches!(reason, Reason::HostPort(..) | Reason::MaxReplicas)
            {
                continue;
            }
            let former =
                Vec::from_iter(self.former.iter().copied().filter(|task| task.node == Some(node.id)));
            for task in &former {
                state.release_capacity(&mut load, task);
            }
            if check_feasibility(candidate, node, &load, &locations).is_ok() {
                obstacles.extend(former.last().copied());
            }
        }
        obstacles
    }
}

/// Stops the former writers on the nodes that have got a new one. Only the first attempts of a slot count,
/// or a failing replica could stop the former tasks of one node after the other.
fn stop_former_writers(
    context: &Context<'_>,
    own: &[SlotTasks<'_>],
    former: &[&Task],
    changes: &mut ReconciliationBuilder,
) {
    let writes = |task: &Task| context.service.writes_data(task.template_version);
    let untried = own.iter().filter(|slot| !slot.tasks.iter().any(|task| restart::ended_by_itself(task)));
    let writers = untried.flat_map(SlotTasks::wanted).filter(|task| writes(task));
    let nodes = BTreeSet::from_iter(writers.filter_map(|task| task.node));
    for task in former {
        if writes(task) && task.node.is_some_and(|node| nodes.contains(&node)) {
            changes.set_desired(task, DesiredState::Shutdown);
        }
    }
}

/// Returns whether a former slot gets no further task. Its records stay until the end of the rollout, because
/// they give the new tasks their right to a system reserve.
fn is_retired(slot: &SlotTasks<'_>) -> bool {
    use StopReason::{Restarted, RolledBack, ServiceStopped, Updated};
    let reason = slot.tasks.last().and_then(|task| task.stop_reason);
    let has_made_way = matches!(reason, Some(Updated | RolledBack | Restarted | ServiceStopped));
    slot.is_leaving() || (has_made_way && slot.wanted().chain(slot.unreplaced()).next().is_none())
}

/// Replaces the task of a former slot that has ended or has to leave its node. The placement rules of the new
/// template do not concern it.
fn keep_running(context: &Context<'_>, slot: &SlotTasks<'_>, changes: &mut ReconciliationBuilder) {
    let can_stay = |task: &Task| !context.must_leave_node(task) && !context.has_lost_namespaces(task);
    match slot.slot {
        Slot::Replica(_) => {
            restart::reconcile_slot(context, slot, changes);
        }
        Slot::Node(_) if slot.wanted().any(|task| can_stay(task)) => {
            restart::run_waiting_tasks(context, slot, changes);
        }
        Slot::Node(id) => {
            if let Some(node) = context.state.node(id) {
                global::reconcile_node(context, slot, node, node.is_schedulable(), changes);
            }
        }
    }
    rollout::stop_replaced_tasks(context, slot, changes);
}

/// Returns whether the first task of a new slot is starting, or has not run for the time of a batch.
fn is_in_batch(context: &Context<'_>, slot: &SlotTasks<'_>, changes: &mut ReconciliationBuilder) -> bool {
    if let Some(until) = rollout::find_trial_end(context, slot) {
        changes.reconcile_at(context.service.id, until);
        return true;
    }
    let is_starting = |task: &Task| {
        task.status.state < TaskState::Running
            && !lacks_node(context, task)
            && task.node.is_none_or(|node| context.is_reachable(node))
            && context.find_health_deadline(task).is_none_or(|deadline| deadline > context.now)
    };
    slot.wanted().any(|task| is_starting(task))
        && !slot.tasks.iter().any(|task| restart::ended_by_itself(task))
}

/// Returns whether the scheduler has found no node for a task that waits for no other service.
fn lacks_node(context: &Context<'_>, task: &Task) -> bool {
    task.is_wanted()
        && task.status.state == TaskState::Pending
        && !context.service.waits.contains(&task.template_version)
}

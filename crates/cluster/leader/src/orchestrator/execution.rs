//! Reconciles one execution (a run) of a job with a schedule or with parameters, and finds its result.
//!
//! `scheduled_job` and `queued_job` start executions, and call `reconcile` until it reports an end. Without a
//! restart policy, a program runs at most once: if it may have started, it is not started again, even if its
//! node is lost.

use super::{
    context::{Context, SlotTasks},
    global, job, lost_tasks,
    reconciliation::ReconciliationBuilder,
    restart::{self, SlotResult},
};
use wharf_model::{
    DesiredState, Execution, RestartCondition, RolloutState, Slot, Task, TaskState,
    planted_bugs::{self, Bug},
};

/// Progress of an execution or of one of its slots. The variants are ordered: the execution has the last
/// variant that any of its slots has.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    Complete,
    /// No task has completed, for this reason.
    Failed(String),
    /// The task's node is down, and may return with it.
    Lost(String),
    /// A task runs or is to run.
    Active,
}

/// Reconciles the tasks of the running execution.
pub(super) fn reconcile(
    context: &Context<'_>,
    execution: &Execution,
    changes: &mut ReconciliationBuilder,
) -> Progress {
    // An execution with parameters has one slot of its own. A scheduled one uses all slots of the job.
    let slots: Vec<SlotTasks<'_>> = match execution.slot.map(Slot::Replica) {
        Some(slot) => {
            vec![SlotTasks { slot, tasks: context.state.slot_tasks(context.service.id, slot).collect() }]
        }
        None => context.slots().collect(),
    };
    let mut progress_of_slots = Vec::new();
    for mut slot in slots {
        // Tasks of earlier executions are ignored.
        slot.tasks.retain(|task| execution.has_begun_for(task));
        if !slot.tasks.is_empty() {
            progress_of_slots.push(reconcile_slot(context, &slot, changes));
        }
    }
    progress_of_slots
        .into_iter()
        .max()
        .unwrap_or_else(|| Progress::Failed("its tasks were removed".to_owned()))
}

/// Reconciles one slot of the execution. A task that has not completed is replaced by the restart policy,
/// provided that the process may be repeated and the slot's node can get a task.
fn reconcile_slot(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    changes: &mut ReconciliationBuilder,
) -> Progress {
    let service = context.service;
    if slot.tasks.iter().any(|task| task.status.state == TaskState::Complete) {
        job::stop_remaining_tasks(slot, changes);
        return Progress::Complete;
    }
    let can_get_task = match slot.slot {
        Slot::Replica(_) => true,
        Slot::Node(node) => context.state.node(node).is_some_and(|node| global::can_get_task(context, node)),
    };
    // An unplaced task of an older template, or for a node that can get no task, may never be placed. It
    // would block all later executions, and the new template may be the user's correction. So it is stopped.
    let is_outdated = |task: &Task| task.template_version != service.template_version || !can_get_task;
    // A task that is only prepared, such as the next attempt, must not start a version that was rolled back.
    let rollout = service.rollout.as_ref().map(|rollout| rollout.state);
    let is_given_up = |task: &Task| {
        matches!(rollout, Some(RolloutState::RollingBack | RolloutState::RolledBack))
            && task.desired == DesiredState::Ready
            && task.template_version != service.template_version
    };
    if let Some(task) =
        slot.wanted().find(|task| (task.node.is_none() && is_outdated(task)) || is_given_up(task))
    {
        changes.set_desired(task, DesiredState::Shutdown);
        return Progress::Active;
    }
    // An agent may start a task at any time without asking. So a task with a node has certainly not started
    // only if its final report says so.
    let has_never_started = slot.tasks.iter().all(|task| task.node.is_none() || task.status.never_started);
    let may_repeat = has_never_started
        || service.spec.template.restart.condition != RestartCondition::None
        // Tests activate this bug to prove that the simulation detects it.
        || planted_bugs::is_active(Bug::LostRunRepeated);
    if may_repeat && can_get_task {
        return match restart::reconcile_slot(context, slot, changes) {
            SlotResult::HasTask | SlotResult::Replacing => Progress::Active,
            SlotResult::Finished => Progress::Failed(explain_failure(context, slot)),
        };
    }
    follow_last_attempt(context, slot, changes)
}

/// Reconciles a slot whose task gets no successor, and returns what has become of that task.
fn follow_last_attempt(
    context: &Context<'_>,
    slot: &SlotTasks<'_>,
    changes: &mut ReconciliationBuilder,
) -> Progress {
    if lost_tasks::resolve_returned_tasks(context, slot, changes) {
        return Progress::Active;
    }
    for task in slot.wanted().filter(|task| context.cannot_stay(task)) {
        // A node that is down may have started the process, or can still start it when it returns. So the
        // task is marked as lost, even if it has not reported a start.
        let is_node_down = task.node.is_some_and(|node| !context.is_reachable(node));
        if is_node_down && !context.must_leave_node(task) {
            changes.mark_lost(task);
        } else {
            lost_tasks::release_slot(context, task, changes);
        }
    }
    restart::run_waiting_tasks(context, slot, changes);
    if slot.tasks.iter().any(|task| task.is_wanted() || context.is_live(task)) {
        Progress::Active
    } else if slot.tasks.iter().any(|task| task.is_recoverable()) {
        Progress::Lost(explain_failure(context, slot))
    } else {
        Progress::Failed(explain_failure(context, slot))
    }
}

/// Returns why the last task of a slot has not completed.
fn explain_failure(context: &Context<'_>, slot: &SlotTasks<'_>) -> String {
    let Some(task) = slot.tasks.last() else { return String::new() };
    let reason = match task.node {
        Some(node) if !task.is_final() => format!("node {} is down", context.state.node_name(node)),
        _ => context.state.explain_end(task, &task.status.message),
    };
    let reason = if reason.is_empty() { task.status.state.name().to_owned() } else { reason };
    // In a job with several tasks, users need to know which one has failed.
    let has_other_slots = context.state.tasks_of(task.service).any(|other| other.slot != task.slot);
    if has_other_slots { format!("{}: {reason}", context.state.task_name(task)) } else { reason }
}

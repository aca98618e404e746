//! Finds the slots that stay empty because their tasks failed as often as the restart policy allows, so that
//! users can be told.

use super::{
    Limits,
    context::Context,
    global,
    restart::{ended_by_itself, next_start_time},
};
use crate::{
    ids::TaskId,
    model::{Mode, RestartCondition, Service, Slot, Task, TaskState},
    state::State,
};
use std::sync::Arc;

/// Number of failures of one slot after which further attempts are expected to fail as well.
const MAX_SLOT_FAILURES: usize = 3;

/// Returns the reason if a slot of the current version has used up its attempts, or keeps failing.
pub(crate) fn explain_lasting_failure(state: &State, service: &Service) -> Option<String> {
    let started = service.rollout.as_ref().map(|rollout| rollout.started).unwrap_or_default();
    let may_end =
        service.spec.mode.is_job() || service.spec.template.restart.condition != RestartCondition::Any;
    let is_attempt = |task: &Task| {
        let is_current = task.template_version == service.template_version && task.created >= started;
        is_current && ended_by_itself(task) && !task.status.node_trouble
    };
    let mut unreplaced = find_unreplaced_tasks(state, service).into_iter().filter_map(|id| state.task(id));
    let given_up = unreplaced.find(|task| !service.runs_canary() || service.is_canary(task));
    let task = given_up.or_else(|| {
        state.slots_of(service.id).find_map(|(_, mut attempts)| {
            attempts.retain(|task| is_attempt(task));
            if attempts.len() < MAX_SLOT_FAILURES {
                return None;
            }
            let last = *attempts.last()?;
            (!may_end || last.status.state != TaskState::Complete).then_some(last)
        })
    })?;
    let reason = if task.status.message.is_empty() { "its program has ended" } else { &*task.status.message };
    Some(format!("{} {}: {reason}", state.task_name(task), task.status.state))
}

/// Returns the failed and interrupted tasks that are not replaced although the service wants a task in their
/// slot.
#[must_use]
pub fn find_unreplaced_tasks(state: &State, service: &Service) -> Vec<TaskId> {
    // A run (`wharf run`, `docker run`) has a single task, which never gets a successor. Failures of a job
    // with a schedule are the results of its executions.
    if service.removing || service.is_run() || service.spec.has_runs() || service.skips_run() {
        return Vec::new();
    }
    // The context requires limits, but the functions used here ignore them.
    let limits = Limits::default();
    let context = Context::new(state, service, state.now(), &limits);
    let is_slot_wanted = |slot: Slot| match slot {
        Slot::Replica(_) => true,
        Slot::Node(node) => state.node(node).is_some_and(|node| global::can_get_task(&context, node)),
    };
    // An update replaces the tasks of older versions, but not before its canary has passed.
    let stays =
        |task: &Task| context.current.is_equivalent_version(task.template_version) || service.runs_canary();
    let unreplaced = context.slots().filter_map(|slot| {
        // A recoverable task is on a node that is down, and can continue if the node returns.
        let is_continuing = slot.tasks.iter().any(|task| task.is_wanted() || task.is_recoverable());
        if is_continuing || slot.is_leaving() || !is_slot_wanted(slot.slot) {
            return None;
        }
        if let Some(task) = slot.tasks.iter().find(|task| task.is_final() && state.is_interrupted(task)) {
            return stays(task).then_some(task.id);
        }
        // Find the task that ended by itself and has no successor. For a global job, that can also be a task
        // that a drain has marked as stopped, because the job does not run again when the node returns.
        let is_of_global_job = |task: &&Arc<Task>| service.spec.mode == Mode::GlobalJob && task.is_final();
        let ended =
            slot.unreplaced().next().or_else(|| slot.tasks.last().copied().filter(is_of_global_job))?;
        let policy = &context.template(ended.template_version)?.restart;
        let has_failed = match ended.status.state {
            TaskState::Failed | TaskState::Rejected => true,
            // With the condition `Any`, the program is to run for ever, so a successful exit counts, too.
            TaskState::Complete => policy.condition == RestartCondition::Any && !service.spec.mode.is_job(),
            _ => false,
        };
        (has_failed && stays(ended) && next_start_time(&context, &slot, ended).is_none()).then_some(ended.id)
    });
    unreplaced.collect()
}

//! Finds the slots that stay empty because their tasks failed as often as the restart policy allows, so that
//! users can be told. A slot also stays empty if its task is *interrupted*: its process may start at most
//! once, and was lost or stopped before it had ended.

use super::{
    Limits,
    context::{Context, SlotTasks},
    global,
    restart::{ended_by_itself, next_start_time},
};
use std::sync::Arc;
use wharf_model::{Mode, Service, Slot, Task, TaskState, ids::TaskId};
use wharf_replicated::state::State;

/// Number of failures of one slot after which further attempts are expected to fail as well.
const MAX_SLOT_FAILURES: usize = 3;

/// Returns the reason if a slot of the current version has used up its attempts, or keeps failing.
pub(crate) fn explain_lasting_failure(state: &State, service: &Service) -> Option<String> {
    find_lasting_failure(state, service).map(|task| describe_end(state, task))
}

/// Returns the last task of such a slot.
pub(super) fn find_lasting_failure<'a>(state: &'a State, service: &Service) -> Option<&'a Arc<Task>> {
    let mut unreplaced = find_unreplaced_tasks(state, service).into_iter().filter_map(|id| state.task(id));
    // While an update tests its first tasks (canaries), only they have the current version.
    let given_up = unreplaced.find(|task| !service.runs_canary() || service.is_canary(task));
    given_up.or_else(|| find_repeated_failure(state, service))
}

pub(super) fn describe_end(state: &State, task: &Task) -> String {
    let reason = if task.status.message.is_empty() { "its program has ended" } else { &*task.status.message };
    format!("{} {}: {reason}", state.task_name(task), task.status.state)
}

/// Returns the last task of a slot that keeps failing.
fn find_repeated_failure<'a>(state: &'a State, service: &Service) -> Option<&'a Arc<Task>> {
    state.slots_of(service.id).find_map(|(_, tasks)| select_repeated_failures(state, service, tasks)?.pop())
}

/// Returns the tasks whose ends show that a slot keeps failing, oldest first; none if no slot does. This is
/// the verdict where no release waits for one: after scaling, or after the service has worked.
///
/// Of several such slots, the one whose failures began last is chosen, because a command only blames its
/// change for failures that came after it.
#[must_use]
pub fn list_repeated_failures(state: &State, service: &Service) -> Vec<TaskId> {
    let slots =
        state.slots_of(service.id).filter_map(|(_, tasks)| select_repeated_failures(state, service, tasks));
    let latest = slots.max_by_key(|failures| failures.first().map(|task| task.status.since));
    latest.into_iter().flatten().map(|task| task.id).collect()
}

/// Returns the last `MAX_SLOT_FAILURES` of a slot's `tasks` in which the current version has ended, if it has
/// ended so often, and has not completed as intended. Ends that a node has caused do not count.
fn select_repeated_failures<'a>(
    state: &State,
    service: &Service,
    mut tasks: Vec<&'a Arc<Task>>,
) -> Option<Vec<&'a Arc<Task>>> {
    let started = service.rollout.as_ref().map(|rollout| rollout.started).unwrap_or_default();
    let is_meant_to_end = service.spec.mode.is_job() || !service.spec.always_restarts();
    tasks.retain(|task| {
        let is_current = task.template_version == service.template_version && task.created >= started;
        is_current && ended_by_itself(task) && !state.blames_node(task)
    });
    let failures = tasks.split_off(tasks.len().checked_sub(MAX_SLOT_FAILURES)?);
    let has_succeeded = is_meant_to_end && failures.last()?.status.state == TaskState::Complete;
    if has_succeeded { None } else { Some(failures) }
}

/// Returns the failed and interrupted tasks that are not replaced although the service wants a task in their
/// slot.
#[must_use]
pub fn find_unreplaced_tasks(state: &State, service: &Service) -> Vec<TaskId> {
    // These services have no slots that should be filled:
    // * The single task of `wharf run` or `docker run` never gets a successor.
    // * A job with a schedule or with parameters reports failures as the results of its runs.
    // * A job that a rollback has restored does not run.
    let is_ending = service.removing || state.is_stopped(service);
    if is_ending || service.is_run() || service.spec.has_runs() || service.skips_run() {
        return Vec::new();
    }
    // The context requires limits, but the functions used here ignore them.
    let limits = Limits::default();
    let context = Context::new(state, service, state.now(), &limits);
    context.slots().filter_map(|slot| find_unreplaced_task(&context, &slot)).collect()
}

/// Returns the task after which a slot stays empty, if there is one.
fn find_unreplaced_task(context: &Context<'_>, slot: &SlotTasks<'_>) -> Option<TaskId> {
    let state = context.state;
    let service = context.service;
    // A recoverable task is on a node that is down, and can continue if the node returns.
    let has_task = slot.tasks.iter().any(|task| task.is_wanted() || task.is_recoverable());
    if has_task || slot.is_leaving() {
        return None;
    }
    // A global service wants no task on a node that cannot get one.
    if let Slot::Node(node) = slot.slot
        && !state.node(node).is_some_and(|node| global::can_get_task(context, node))
    {
        return None;
    }
    // An update fills the slots of older versions, but not while it still tests its canaries.
    let is_ignored_by_update =
        |task: &Task| context.current.is_equivalent_version(task.template_version) || service.runs_canary();
    if let Some(task) = slot.tasks.iter().find(|task| task.is_final() && state.is_interrupted(task)) {
        return is_ignored_by_update(task).then_some(task.id);
    }
    // Find the task that ended by itself and has no successor. For a global job, that can also be a task that
    // a drain has marked as stopped, because the job does not run again when the node returns.
    let is_of_global_job = |task: &&Arc<Task>| service.spec.mode == Mode::GlobalJob && task.is_final();
    let ended = slot.unreplaced().next().or_else(|| slot.tasks.last().copied().filter(is_of_global_job))?;
    let template = context.template(ended.template_version)?;
    let has_failed = match ended.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        // If the process is to run for ever, a successful exit counts, too.
        TaskState::Complete => service.spec.always_restarts_with(template) && !service.spec.mode.is_job(),
        _ => false,
    };
    let is_restarted = || next_start_time(context, slot, ended).is_some();
    (has_failed && is_ignored_by_update(ended) && !is_restarted()).then_some(ended.id)
}

//! Decides which users of a volume may be stopped, so that its node can move the data for a standby.
//!
//! A *lasting* task would get no successor: it belongs to `wharf run` or `docker run`, or has no restarts. It
//! is never stopped. So the data stays in its place until that task ends, and no other task stops in vain.

use super::Unit;
use wharf_model::{
    CopyRole, Task, TaskState, Volume,
    ids::{NodeId, TaskId},
};
use wharf_replicated::state::State;

fn is_lasting(state: &State, task: &Task) -> bool {
    let is_run = state.service(task.service).is_none_or(|service| service.is_run());
    task.is_wanted() && (is_run || state.has_no_restarts(task))
}

/// Returns a lasting task that has mounted a volume. A task that is not prepared yet waits for the volume.
#[must_use]
pub fn find_lasting_user<'a>(state: &'a State, volume: &'a Volume) -> Option<&'a Task> {
    let mut users = state.tasks_using_volume(&volume.name).map(|task| &**task);
    users.find(|task| task.status.state >= TaskState::Ready && is_lasting(state, task))
}

/// Returns whether tasks may use a volume outside of a unit, instead of waiting for one.
#[must_use]
pub fn stays_plain(state: &State, volume: &Volume) -> bool {
    // A copied volume whose key was removed becomes plain only when it has left its unit. It does not leave
    // while the writer lacks the data, and a task would then start on an empty directory.
    let Some(writer) = state.find_standby_writer(volume) else {
        return volume
            .standby
            .as_ref()
            .is_none_or(|record| !record.was_copied || record.joining.contains(&volume.name));
    };
    // After a recovery, the data may still be in its unit, which then continues without stopping a task.
    let ended = volume.standby_history.ended_order.as_deref();
    let live = volume.find_reported_copy(writer, CopyRole::Live);
    let is_in_unit = ended.zip(live).is_some_and(|(order, live)| *live.unit == *order.unit);
    volume.standby.is_none() && !is_in_unit && find_lasting_user(state, volume).is_some()
}

/// Returns the tasks to stop if a node waits for the end of all `blocking` tasks.
pub(super) fn select_stoppable(state: &State, blocking: &[TaskId]) -> Vec<TaskId> {
    let tasks = || blocking.iter().filter_map(|id| state.task(*id));
    if tasks().any(|task| is_lasting(state, task)) {
        return Vec::new();
    }
    tasks().filter(|task| task.is_wanted()).map(|task| task.id).collect()
}

/// Returns the tasks of a unit whose writer has an agent that knows no leases. That agent would start them
/// without a lease, and after a reboot on an empty directory. A task that runs has a lease, which needs no
/// renewal until the standby has a copy.
pub(super) fn list_unfenced_tasks(state: &State, unit: &Unit<'_>) -> Vec<TaskId> {
    let writer = unit.record.order.writer;
    if !state.node(writer).is_some_and(|node| node.description.ignores_leases()) {
        return Vec::new();
    }
    let users = unit.volumes.iter().flat_map(|volume| state.tasks_using_volume(&volume.name));
    let unfenced = users.filter(|task| {
        let may_go_on = task.status.state == TaskState::Running && !unit.record.has_copy;
        task.node == Some(writer) && task.is_wanted() && !may_go_on
    });
    unfenced.map(|task| task.id).collect()
}

/// Returns the tasks that an agent without leases would start after a recovery. No unit exists then, but
/// the data of the former writer and standby is still in their stores.
pub(super) fn list_unfenced_starts(state: &State) -> Vec<TaskId> {
    let mut tasks = Vec::new();
    for volume in state.volumes() {
        let Some(order) = volume.find_ended_order() else { continue };
        let is_unfenced = |id: NodeId| {
            (order.writer == id || order.standby == Some(id))
                && state.node(id).is_some_and(|node| node.description.ignores_leases())
        };
        let starts = state.tasks_using_volume(&volume.name).filter(|task| {
            task.is_wanted() && task.status.state < TaskState::Running && task.node.is_some_and(is_unfenced)
        });
        tasks.extend(starts.map(|task| task.id));
    }
    tasks
}

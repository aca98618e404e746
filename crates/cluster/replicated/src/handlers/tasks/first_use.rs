//! Confirms or undoes the tie between a new volume or directory and its node, after the first reports about a
//! task.
//!
//! The placement of a task reserves its new volumes and bind-mounted directories on the node, so that other
//! tasks that use them are placed on the same node. If the task starts, the reservation becomes permanent. If
//! it ends before it has started, for example because its image cannot be pulled, there is no data. The
//! reservation is then undone, and the next task may run on another node.

use crate::{event::Event, feasibility::Candidate, state::State};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    DirectoryEvidence, Task, TaskState,
    ids::{NodeId, TaskId},
};

/// Whether a task may have written data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    /// The task has started, or its node does not know that for certain, as after a crash of the machine.
    Possible,
    /// The task has ended before it started.
    Never,
}

/// Returns the tasks with mounts for which a report among `events` tells whether they have started. If
/// reports of one task disagree, `Possible` wins.
fn classify_reports<'a>(state: &'a State, events: &[Event]) -> BTreeMap<TaskId, (&'a Arc<Task>, Start)> {
    let mut tasks = BTreeMap::new();
    for event in events {
        let Event::TaskReported { report } = event else { continue };
        let Some(task) = state.task(report.task) else { continue };
        if state.template_of(task).is_none_or(|template| template.container.mounts.is_empty()) {
            continue;
        }
        let may_have_started = !report.never_started || task.status.has_started();
        // The states from `Starting` on are those in which the container runs or the task has ended.
        if may_have_started && report.state >= TaskState::Starting {
            tasks.insert(task.id, (task, Start::Possible));
        } else if report.never_started {
            tasks.entry(task.id).or_insert((task, Start::Never));
        }
    }
    tasks
}

/// Returns the effects of accepted reports, which are among `events`, on the volumes and directories of their
/// tasks.
pub(super) fn settle(state: &State, events: &[Event]) -> Vec<Event> {
    let (started, unstarted): (Vec<_>, Vec<_>) =
        classify_reports(state, events).into_values().partition(|(_, start)| *start == Start::Possible);
    let mut settled = Vec::new();
    // Each volume gets one event for each node. Started tasks come first, so a volume that one task has used
    // is not released because of another task.
    let mut decided: BTreeSet<(Arc<str>, NodeId)> = BTreeSet::new();
    for (task, _) in started {
        let Some(node) = task.node else { continue };
        for name in find_unused_volumes(state, task, node) {
            if decided.insert((name.clone(), node)) {
                settled.push(Event::VolumeUsed { name, node });
            }
        }
        settled.extend(settle_directories(state, task, node, Start::Possible));
    }
    // The reservations of tasks that never started are undone, unless another task on the node needs them.
    let ended: BTreeSet<TaskId> = unstarted.iter().map(|(task, _)| task.id).collect();
    for (task, _) in unstarted {
        let Some(node) = task.node else { continue };
        for name in find_unused_volumes(state, task, node) {
            if !has_other_user(state, &name, node, &ended) && decided.insert((name.clone(), node)) {
                settled.push(Event::VolumeUnplaced { name, node });
            }
        }
        // Directories belong to a slot, so only the tasks of this slot can need them.
        let remains_on_node =
            |other: &Arc<Task>| other.node == Some(node) && !other.is_final() && !ended.contains(&other.id);
        if !state.slot_tasks(task.service, task.slot).any(remains_on_node) {
            settled.extend(settle_directories(state, task, node, Start::Never));
        }
    }
    settled
}

/// Returns whether a task on `node` uses the volume, not counting the tasks in `ended`.
fn has_other_user(state: &State, volume: &str, node: NodeId, ended: &BTreeSet<TaskId>) -> bool {
    let mut users = state.tasks_using_volume(volume);
    users.any(|user| user.node == Some(node) && !ended.contains(&user.id))
}

/// Returns the volumes of `task` that are only reserved on `node`: no task has started with them there.
/// Volumes that are being removed or moved are left out.
fn find_unused_volumes(state: &State, task: &Task, node: NodeId) -> Vec<Arc<str>> {
    let names = state.volumes_of(task).into_iter().filter_map(|name| state.volume(&name));
    // A volume that is being removed stays on its nodes until they have deleted it.
    let unused = names
        .filter(|volume| volume.data.is_reserved_on(node) && !volume.removing && volume.moving.is_none());
    unused.map(|volume| volume.name.clone()).collect()
}

/// Returns the events for the directories of the task's slot that are only reserved on `node`. They are
/// confirmed if the task may have started, and released otherwise.
fn settle_directories(state: &State, task: &Task, node: NodeId, start: Start) -> Vec<Event> {
    let Some(template) = state.template_of(task) else { return Vec::new() };
    let keys = state.data_directories(Candidate { template, service: task.service, slot: task.slot });
    let is_reserved = |key: &_| {
        let directory = state.directory(key);
        directory.is_some_and(|found| found.node == node && found.evidence == DirectoryEvidence::Placed)
    };
    let to_event = |key| {
        if start == Start::Possible {
            Event::DirectoryAssigned { key, node, evidence: DirectoryEvidence::Started }
        } else {
            Event::DirectoryReleased { key }
        }
    };
    keys.into_iter().filter(is_reserved).map(to_event).collect()
}

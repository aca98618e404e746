//! Decides what belongs to a node after the first reports about a task. The placement of a task assigns its
//! new volumes and directories to the node, so that other tasks follow them. If the task ends before it has
//! started, they contain no data, and the next task may run on another node.

use crate::{
    event::Event,
    feasibility::Candidate,
    ids::{NodeId, TaskId},
    model::{DirectoryEvidence, Task, TaskState},
    state::State,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Returns the effects of accepted reports, which are among `events`, on the volumes and directories of their
/// tasks.
pub(super) fn settle(state: &State, events: &[Event]) -> Vec<Event> {
    // After a failure of its machine, a node may not know whether a task has started. Such a task counts as
    // started, as does one that an earlier report describes as started.
    let mut tasks: BTreeMap<TaskId, (&Arc<Task>, bool)> = BTreeMap::new();
    for event in events {
        let Event::TaskReported { report } = event else { continue };
        let Some(task) = state.task(report.task) else { continue };
        // Most tasks have neither.
        if state.template_of(task).is_none_or(|template| template.container.mounts.is_empty()) {
            continue;
        }
        let may_have_started = !report.never_started || task.status.has_started();
        if may_have_started && report.state >= TaskState::Starting {
            tasks.insert(task.id, (task, true));
        } else if report.never_started {
            tasks.entry(task.id).or_insert((task, false));
        }
    }
    let (started, unstarted): (Vec<_>, Vec<_>) =
        tasks.into_values().partition(|(_, has_started)| *has_started);
    let mut settled = Vec::new();
    let mut used: BTreeSet<(Arc<str>, NodeId)> = BTreeSet::new();
    for (task, _) in started {
        let Some(node) = task.node else { continue };
        for name in find_unused_volumes(state, task, node) {
            if used.insert((name.clone(), node)) {
                settled.push(Event::VolumeUsed { name, node });
            }
        }
        settled.extend(settle_directories(state, task, node, true));
    }
    let ended: BTreeSet<TaskId> = unstarted.iter().map(|(task, _)| task.id).collect();
    for (task, _) in unstarted {
        let Some(node) = task.node else { continue };
        for name in find_unused_volumes(state, task, node) {
            let has_other_user = has_other_user(state, &name, node, &ended);
            // After the first of several tasks, the volume is no longer in use.
            if !has_other_user && used.insert((name.clone(), node)) {
                settled.push(Event::VolumeUnplaced { name, node });
            }
        }
        let is_other =
            |other: &Arc<Task>| other.node == Some(node) && !other.is_final() && !ended.contains(&other.id);
        if !state.slot_tasks(task.service, task.slot).any(is_other) {
            settled.extend(settle_directories(state, task, node, false));
        }
    }
    settled
}

/// Returns whether `node` has a task with the volume that is not in `ended`.
fn has_other_user(state: &State, volume: &str, node: NodeId, ended: &BTreeSet<TaskId>) -> bool {
    let mut users = state.tasks_using_volume(volume);
    users.any(|user| user.node == Some(node) && !ended.contains(&user.id))
}

/// Returns the volumes of `task` with which no task has started on `node`.
fn find_unused_volumes(state: &State, task: &Task, node: NodeId) -> Vec<Arc<str>> {
    let names = state.volumes_of(task).into_iter().filter_map(|name| state.volume(&name));
    // A volume that is being removed stays on its nodes until they have deleted it.
    let unused = names
        .filter(|volume| volume.unused_on.contains(&node) && !volume.removing && volume.moving.is_none());
    unused.map(|volume| volume.name.clone()).collect()
}

/// Returns the effects on the directories that `node` got with a task of this slot. They are released unless
/// the task has started.
fn settle_directories(state: &State, task: &Task, node: NodeId, has_started: bool) -> Vec<Event> {
    let Some(template) = state.template_of(task) else { return Vec::new() };
    let keys = state.data_directories(Candidate { template, service: task.service, slot: task.slot });
    let is_new = |key: &_| {
        let directory = state.directory(key);
        directory.is_some_and(|found| found.node == node && found.evidence == DirectoryEvidence::Placed)
    };
    let settle = |key| {
        if has_started {
            Event::DirectoryAssigned { key, node, evidence: DirectoryEvidence::Started }
        } else {
            Event::DirectoryReleased { key }
        }
    };
    keys.into_iter().filter(is_new).map(settle).collect()
}

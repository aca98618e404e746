//! Finds what exists on this node when the agent starts: the stored assignment, and what earlier agents
//! created, also for tasks that are no longer assigned.
//!
//! The result for each task is an `Observed`, from which its runner derives the next step. `has_leftovers`
//! means that the task has something which has to be cleaned up after its end.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use wharf_files::if_exists;
use wharf_model::{ContainerPhase, NetworkMode, ids::TaskId};
use wharf_runtime::api::{Started, Status as ContainerStatus};

use super::ordering::slot::add_writer;
use super::slot_writer::SlotWriter;
use super::steps::pre_start::find_step_id;
use super::{Assignment, Components, PreparedContainer, TaskEntry};
use crate::error::format_error;
use crate::spec::anonymous_volumes_dir;
use crate::store::StoreError;
use crate::tasks::lifecycle::ContainerRecord;
use crate::tasks::next_step::{Observed, ObservedContainer, ProgramGoal};
use crate::tasks::task::TaskAssignment;

/// Returns the state of every task that is assigned, or of which something exists on the node.
pub(super) async fn recover(components: &Components) -> Result<BTreeMap<TaskId, TaskEntry>> {
    // What the database says.
    let mut assigned = load_assigned_tasks(components)?;
    let mut observed: BTreeMap<TaskId, Observed> = assigned.keys().map(|id| (*id, Observed::EMPTY)).collect();
    for (id, status) in components.store.statuses()? {
        let task_state = find_or_add(&mut observed, id);
        task_state.state = Some(status.state);
        // Only the status of a standalone container has this record.
        if let Some(record) = &status.container {
            // The task's directory is in memory, so its files are missing after a restart of the machine.
            let was_restarted = || load_prepared(components, id).is_none();
            task_state.program = Some(choose_program_goal(record, was_restarted));
        }
    }

    // What exists on the node: containers, networks, root filesystems and directories.
    let mut containers = find_containers(components, &mut observed).await?;
    let attached = components.network.attachments();
    for id in attached.keys() {
        find_or_add(&mut observed, *id).has_leftovers = true;
    }
    let mut rootfs_mounted: BTreeMap<TaskId, bool> = BTreeMap::new();
    for (id, is_mounted) in components.images.prepared().await? {
        find_or_add(&mut observed, id).has_leftovers = true;
        rootfs_mounted.insert(id, is_mounted);
    }
    let tasks_dir = &components.node_config.tasks_dir;
    for id in list_task_ids(tasks_dir)? {
        find_or_add(&mut observed, id).has_leftovers = true;
    }
    // A task that is no longer assigned needs an entry, so that its anonymous volumes are removed. They do
    // not count as leftovers, because an ended task keeps them. The directories of all tasks have the same
    // parent, so any id finds it.
    let any_task = TaskId(0);
    if let Some(directory) = anonymous_volumes_dir(&components.node_config.volumes_dir, any_task).parent() {
        for id in list_task_ids(directory)? {
            find_or_add(&mut observed, id);
        }
    }
    // The container of a step of `pre_start` belongs to its task, whose runner takes it over. After a restart
    // of the machine, its task is not known, and it is removed like a task that is no longer assigned.
    for id in list_task_ids(tasks_dir)? {
        let Some(step) = find_step_id(&components.node_config.task_dir(id), id) else { continue };
        observed.remove(&step);
        if containers.remove(&step).is_some() {
            containers.entry(id).or_insert(FoundContainer { started: None });
        }
    }
    for (id, task_state) in &mut observed {
        // A task is prepared if its network, its mounted root filesystem and its record exist.
        let has_network = match assigned.get(id).map(|task| &task.container) {
            Some(Ok(spec)) => spec.network_mode != NetworkMode::Bridge || attached.contains_key(id),
            // A task that is not valid, or no longer assigned, never starts, so it needs no network.
            _ => true,
        };
        let has_rootfs = rootfs_mounted.get(id) == Some(&true);
        task_state.is_prepared = has_network && has_rootfs && load_prepared(components, *id).is_some();
    }

    let mut entries = BTreeMap::new();
    for (id, task_state) in observed {
        let task = assigned.remove(&id).map(Arc::new);
        let container = containers.remove(&id);
        // A task whose processes may write to volumes keeps its slot, so that its successor waits.
        let writer = match (&container, &task) {
            // Without a container, the task has no processes.
            (None, _) => None,
            (Some(_), Some(task)) => SlotWriter::of(task),
            // If the task is no longer assigned, only the record in its directory shows whether it writes.
            (Some(_), None) => load_prepared(components, id).and_then(|prepared| prepared.writer),
        };
        let started = container.and_then(|container| container.started);
        entries.insert(id, TaskEntry::new(Assignment { task }, task_state, started));
        if let Some(writer) = writer {
            add_writer(&mut entries, id, writer);
        }
    }
    Ok(entries)
}

/// Container that the runtime has for a task.
struct FoundContainer {
    /// Present if its program still runs.
    started: Option<Started>,
}

/// Reads the record of what was prepared for a task.
fn load_prepared(components: &Components, id: TaskId) -> Option<PreparedContainer> {
    PreparedContainer::load(&components.node_config.task_dir(id))
}

/// Loads the tasks that were assigned when the last agent stopped.
fn load_assigned_tasks(components: &Components) -> Result<BTreeMap<TaskId, TaskAssignment>, StoreError> {
    let mut assigned = BTreeMap::new();
    for record in components.store.tasks()? {
        let id = record.id.clone();
        let task = TaskAssignment::try_from(record)
            .map_err(|error| StoreError::Unreadable { task: id, cause: format_error(&error) })?;
        assigned.insert(task.id, task);
    }
    Ok(assigned)
}

/// Records the state of all containers in `observed`, and returns the containers by their tasks.
async fn find_containers(
    components: &Components,
    observed: &mut BTreeMap<TaskId, Observed>,
) -> Result<BTreeMap<TaskId, FoundContainer>> {
    let mut found = BTreeMap::new();
    for container in components.runtime.list().await.context("cannot list this node's containers")? {
        let Ok(id) = container.id.parse::<TaskId>() else {
            tracing::warn!(container = container.id, "ignoring a container that belongs to no task");
            continue;
        };
        let (state, started) = match container.status {
            ContainerStatus::Running(started) => (ObservedContainer::Running, Some(started)),
            ContainerStatus::Exited(_) => (ObservedContainer::Ended, None),
            // The start of this container was never reported. Its remains are removed when the task starts
            // again or is cleaned up.
            ContainerStatus::Failed(reason) => {
                tracing::warn!(task = %id, reason, "found a container that failed to start");
                (ObservedContainer::None, None)
            }
        };
        let task_state = find_or_add(observed, id);
        task_state.has_leftovers = true;
        task_state.container = state;
        found.insert(id, FoundContainer { started });
    }
    Ok(found)
}

/// Returns what to do with the program of a standalone container: leave it stopped, start it, or keep it
/// running (`Started`). If a program to keep running does not run, it counts as exited, and the restart
/// policy decides whether it starts again. `was_restarted` returns whether the machine was restarted since
/// the last start of the program.
fn choose_program_goal(record: &ContainerRecord, was_restarted: impl Fn() -> bool) -> ProgramGoal {
    match record.state.phase {
        ContainerPhase::Created => ProgramGoal::Stopped,
        ContainerPhase::Running => ProgramGoal::Started,
        // After a restart of the machine, the restart policy also decides about programs that had exited
        // before.
        ContainerPhase::Restarting | ContainerPhase::Exited if was_restarted() => ProgramGoal::Started,
        ContainerPhase::Restarting => ProgramGoal::Starting,
        ContainerPhase::Exited => ProgramGoal::Stopped,
    }
}

/// Returns the observed state of a task, which is added if it is missing.
fn find_or_add(observed: &mut BTreeMap<TaskId, Observed>, id: TaskId) -> &mut Observed {
    observed.entry(id).or_insert(Observed::EMPTY)
}

/// Lists the tasks that have an entry in a directory.
fn list_task_ids(directory: &Path) -> Result<Vec<TaskId>> {
    let entries = if_exists(std::fs::read_dir(directory))
        .with_context(|| format!("cannot read {}", directory.display()))?;
    let Some(entries) = entries else { return Ok(Vec::new()) };
    Ok(entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

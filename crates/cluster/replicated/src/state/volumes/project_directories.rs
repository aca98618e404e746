//! Queries about *directory volumes*: paths of a stack's project (its uploaded files) that containers mount
//! and can write to. Like other volumes, they are on a node. A *conflict* is a file that both a new version
//! of the project and a container have changed.

use crate::state::State;
use std::sync::Arc;
use wharf_model::{
    ContainerSpec, Slot, Task, Volume, find_volume_owner,
    ids::{NodeId, ServiceId},
};

impl State {
    /// Returns the volumes that are paths of a stack's project, also the volumes that it no longer mounts.
    pub fn list_directory_volumes<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a Arc<Volume>> {
        let prefix: Arc<str> = format!("{stack}_").into();
        let named =
            self.volumes.range(prefix.clone()..).take_while(move |(name, _)| name.starts_with(&*prefix));
        named
            .map(|(_, volume)| volume)
            .filter(move |volume| volume.spec.directory.is_some() && find_volume_owner(volume) == stack)
    }

    /// Returns a directory volume of a container that is tied to another node than `node`. A task on `node`
    /// would only see a fresh copy of the project's files, without the written data.
    #[must_use]
    pub fn find_directory_elsewhere(&self, container: &ContainerSpec, node: NodeId) -> Option<&Arc<Volume>> {
        let mut volumes = container.directory_mounts().filter_map(|mount| self.volume(&mount.volume));
        volumes.find(|volume| volume.is_directory_elsewhere(node))
    }

    /// Returns the directory volumes that a task in `slot` can write to, and of which no node has data yet.
    /// The task of a global service has none, because it cannot follow other writers.
    pub fn list_unwritten_mounts<'a>(
        &'a self,
        container: &'a ContainerSpec,
        slot: Slot,
    ) -> impl Iterator<Item = &'a str> {
        container.list_writable_project_volumes().filter(move |name| {
            matches!(slot, Slot::Replica(_))
                && self.volume(name).is_some_and(|volume| {
                    volume.is_unwritten_directory()
                        && volume.spec.directory.as_ref().is_some_and(|spec| !spec.is_file)
                })
                && self.nodes_with_relevant_data(name).next().is_none()
        })
    }

    /// Returns the tasks that can write to a directory volume, have a node, and have not ended, without those
    /// of global services.
    pub fn list_directory_writers<'a>(&'a self, volume: &'a str) -> impl Iterator<Item = &'a Task> {
        self.tasks_using_volume(volume).map(|task| &**task).filter(move |task| {
            matches!(task.slot, Slot::Replica(_))
                && self.template_of(task).is_some_and(|template| {
                    template.container.list_writable_project_volumes().any(|name| name == volume)
                })
        })
    }

    /// Returns whether a task must follow other tasks to their node, because all of them can write to a
    /// directory volume.
    #[must_use]
    pub fn follows_other_writers(&self, task: &Task) -> bool {
        let Some(template) = self.template_of(task) else { return false };
        let is_other =
            |other: &Task| other.is_wanted() && (other.service, other.slot) != (task.service, task.slot);
        self.list_unwritten_mounts(&template.container, task.slot)
            .any(|name| self.list_directory_writers(name).any(is_other))
    }

    /// Returns whether one of the recorded tasks of a slot has this node.
    pub fn has_slot_been_on(&self, service: ServiceId, slot: Slot, node: NodeId) -> bool {
        self.slot_tasks(service, slot).any(|task| task.node == Some(node))
    }

    /// Returns the conflicts of a directory volume: the files that were not updated from the project, because
    /// a container has changed them.
    #[must_use]
    pub fn list_conflicts(&self, volume: &Volume) -> Vec<String> {
        let nodes = volume.data.list_homes().filter_map(|node| self.node(node));
        let mut paths: Vec<String> =
            nodes.filter_map(|node| node.volumes.conflicts.get(&volume.name)).flatten().cloned().collect();
        paths.sort();
        paths.dedup();
        paths
    }
}

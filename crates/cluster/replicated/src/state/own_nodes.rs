//! Finds the nodes to which a slot belongs. A cordon keeps away what could run elsewhere, so a cordoned node
//! still accepts the tasks of its own slots. The scheduler chooses it only if no other node can run them.

use super::{Candidate, State};
use wharf_model::{DataId, DesiredState, Slot, ids::NodeId, level::Level};

impl State {
    /// Returns the nodes with the local volumes and host paths that a replica mounts.
    pub fn list_data_nodes(&self, candidate: Candidate<'_>) -> Vec<NodeId> {
        let (Some(service), Slot::Replica(_)) = (self.service(candidate.service), candidate.slot) else {
            return Vec::new();
        };
        let mut nodes = Vec::new();
        for mount in self.list_data_mounts(&service.name, &candidate.template.container, candidate.slot) {
            if let DataId::Volume(name) = &mount.data
                && let Some(volume) = self.volume(name)
                && !volume.is_shared()
                && volume.csi.is_none()
            {
                nodes.extend(volume.data.list_homes());
            }
        }
        let directories = self.data_directories(candidate);
        nodes.extend(directories.iter().filter_map(|key| Some(self.directory(key)?.node)));
        nodes
    }

    /// Returns the nodes that accept `candidate` despite a cordon: those with its data, and those on which
    /// its slot runs, or has run last.
    pub fn list_own_nodes(&self, candidate: Candidate<'_>) -> Vec<NodeId> {
        let Some(service) = self.service(candidate.service) else { return Vec::new() };
        // A node that Swarm has paused gets no task at all.
        if self.level() < Level::OWN_TASKS_DESPITE_CORDON
            || service.is_run()
            || !self.follows_compose(service)
        {
            return Vec::new();
        }
        let mut nodes = self.list_data_nodes(candidate);
        // Each run of a job is new work, and removes the tasks of the previous one.
        if !service.spec.mode.is_job() {
            let tasks = self.slot_tasks(service.id, candidate.slot);
            let placed = tasks.filter(|task| task.node.is_some() && task.desired != DesiredState::Remove);
            let mut last = None;
            for task in placed {
                last = task.node;
                if !task.is_final() {
                    nodes.extend(task.node);
                }
            }
            nodes.extend(last);
        }
        nodes
    }
}

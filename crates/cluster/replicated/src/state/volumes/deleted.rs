//! Queries and events about deleted volumes. They are not among the volumes, so no list, plan or placement
//! sees them.

use crate::{
    event::Event,
    state::{
        ReconcileQueue, State,
        domain::{Domain, change},
        history::Content,
    },
};
use std::{fmt, sync::Arc};
use wharf_model::{
    Custody, DeletedVolume, DeletionNews, DeletionOrder, Volume, find_volume_owner, ids::NodeId,
};

/// Reason why the deletion of a volume erases data at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeepObstacle {
    /// This plugin or CSI driver has the data.
    Driver(String),
    /// The volume only mounts files that are elsewhere, and stay there.
    Mount,
    /// The agent of the node with this name keeps no deleted volumes.
    OldAgent(String),
    /// An earlier command has begun to erase it.
    Erasing,
}

impl fmt::Display for KeepObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeepObstacle::Driver(driver) => write!(f, "its driver {driver} deletes the data at once"),
            KeepObstacle::Mount => f.write_str("it only mounts files that are elsewhere"),
            KeepObstacle::OldAgent(node) => write!(f, "the agent of {node} is too old to keep its data"),
            KeepObstacle::Erasing => f.write_str("it is being erased already"),
        }
    }
}

impl State {
    /// Returns the deleted volumes, the oldest first.
    pub fn deleted_volumes(&self) -> impl Iterator<Item = &Arc<DeletedVolume>> {
        self.deleted_volumes.values()
    }

    /// Returns a deleted volume.
    #[must_use]
    pub fn deleted_volume(&self, id: u64) -> Option<&Arc<DeletedVolume>> {
        self.deleted_volumes.get(&id)
    }

    /// Returns why some or all data of a volume would not be kept after its deletion.
    #[must_use]
    pub fn find_keep_obstacle(&self, volume: &Volume) -> Option<KeepObstacle> {
        if !volume.spec.driver.is_empty() {
            return Some(KeepObstacle::Driver(volume.spec.driver.clone()));
        }
        if !volume.spec.is_directory() || volume.find_origin().is_some() {
            return Some(KeepObstacle::Mount);
        }
        if volume.removing {
            return Some(KeepObstacle::Erasing);
        }
        let mut nodes = Vec::from_iter(volume.data.list_homes().filter_map(|id| self.node(id)));
        if nodes.is_empty() {
            nodes.extend(self.nodes_with_volume_data(&volume.name));
        }
        let old = nodes.into_iter().find(|node| !node.volumes.keeps_deleted)?;
        Some(KeepObstacle::OldAgent(old.name.clone()))
    }

    /// Returns the deleted volume as which a node has yet to put its data under `name` aside.
    #[must_use]
    pub fn find_requested_custody(&self, node: NodeId, name: &str) -> Option<&Arc<DeletedVolume>> {
        if !self.node(node)?.volumes.to_delete.contains_key(name) {
            return None;
        }
        self.deleted_volumes().find(|record| {
            *record.volume.name == *name && record.nodes.get(&node) == Some(&Custody::Requested)
        })
    }

    /// Returns the deleted volumes whose data the volume `name` is to get.
    pub fn list_returns(&self, name: &Arc<str>) -> impl Iterator<Item = &Arc<DeletedVolume>> {
        let ids = self.returning_volumes.range((name.clone(), 0)..=(name.clone(), u64::MAX));
        ids.filter_map(|(_, id)| self.deleted_volume(*id))
    }

    /// Returns whether a node has yet to give a volume the data that its tasks need.
    #[must_use]
    pub fn is_volume_returning(&self, name: &Arc<str>) -> bool {
        self.list_returns(name).any(|record| record.list_needed_nodes().next().is_some())
    }

    /// Adds or replaces a record, or removes one that has no nodes.
    pub(in crate::state) fn store_deleted_volume(&mut self, record: Arc<DeletedVolume>) {
        if let Some(previous) = self.deleted_volumes.remove(&record.id)
            && let DeletionOrder::Return(name) = &previous.order
        {
            self.returning_volumes.remove(&(name.clone(), record.id));
        }
        if record.nodes.is_empty() {
            return;
        }
        if let DeletionOrder::Return(name) = &record.order {
            self.returning_volumes.insert((name.clone(), record.id));
        }
        self.deleted_volumes.insert(record.id, record);
    }

    /// Keeps data that was still to come back away from later volumes of the same name.
    pub(super) fn cancel_returns(&mut self, name: &Arc<str>) {
        for mut record in Vec::from_iter(self.list_returns(name).cloned()) {
            Arc::make_mut(&mut record).order = DeletionOrder::Keep;
            self.store_deleted_volume(record);
        }
    }
}

/// Events about deleted volumes.
pub(crate) struct DeletedVolumes;

impl Domain for DeletedVolumes {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::DeletedVolumeChanged { record, .. } => state.store_deleted_volume(record.clone()),
            Event::VolumeUndeleted { volume } => {
                // A volume has no id yet if only nodes have told of its deletion.
                let id = volume.id.unwrap_or_else(|| state.take_volume_id(state.now));
                state.restore_volume(Arc::new(Volume { id: Some(id), ..Volume::clone(volume) }));
            }
            Event::DeletionSupportChanged { node, keeps_deleted } => {
                change(&mut state.nodes, node, |node| node.volumes.keeps_deleted = *keeps_deleted);
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        match event {
            Event::DeletedVolumeChanged { record, news } => {
                let (action, node, cause) = match (*news)? {
                    DeletionNews::Kept(node) => ("kept", node, ""),
                    DeletionNews::Evicted(node) => ("erased", node, ", whose disk needed the space"),
                    DeletionNews::Erased(node) => ("erased", node, ""),
                };
                let message =
                    format!("deleted volume {} on {}{cause}", record.format_id(), state.node_name(node));
                Some(Content::new("volume", &record.volume.name, action, &message))
            }
            Event::VolumeUndeleted { volume } => Some(Content::new("volume", &volume.name, "undeleted", "")),
            _ => None,
        }
    }

    fn find_owner<'a>(&self, state: &'a State, event: &Event, name: &str) -> Option<&'a str> {
        match event {
            Event::DeletedVolumeChanged { record, .. } => Some(state.deleted_volume(record.id)?.find_owner()),
            _ => Some(find_volume_owner(state.volume(name)?)),
        }
    }

    fn wake(&self, queue: &mut ReconcileQueue, _: &State, _: &Event) {
        queue.needs_scheduling = true;
    }
}

//! Stored form of a volume. Up to feature level 8, five fields said where its data is. Snapshots must keep
//! their bytes, so the names and the order of these fields must not change.

use super::{CopyState, DataRecord, NodeCopy, Tie};
use crate::{
    ids::{NodeId, Timestamp, VolumeId},
    model::{
        BackupHistory, CsiVolume, ImageMount, Standby, StandbyHistory, Volume, VolumeCopy, VolumeMove,
        VolumeSpec, is_default,
    },
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    sync::Arc,
};

#[derive(Serialize, Deserialize)]
pub(in crate::model) struct StoredVolume {
    name: Arc<str>,
    spec: VolumeSpec,
    stack: Option<Arc<str>>,
    nodes: BTreeMap<NodeId, Arc<str>>,
    removing: bool,
    created: Timestamp,
    #[serde(default, skip_serializing_if = "is_default")]
    found: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    moving: Option<VolumeMove>,
    #[serde(default, skip_serializing_if = "is_default")]
    unused_on: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "is_default")]
    global: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    hold: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    backups: BackupHistory,
    #[serde(default, skip_serializing_if = "is_default")]
    csi: Option<Arc<CsiVolume>>,
    #[serde(default, skip_serializing_if = "is_default")]
    standby: Option<Arc<Standby>>,
    #[serde(default, skip_serializing_if = "is_default")]
    standby_history: StandbyHistory,
    #[serde(default, skip_serializing_if = "is_default")]
    copies: BTreeMap<NodeId, Vec<VolumeCopy>>,
    #[serde(default, skip_serializing_if = "is_default")]
    had_data_at_backup: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    missing_on: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "is_default")]
    image_mount: Option<Arc<ImageMount>>,
    /// The part of the record that the fields above cannot express.
    #[serde(default, skip_serializing_if = "is_default")]
    data: DataRecord,
    #[serde(default, skip_serializing_if = "is_default")]
    id: Option<VolumeId>,
    #[serde(default, skip_serializing_if = "is_default")]
    former_names: Vec<Arc<str>>,
    #[serde(default, skip_serializing_if = "is_default")]
    former_homes: BTreeSet<NodeId>,
}

impl From<Volume> for StoredVolume {
    fn from(volume: Volume) -> Self {
        let Volume {
            name,
            id,
            former_names,
            former_homes,
            spec,
            stack,
            mut data,
            removing,
            created,
            found,
            moving,
            global,
            hold,
            backups,
            csi,
            standby,
            standby_history,
            image_mount,
        } = volume;
        let (mut nodes, mut copies) = (BTreeMap::new(), BTreeMap::new());
        let (mut unused_on, mut missing_on) = (BTreeSet::new(), BTreeSet::new());
        data.copies.retain(|node, copy: &mut NodeCopy| {
            if let Some(name) = copy.find_home_name() {
                nodes.insert(*node, name.clone());
            }
            if matches!(take(&mut copy.tie), Tie::Reserved(_)) {
                unused_on.insert(*node);
            }
            if copy.state == CopyState::Vanished {
                copy.state = CopyState::Present;
                missing_on.insert(*node);
            }
            if !copy.reported.is_empty() {
                copies.insert(*node, take(&mut copy.reported));
            }
            !is_default(copy)
        });
        let had_data_at_backup = take(&mut data.is_awaited);
        StoredVolume {
            name,
            spec,
            stack,
            nodes,
            removing,
            created,
            found,
            moving,
            unused_on,
            global,
            hold,
            backups,
            csi,
            standby,
            standby_history,
            copies,
            had_data_at_backup,
            missing_on,
            image_mount,
            data,
            id,
            former_names,
            former_homes,
        }
    }
}

impl From<StoredVolume> for Volume {
    fn from(stored: StoredVolume) -> Self {
        let mut data = stored.data;
        for (node, name) in stored.nodes {
            let tie = if stored.unused_on.contains(&node) { Tie::Reserved(name) } else { Tie::Used(name) };
            data.change_copy(node, |copy| copy.tie = tie);
        }
        for node in stored.missing_on {
            data.set_vanished(node, /* has_vanished */ true);
        }
        for (node, copies) in stored.copies {
            data.set_reported(node, &copies);
        }
        data.is_awaited = stored.had_data_at_backup;
        Volume {
            name: stored.name,
            id: stored.id,
            former_names: stored.former_names,
            former_homes: stored.former_homes,
            spec: stored.spec,
            stack: stored.stack,
            data,
            removing: stored.removing,
            created: stored.created,
            found: stored.found,
            moving: stored.moving,
            global: stored.global,
            hold: stored.hold,
            backups: stored.backups,
            csi: stored.csi,
            standby: stored.standby,
            standby_history: stored.standby_history,
            image_mount: stored.image_mount,
        }
    }
}

/// Below feature level 10, a path has one measurement for all nodes.
impl DataRecord {
    /// Stores that measurement. An empty text removes it.
    pub fn set_common_backup_omission(&mut self, omission: &str) {
        omission.clone_into(&mut self.backup_omission);
    }

    /// Gives that measurement to the homes of the path.
    pub fn split_backup_omission(&mut self) {
        let omission = take(&mut self.backup_omission);
        for node in Vec::from_iter(self.list_homes()) {
            self.set_backup_omission(node, &omission);
        }
    }
}

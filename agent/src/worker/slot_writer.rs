//! Identifies the slot of a task that writes, and its data. `ordering/slot.rs` lets it wait for the task that
//! it replaces.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use wharf_model::{ContainerSpec, DataId, is_system_directory};

use crate::tasks::data::Storage;
use crate::tasks::task::TaskAssignment;

/// A task that writes to volumes that outlive it, and its slot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotWriter {
    /// The task's name.
    pub name: String,
    /// Full name of its service. The service's id is not suitable: a service that is removed and created
    /// again has a new id, but the same volumes.
    pub service: String,
    /// Slot of the task; 0 for a global service.
    pub slot: u32,
    /// Names of the volumes that it can write to. Empty in old stored records.
    #[serde(default)]
    pub volumes: BTreeSet<String>,
    /// Paths of the node that it can write to, also through a volume.
    #[serde(default)]
    pub paths: BTreeSet<PathBuf>,
    /// Services that have had a task on the same data at the same time, so they share it on purpose.
    #[serde(skip)]
    pub(super) companions: BTreeSet<String>,
}

impl SlotWriter {
    /// Returns the slot in which a task writes. Returns `None` in two cases:
    ///
    /// * The task writes to no volume that outlives it.
    /// * The task is a standalone container (has a `lifecycle`). Nothing replaces it, and it must not wait
    ///   for an unrelated earlier container whose name it has taken over.
    pub(super) fn of(task: &TaskAssignment) -> Option<Self> {
        let writes =
            task.lifecycle().is_none() && task.container.as_ref().is_ok_and(ContainerSpec::writes_data);
        if !writes {
            return None;
        }
        let (name, service) = (task.name.clone(), task.service.clone());
        let mut writer = SlotWriter { name, service, slot: task.slot, ..SlotWriter::default() };
        for data in task.list_data().into_iter().filter(|data| data.is_writable) {
            if let DataId::Volume(name) = &data.id {
                writer.volumes.insert(name.to_string());
            }
            if let Storage::NodePath(path) = data.storage
                && !is_system_directory(&path)
            {
                writer.paths.insert(path);
            }
        }
        Some(writer)
    }

    /// Returns whether a write of one task can change the data of the other.
    pub(super) fn has_same_data(&self, other: &SlotWriter) -> bool {
        let overlaps =
            |path: &Path| other.paths.iter().any(|own| own.starts_with(path) || path.starts_with(own));
        !self.volumes.is_disjoint(&other.volumes) || self.paths.iter().any(|path| overlaps(path))
    }

    /// Returns whether both tasks have the same slot. Slot 0 matches every slot: a global service has only
    /// one task on a node, so any other task of the service there is its predecessor or successor.
    pub(super) fn is_same_slot(&self, other: &SlotWriter) -> bool {
        self.service == other.service && (self.slot == other.slot || self.slot == 0 || other.slot == 0)
    }
}

//! Identifies the slot in which a task writes to volumes. `ordering/slot.rs` admits one writer per slot.

use serde::{Deserialize, Serialize};
use wharf_cluster::model::ContainerSpec;

use crate::tasks::task::TaskAssignment;

/// A task that writes to volumes that outlive it, and its slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotWriter {
    /// The task's name.
    pub name: String,
    /// Full name of its service. The service's id is not suitable: a service that is removed and created
    /// again has a new id, but the same volumes.
    pub service: String,
    /// Slot of the task; 0 for a global service.
    pub slot: u32,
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
        writes.then(|| SlotWriter { name: task.name.clone(), service: task.service.clone(), slot: task.slot })
    }

    /// Returns whether both tasks have the same slot. Slot 0 matches every slot: a global service has only
    /// one task on a node, so any other task of the service there is its predecessor or successor.
    pub(super) fn is_same_slot(&self, other: &SlotWriter) -> bool {
        self.service == other.service && (self.slot == other.slot || self.slot == 0 || other.slot == 0)
    }
}

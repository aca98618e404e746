//! Devices and shared namespaces that a task gets on its node.

use super::{WHOLE_DEVICE, is_default};
use crate::ids::TaskId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Devices and shared namespaces that were allocated to a task when it was placed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Allocation {
    /// Tasks whose namespaces this task uses. The key is the name of their service within the stack (`db`).
    // Stored under this name, so that other versions can read the field.
    #[serde(rename = "hosts", skip_serializing_if = "is_default")]
    pub namespace_owners: BTreeMap<String, TaskId>,
    /// Devices of the node that this task may use, by full name.
    #[serde(skip_serializing_if = "is_default")]
    pub devices: Vec<String>,
    /// Task's share, in thousandths, of each entry of `devices` that it does not have completely.
    #[serde(skip_serializing_if = "is_default")]
    pub shares: BTreeMap<String, u16>,
}

impl Allocation {
    /// Returns the names of the devices, each with the thousandths that the task has of it.
    pub fn device_shares(&self) -> impl Iterator<Item = (&String, u16)> {
        self.devices.iter().map(|name| (name, self.shares.get(name).copied().unwrap_or(WHOLE_DEVICE)))
    }
}

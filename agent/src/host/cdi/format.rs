//! Format of CDI specifications (Container Device Interface), version 1.1, as JSON or YAML. Unknown fields
//! are rejected: a container that lacks a part of what its device needs would fail in ways that are hard to
//! understand.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

/// Content of one CDI specification file.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Specification {
    #[serde(rename = "cdiVersion")]
    pub(super) _version: String,
    /// Kind of the devices, such as `vendor.com/class`.
    pub(super) kind: String,
    #[serde(default)]
    pub(super) annotations: BTreeMap<String, String>,
    pub(super) devices: Vec<Device>,
    /// Changes for every container that uses one of the devices.
    #[serde(default)]
    pub(super) container_edits: Edits,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Device {
    pub(super) name: String,
    #[serde(default)]
    pub(super) annotations: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) container_edits: Edits,
}

/// Changes to a container that uses a device.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub(super) struct Edits {
    pub(super) env: Vec<String>,
    pub(super) device_nodes: Vec<Node>,
    pub(super) mounts: Vec<Mount>,
    pub(super) hooks: Vec<Hook>,
    /// Additional groups of the container's processes; 0 means no group.
    pub(super) additional_gids: Vec<u32>,
    /// Not supported, like the next field: both change resources of the whole machine.
    pub(super) net_devices: Vec<IgnoredAny>,
    pub(super) intel_rdt: Option<IgnoredAny>,
}

/// Device node that the container gets.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub(super) struct Node {
    pub(super) path: String,
    pub(super) host_path: String,
    /// Ignored, like the next two fields: these values are read from the host's device.
    #[serde(rename = "type")]
    pub(super) _kind: String,
    #[serde(rename = "major")]
    pub(super) _major: i64,
    #[serde(rename = "minor")]
    pub(super) _minor: i64,
    pub(super) file_mode: Option<u32>,
    /// Letters of `rwm` (read, write, create the node), or `none`; all three if empty.
    pub(super) permissions: String,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub(super) struct Mount {
    pub(super) host_path: String,
    pub(super) container_path: String,
    pub(super) options: Vec<String>,
    #[serde(rename = "type")]
    pub(super) kind: String,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub(super) struct Hook {
    pub(super) hook_name: String,
    pub(super) path: String,
    pub(super) args: Vec<String>,
    pub(super) env: Vec<String>,
    /// Time in seconds after which the hook is stopped.
    pub(super) timeout: Option<i64>,
}

//! Settings of a container that depend on its machine.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Pairs;

/// No field is required, because the plan names each one in `other` that it cannot translate.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HostConfig {
    pub auto_remove: bool,
    pub restart_policy: RestartPolicy,
    pub log_config: LogConfig,
    pub runtime: String,

    pub binds: Vec<String>,
    pub mounts: Vec<Mount>,
    pub tmpfs: Pairs,

    pub network_mode: String,
    pub port_bindings: BTreeMap<String, Vec<PortBinding>>,
    pub publish_all_ports: bool,
    pub links: Vec<String>,
    pub dns: Vec<String>,
    pub dns_options: Vec<String>,
    pub dns_search: Vec<String>,
    pub extra_hosts: Vec<String>,

    pub privileged: bool,
    pub security_opt: Vec<String>,
    /// `None` stands for Docker's default, which is not the empty list.
    pub masked_paths: Option<Vec<String>>,
    pub ipc_mode: String,
    pub pid_mode: String,
    #[serde(rename = "UTSMode")]
    pub uts_mode: String,
    pub cgroupns_mode: String,
    pub devices: Vec<Device>,
    pub device_requests: Vec<DeviceRequest>,

    pub nano_cpus: i64,
    pub memory: i64,
    pub memory_swap: i64,
    pub memory_swappiness: Option<i64>,
    pub pids_limit: i64,
    pub shm_size: i64,
    pub ulimits: Vec<Ulimit>,
    pub blkio_weight: u64,
    pub blkio_weight_device: Vec<DeviceWeight>,
    pub blkio_device_read_bps: Vec<DeviceRate>,
    pub blkio_device_write_bps: Vec<DeviceRate>,
    #[serde(rename = "BlkioDeviceReadIOps")]
    pub blkio_device_read_iops: Vec<DeviceRate>,
    #[serde(rename = "BlkioDeviceWriteIOps")]
    pub blkio_device_write_iops: Vec<DeviceRate>,

    #[serde(flatten)]
    pub other: Map<String, Value>,
}

#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct RestartPolicy {
    pub name: String,
    #[serde(default)]
    pub maximum_retry_count: i64,
}

impl RestartPolicy {
    /// Returns whether Docker ever starts the container again by itself.
    #[must_use]
    pub fn restarts(&self) -> bool {
        !matches!(self.name.as_str(), "" | "no")
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct LogConfig {
    #[serde(rename = "Type")]
    pub driver: String,
    #[serde(default)]
    pub config: Pairs,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PortBinding {
    pub host_ip: String,
    pub host_port: String,
}

/// Mount in the long syntax, as a container or a service of Swarm requests it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Mount {
    pub target: String,
    /// Swarm takes an empty one for `bind`.
    #[serde(default, rename = "Type")]
    pub kind: String,
    #[serde(default)]
    pub source: String,
    #[serde(default)]
    pub read_only: bool,
    #[serde(default)]
    pub bind_options: BindOptions,
    #[serde(default)]
    pub volume_options: VolumeOptions,
    #[serde(default)]
    pub tmpfs_options: TmpfsOptions,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct BindOptions {
    pub propagation: String,
    pub non_recursive: bool,
    pub read_only_non_recursive: bool,
    pub read_only_force_recursive: bool,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct VolumeOptions {
    pub no_copy: bool,
    pub subpath: String,
    pub driver_config: Driver,
}

/// Driver of a volume, or of the logs of a service.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Driver {
    pub name: String,
    pub options: Pairs,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TmpfsOptions {
    pub size_bytes: i64,
    pub mode: u32,
}

impl TmpfsOptions {
    /// Returns the permissions in octal, unless they are the default.
    #[must_use]
    pub fn format_mode(&self) -> Option<String> {
        (self.mode != 0).then(|| format!("0{:o}", self.mode & 0o7777))
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Device {
    pub path_on_host: String,
    pub path_in_container: String,
    pub cgroup_permissions: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DeviceRequest {
    pub driver: String,
    /// -1 stands for all.
    pub count: i64,
    #[serde(rename = "DeviceIDs")]
    pub device_ids: Vec<String>,
    /// Alternatives, each with all that a device must have. Compose writes null for none.
    pub capabilities: Vec<Option<Vec<String>>>,
    pub options: Pairs,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Ulimit {
    pub name: String,
    pub soft: i64,
    pub hard: i64,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DeviceWeight {
    pub path: String,
    pub weight: u64,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DeviceRate {
    pub path: String,
    pub rate: u64,
}

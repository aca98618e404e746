//! Containers, as Docker inspects and lists them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{HostConfig, Pairs, PortBinding, find_value};

/// `GET /containers/ID/json`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Container {
    pub id: String,
    /// Its name after a slash.
    #[serde(rename = "Name")]
    pub full_name: String,
    pub created: String,
    /// Id of its image.
    pub image: String,
    pub state: State,
    pub config: Config,
    pub host_config: HostConfig,
    pub mounts: Vec<MountPoint>,
    pub network_settings: NetworkSettings,
    #[serde(default)]
    pub size_rw: i64,
    /// Manifest that it runs. Only containerd's store has it, from Docker 28 on.
    pub image_manifest_descriptor: Option<Descriptor>,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub struct Descriptor {
    pub digest: String,
}

impl Container {
    #[must_use]
    pub fn name(&self) -> &str {
        self.full_name.trim_start_matches('/')
    }

    /// Returns the value of a label, which is empty if it is not set.
    #[must_use]
    pub fn label(&self, name: &str) -> &str {
        find_value(&self.config.labels, name)
    }

    #[must_use]
    pub fn is_running(&self) -> bool {
        self.state.running
    }

    /// Returns the result of its health check, which is empty if it has none.
    #[must_use]
    pub fn health(&self) -> &str {
        self.state.health.as_ref().map_or("", |health| health.status.as_str())
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct State {
    pub running: bool,
    pub paused: bool,
    pub restarting: bool,
    pub exit_code: i64,
    #[serde(default)]
    pub pid: i64,
    #[serde(default)]
    pub started_at: String,
    #[serde(default)]
    pub error: String,
    pub health: Option<Health>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Health {
    pub status: String,
}

/// Settings of a container or an image. Docker omits the empty ones of an image, so none is required. The
/// plan names those in `other`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Config {
    /// Name of a container's image, as the user has given it.
    pub image: String,
    pub hostname: String,
    pub domainname: String,
    pub mac_address: String,
    pub user: String,
    pub working_dir: String,
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    pub env: Vec<String>,
    pub labels: Pairs,
    pub tty: bool,
    pub open_stdin: bool,
    pub stop_signal: String,
    pub stop_timeout: Option<i64>,
    pub healthcheck: HealthCheck,
    /// Only the keys have a meaning, here and in `volumes`.
    pub exposed_ports: Map<String, Value>,
    pub volumes: Map<String, Value>,
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

impl Config {
    /// Returns the variables that have a value.
    pub fn list_variables(&self) -> impl Iterator<Item = (&str, &str)> {
        self.env.iter().filter_map(|entry| entry.split_once('='))
    }
}

/// Times are in nanoseconds. 0 stands for the default.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HealthCheck {
    pub test: Vec<String>,
    pub interval: i64,
    pub timeout: i64,
    pub start_period: i64,
    pub start_interval: i64,
    pub retries: i64,
}

/// Mount that a container has, whichever way it was requested.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct MountPoint {
    #[serde(rename = "Type")]
    pub kind: String,
    pub destination: String,
    #[serde(rename = "RW")]
    pub is_writable: bool,
    /// Name of a volume; empty for other types.
    #[serde(default)]
    pub name: String,
    pub source: String,
    #[serde(default)]
    pub mode: String,
    #[serde(default)]
    pub propagation: String,
}

impl MountPoint {
    #[must_use]
    pub fn is_volume(&self) -> bool {
        self.kind == "volume"
    }

    #[must_use]
    pub fn is_bind(&self) -> bool {
        self.kind == "bind"
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkSettings {
    /// Endpoints by the name of the network.
    pub networks: BTreeMap<String, Endpoint>,
    /// Published ports of a running container, by its own port (`80/tcp`).
    pub ports: BTreeMap<String, Vec<PortBinding>>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Endpoint {
    #[serde(rename = "NetworkID")]
    pub network_id: String,
    #[serde(rename = "IPAddress")]
    pub ip_address: String,
    pub gateway: String,
    pub mac_address: String,
    pub aliases: Vec<String>,
    pub links: Vec<String>,
    #[serde(rename = "IPAMConfig")]
    pub fixed: Option<FixedAddresses>,
    pub driver_opts: Pairs,
    pub gw_priority: i64,
}

/// Addresses that the user has chosen for an endpoint.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct FixedAddresses {
    #[serde(rename = "IPv4Address", skip_serializing_if = "String::is_empty")]
    pub ipv4: String,
    #[serde(rename = "IPv6Address", skip_serializing_if = "String::is_empty")]
    pub ipv6: String,
    #[serde(rename = "LinkLocalIPs", skip_serializing_if = "Vec::is_empty")]
    pub link_local: Vec<String>,
}

/// Entry of `GET /containers/json`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedContainer {
    pub id: String,
    /// Its names, each after a slash. It has none while it is removed.
    #[serde(default)]
    pub names: Vec<String>,
    pub state: String,
    #[serde(default)]
    pub labels: Pairs,
    pub mounts: Vec<MountPoint>,
    #[serde(default)]
    pub network_settings: NetworkSettings,
}

impl ListedContainer {
    #[must_use]
    pub fn name(&self) -> &str {
        self.names.first().map_or("", |name| name.trim_start_matches('/'))
    }

    /// Returns whether it has processes, or will soon have them again.
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(self.state.as_str(), "running" | "restarting" | "paused")
    }
}

/// Entry of `GET /containers/ID/changes`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Change {
    pub path: String,
    /// 0 for a changed path, 1 for an added one, and 2 for a deleted one.
    pub kind: u8,
}

impl Change {
    #[must_use]
    pub fn is_deletion(&self) -> bool {
        self.kind == 2
    }
}

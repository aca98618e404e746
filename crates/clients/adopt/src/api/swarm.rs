//! Objects of Swarm. Docker omits all their empty settings. Times are in nanoseconds.

use serde::Deserialize;
use serde_json::{Map, Value};

use super::{Driver, HealthCheck, Mount, Pairs, Ulimit};

/// `GET /services/ID`, or an entry of the list.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Service {
    #[serde(rename = "ID")]
    pub id: String,
    pub version: ObjectVersion,
    pub spec: ServiceSpec,
    #[serde(default)]
    pub endpoint: ServiceEndpoint,
    #[serde(default)]
    pub update_status: UpdateStatus,
}

impl Service {
    /// Returns its published ports, with the numbers that Swarm has chosen.
    #[must_use]
    pub fn list_ports(&self) -> &[ServicePort] {
        if self.endpoint.ports.is_empty() { &self.spec.endpoint_spec.ports } else { &self.endpoint.ports }
    }

    /// Returns its networks. Old clients have written them to another place.
    #[must_use]
    pub fn list_attachments(&self) -> &[Attachment] {
        let networks = &self.spec.task_template.networks;
        if networks.is_empty() { &self.spec.networks } else { networks }
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ObjectVersion {
    pub index: u64,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UpdateStatus {
    pub state: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceSpec {
    pub name: String,
    pub mode: ServiceMode,
    pub task_template: TaskTemplate,
    #[serde(default)]
    pub labels: Pairs,
    #[serde(default)]
    pub networks: Vec<Attachment>,
    #[serde(default)]
    pub endpoint_spec: ServiceEndpoint,
    pub update_config: Option<UpdateConfig>,
    pub rollback_config: Option<UpdateConfig>,
}

/// Exactly one field is set.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceMode {
    pub replicated: Option<Replicated>,
    pub global: Option<Value>,
    pub replicated_job: Option<Value>,
    pub global_job: Option<Value>,
}

impl ServiceMode {
    #[must_use]
    pub fn is_job(&self) -> bool {
        self.replicated_job.is_some() || self.global_job.is_some()
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Replicated {
    pub replicas: Option<u64>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceEndpoint {
    pub mode: String,
    pub ports: Vec<ServicePort>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServicePort {
    pub protocol: String,
    pub target_port: u32,
    pub published_port: u32,
    pub publish_mode: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Attachment {
    /// Id or name of the network.
    pub target: String,
    #[serde(default)]
    pub aliases: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UpdateConfig {
    pub parallelism: Option<u64>,
    pub delay: i64,
    pub failure_action: String,
    pub monitor: i64,
    pub max_failure_ratio: f64,
    pub order: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TaskTemplate {
    /// Empty for a service that runs a plugin.
    pub container_spec: ContainerSpec,
    pub resources: Resources,
    pub restart_policy: TaskRestartPolicy,
    pub placement: Placement,
    pub networks: Vec<Attachment>,
    pub log_driver: Driver,
}

/// The plan names the settings in `other`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerSpec {
    pub image: String,
    pub labels: Pairs,
    pub command: Vec<String>,
    pub args: Vec<String>,
    pub hostname: String,
    pub env: Vec<String>,
    pub dir: String,
    pub user: String,
    pub groups: Vec<String>,
    pub privileges: Privileges,
    pub init: bool,
    pub stop_signal: String,
    #[serde(rename = "TTY")]
    pub tty: bool,
    pub open_stdin: bool,
    pub read_only: bool,
    pub mounts: Vec<Mount>,
    pub stop_grace_period: Option<i64>,
    pub healthcheck: HealthCheck,
    /// Lines of `/etc/hosts`.
    pub hosts: Vec<String>,
    #[serde(rename = "DNSConfig")]
    pub dns_config: DnsConfig,
    pub secrets: Vec<FileReference>,
    pub configs: Vec<FileReference>,
    pub sysctls: Pairs,
    pub capability_add: Vec<String>,
    pub capability_drop: Vec<String>,
    pub ulimits: Vec<Ulimit>,
    pub oom_score_adj: i64,
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DnsConfig {
    pub nameservers: Vec<String>,
    pub search: Vec<String>,
    pub options: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Privileges {
    pub no_new_privileges: bool,
    pub seccomp: SecurityProfile,
    pub app_armor: SecurityProfile,
    #[serde(rename = "SELinuxContext")]
    pub selinux_context: SelinuxContext,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SecurityProfile {
    pub mode: String,
    /// In Base64.
    pub profile: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SelinuxContext {
    pub disable: bool,
    pub user: String,
    pub role: String,
    #[serde(rename = "Type")]
    pub kind: String,
    pub level: String,
}

/// Use of a secret or a config.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct FileReference {
    #[serde(rename = "SecretID", alias = "ConfigID")]
    pub id: String,
    #[serde(rename = "SecretName", alias = "ConfigName")]
    pub name: String,
    /// `None` for a config that only the runtime reads.
    #[serde(rename = "File")]
    pub file: Option<FileTarget>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FileTarget {
    pub name: String,
    #[serde(default, rename = "UID")]
    pub uid: String,
    #[serde(default, rename = "GID")]
    pub gid: String,
    pub mode: Option<u32>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Resources {
    pub limits: Amounts,
    pub reservations: Amounts,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Amounts {
    #[serde(rename = "NanoCPUs")]
    pub nano_cpus: i64,
    pub memory_bytes: i64,
    pub pids: i64,
    pub generic_resources: Vec<Value>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TaskRestartPolicy {
    pub condition: Option<String>,
    pub delay: Option<i64>,
    pub max_attempts: u64,
    pub window: i64,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Placement {
    pub constraints: Vec<String>,
    pub preferences: Vec<Preference>,
    pub max_replicas: u64,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Preference {
    pub spread: Option<Spread>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Spread {
    pub spread_descriptor: String,
}

/// Entry of `GET /tasks`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Task {
    /// Empty for the attachment of a single container to a network.
    #[serde(default, rename = "ServiceID")]
    pub service_id: String,
    /// Empty while the task is pending.
    #[serde(default, rename = "NodeID")]
    pub node_id: String,
    pub desired_state: String,
}

/// Entry of `GET /nodes`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Node {
    #[serde(rename = "ID")]
    pub id: String,
    pub spec: NodeSpec,
    #[serde(default)]
    pub description: NodeDescription,
    #[serde(default)]
    pub status: NodeStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeSpec {
    pub role: String,
    pub availability: String,
    pub labels: Pairs,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeDescription {
    pub hostname: String,
    pub engine: EngineDescription,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EngineDescription {
    pub labels: Pairs,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeStatus {
    pub addr: String,
}

/// Entry of `GET /secrets` or `GET /configs`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct StoredFile {
    #[serde(rename = "ID")]
    pub id: String,
    pub spec: StoredFileSpec,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct StoredFileSpec {
    /// In Base64. Docker never shows that of a secret.
    pub data: Option<String>,
    pub templating: Option<Driver>,
}

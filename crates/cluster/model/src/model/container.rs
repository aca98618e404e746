//! Container settings in a service's template: image, program, mounts, ports and health check.

use super::{
    csi::CsiDriver,
    expand::has_placeholder,
    file::FileUse,
    hooks::Hooks,
    is_default,
    isolation::{Devices, IpcMode, Isolation, Terminal},
    kernel_settings::{BlockIo, KernelSettings},
    network::{INGRESS_NETWORK, NetworkUse},
    project_directory::DirectoryMount,
    shared_namespaces::SharedNamespaces,
    standalone_container::Lifecycle,
};
use crate::ids::Millis;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::RangeInclusive,
    path::Path,
};

/// Settings of a container. Many fields are named after their key in the Compose specification. Others
/// combine several keys, such as `mounts` and `isolation`, or exist only in Wharf.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSpec {
    /// Image reference as written, for example `nginx:1.27` or `registry:5000/app@sha256:…`.
    pub image: String,
    /// Overrides the image's entrypoint; `None` keeps it.
    pub entrypoint: Option<Vec<String>>,
    /// Overrides the image's command; `None` keeps it (unless the entrypoint is overridden, as in Docker).
    pub command: Option<Vec<String>>,
    /// Environment variables.
    pub environment: BTreeMap<String, String>,
    /// Labels of the container.
    pub labels: BTreeMap<String, String>,
    /// User as `user[:group]`, by name or number; `None` uses the image's.
    pub user: Option<String>,
    /// Working directory; `None` uses the image's.
    pub working_dir: Option<String>,
    /// Host name inside the container; `None` derives one from the task's name.
    pub hostname: Option<String>,
    /// Name of the stop signal; `None` uses the image's, or SIGTERM.
    pub stop_signal: Option<String>,
    /// Time between the stop signal and SIGKILL.
    pub stop_grace_period: Millis,
    /// True if an init process runs as pid 1, which reaps children and forwards signals.
    pub init: bool,
    /// True if the root file system is read-only.
    pub read_only: bool,
    /// Capabilities added to Docker's default set.
    pub cap_add: Vec<String>,
    /// Capabilities removed from Docker's default set.
    pub cap_drop: Vec<String>,
    /// Resource limits of the process, by name without `RLIMIT_`, lowercase.
    pub ulimits: BTreeMap<String, Ulimit>,
    /// Kernel parameters of the container's namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// Host names added to `/etc/hosts`, name to address.
    pub extra_hosts: Vec<(String, String)>,
    /// Volumes, bind mounts and tmpfs.
    pub mounts: Vec<Mount>,
    /// Published ports.
    pub ports: Vec<Port>,
    /// Network mode.
    pub network_mode: NetworkMode,
    /// Cluster networks of the container, by full name, if its mode is `Bridge`. If empty, the container
    /// uses its node's bridge.
    #[serde(skip_serializing_if = "is_default")]
    pub networks: BTreeMap<String, NetworkUse>,
    /// Health check; `None` uses the image's.
    pub healthcheck: Option<HealthCheck>,
    /// Log settings.
    pub logging: LogConfig,
    /// Name of the OCI runtime; `None` uses the node's default.
    pub runtime: Option<String>,
    /// Isolation of the container from its node.
    #[serde(skip_serializing_if = "is_default")]
    pub isolation: Isolation,
    /// Devices of the node.
    #[serde(skip_serializing_if = "is_default")]
    pub devices: Devices,
    /// Kernel settings that are not part of the template's resources, such as CPU shares.
    // Stored under this name, so that other versions can read the field.
    #[serde(rename = "bounds", skip_serializing_if = "is_default")]
    pub kernel_settings: KernelSettings,
    /// Block device limits.
    #[serde(skip_serializing_if = "is_default")]
    pub block_io: BlockIo,
    /// DNS settings.
    #[serde(skip_serializing_if = "is_default")]
    pub dns: Dns,
    /// Standard input and output.
    #[serde(skip_serializing_if = "is_default")]
    pub terminal: Terminal,
    /// Additional groups of the container's user, by name or number.
    #[serde(skip_serializing_if = "is_default")]
    pub group_add: Vec<String>,
    /// Annotations for the OCI runtime.
    #[serde(skip_serializing_if = "is_default")]
    pub annotations: BTreeMap<String, String>,
    /// NIS domain name.
    #[serde(skip_serializing_if = "is_default")]
    pub domainname: Option<String>,
    /// MAC address of the container's network interface; `None` generates one.
    #[serde(skip_serializing_if = "is_default")]
    pub mac_address: Option<String>,
    /// Pull policy of the image.
    #[serde(skip_serializing_if = "is_default")]
    pub pull_policy: PullPolicy,
    /// Secrets and configs, mounted as files.
    #[serde(skip_serializing_if = "is_default")]
    pub files: Vec<FileUse>,
    /// Commands that run inside the container beside its own program.
    #[serde(skip_serializing_if = "is_default")]
    pub hooks: Hooks,
    /// Services whose namespaces the container uses.
    // Stored under this name, so that other versions can read the field.
    #[serde(rename = "shares", skip_serializing_if = "is_default")]
    pub shared_namespaces: SharedNamespaces,
    /// Service of the same stack in one of whose containers `command` runs. The task then has no container of
    /// its own and no image. It only uses `command`, `user`, `working_dir` and `environment`.
    #[serde(skip_serializing_if = "is_default")]
    pub exec_in: Option<String>,
    /// Settings of a standalone container, which exists until it is removed and can be started several times;
    /// `None` for tasks of services and of `wharf run`.
    #[serde(skip_serializing_if = "is_default")]
    pub lifecycle: Option<Lifecycle>,
    /// CSI driver of which the container is a plugin.
    #[serde(skip_serializing_if = "is_default")]
    pub csi_driver: Option<CsiDriver>,
    /// Holder of the rights that the container has if it mounts the socket of the cluster's Docker API. Only
    /// controllers set it.
    #[serde(skip_serializing_if = "is_default")]
    pub socket_account: super::Principal,
    /// True if the container joins the network `ingress` even without published ports, because the reverse
    /// proxies of other nodes could not reach it otherwise. The leader sets this.
    #[serde(skip_serializing_if = "is_default")]
    pub joins_ingress: bool,
    /// Initial content of bind mounts: maps the target of a mount to a version of the Compose project's
    /// files. A node that lacks the mount's source creates it from these files.
    #[serde(skip_serializing_if = "is_default")]
    pub initial_files: BTreeMap<String, String>,
    /// Normalized paths of the image's `VOLUME` whose data the user does not need (`x-wharf-disposable`).
    /// They never become volumes.
    #[serde(skip_serializing_if = "is_default")]
    pub disposable_paths: BTreeSet<String>,
}

impl ContainerSpec {
    /// Returns whether this is a standalone container, as created by `docker run`: it exists until it is
    /// removed, and its node starts and stops its program.
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        self.lifecycle.is_some()
    }

    /// Returns the full names of the cluster networks in which the container's task has an address. The
    /// ingress network is one of them if the container publishes a port on every node.
    pub fn network_names(&self) -> impl Iterator<Item = &str> {
        let has_ingress_port = self.ports.iter().any(|port| port.mode == PortMode::Ingress);
        let ingress = (has_ingress_port || self.joins_ingress).then_some(INGRESS_NETWORK);
        self.networks.keys().map(String::as_str).chain(ingress)
    }

    /// Returns the published ports that have a fixed number, with protocol and mode.
    pub fn published_ports(&self) -> impl Iterator<Item = (u16, Protocol, PortMode)> {
        self.ports.iter().filter_map(|port| Some((port.published?, port.protocol, port.mode)))
    }

    /// Returns the address of each port that is published at only one address of the task's node.
    pub fn list_port_addresses(&self) -> impl Iterator<Item = std::net::IpAddr> {
        let ports = self.ports.iter().filter(|port| port.mode == PortMode::Host);
        let addresses = ports.filter_map(|port| port.host_ip.as_deref()?.parse::<std::net::IpAddr>().ok());
        addresses.filter(|address| !address.is_unspecified())
    }

    /// Returns whether this container and `other` publish the same port on their own node, so that they
    /// cannot run on one node.
    #[must_use]
    pub fn shares_host_port(&self, other: &ContainerSpec) -> bool {
        let is_on_own_node = |(.., mode): &(u16, Protocol, PortMode)| *mode == PortMode::Host;
        self.published_ports()
            .filter(is_on_own_node)
            .any(|port| other.published_ports().any(|taken| taken == port))
    }

    /// Returns the names of the container's named volumes.
    pub fn volume_names(&self) -> impl Iterator<Item = &str> {
        self.mounts.iter().filter_map(Mount::volume_name)
    }

    /// Returns whether the possible nodes of a task depend on its slot: each slot has its own volumes (a name
    /// such as `data-{{.Task.Slot}}`), or has to be on the node of another service's task with the same slot.
    #[must_use]
    pub fn is_bound_by_slot(&self) -> bool {
        !self.shared_namespaces.is_empty() || self.volume_names().any(has_placeholder)
    }

    /// Returns whether the container's task may change data that outlives the task. Two such tasks of one
    /// slot never run at the same time, whatever their volumes are called: two names may refer to the same
    /// files.
    #[must_use]
    pub fn writes_data(&self) -> bool {
        self.mounts.iter().any(Mount::holds_writable_data)
    }

    /// Returns why the container's processes cannot be saved and restored, if its settings prevent that.
    #[must_use]
    pub fn find_checkpoint_obstacle(&self) -> Option<&'static str> {
        let Isolation { privileged, ipc, host_pid, host_uts, .. } = &self.isolation;
        let obstacles = [
            (self.exec_in.is_some(), "it is a command in another container"),
            (self.terminal.tty, "it has a terminal"),
            (*privileged, "it is privileged"),
            (self.devices != Devices::default(), "it uses devices of its node"),
            (self.network_mode == NetworkMode::Host, "it uses the network of its node"),
            (*host_pid || *host_uts || *ipc == IpcMode::Host, "it uses namespaces of its node"),
            (!self.shared_namespaces.is_empty(), "it uses namespaces of another container"),
        ];
        obstacles.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }
}

/// Longest host name in bytes (RFC 1123).
const MAX_HOST_NAME_LENGTH: usize = 63;

/// Returns the host name of a task. A non-empty `given` name is returned unchanged. Otherwise, the name is
/// derived from the task's name: `shop/web.3` becomes `web-3`. A derived name has no dot, because programs
/// would take the rest for the search domain.
#[must_use]
pub fn choose_hostname(given: Option<&str>, task: &str) -> String {
    if let Some(given) = given.filter(|given| !given.is_empty()) {
        return given.to_owned();
    }
    let name = task.rsplit('/').next().unwrap_or_default();
    let replace_invalid = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = name.chars().map(replace_invalid).take(MAX_HOST_NAME_LENGTH).collect();
    let name = name.trim_matches('-');
    if name.is_empty() { "task".to_owned() } else { name.to_owned() }
}

/// Soft and hard value of a resource limit; -1 means unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ulimit {
    /// Soft limit.
    pub soft: i64,
    /// Hard limit.
    pub hard: i64,
}

/// Mount of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Source of the mount.
    pub kind: MountKind,
    /// Absolute path inside the container.
    pub target: String,
    /// True if the container cannot write to the mount.
    pub read_only: bool,
}

impl Mount {
    /// Returns the name of the volume. Other mounts, and volumes that belong to a single task, have none.
    #[must_use]
    pub fn volume_name(&self) -> Option<&str> {
        match &self.kind {
            MountKind::Volume { name, .. } => name.as_deref(),
            MountKind::Directory(directory) => Some(&directory.volume),
            MountKind::Bind { .. } | MountKind::Tmpfs { .. } | MountKind::Project { .. } => None,
        }
    }

    /// Returns whether the task may write to the mount, and the mount is a named volume or a path of the
    /// node. Sockets and the kernel's file systems contain no data.
    #[must_use]
    pub fn holds_writable_data(&self) -> bool {
        if self.read_only {
            return false;
        }
        match &self.kind {
            MountKind::Volume { name, .. } => name.is_some(),
            MountKind::Directory(_) => true,
            MountKind::Bind { source, .. } => {
                let source = Path::new(source);
                let is_socket = source.extension().is_some_and(|extension| extension == "sock");
                let is_kernel_path = ["/proc", "/sys", "/dev"].iter().any(|root| source.starts_with(root));
                // `/dev/shm` is an exception, because it holds ordinary files.
                !is_socket && (!is_kernel_path || source.starts_with("/dev/shm"))
            }
            MountKind::Tmpfs { .. } | MountKind::Project { .. } => false,
        }
    }
}

/// Treatment of file systems that are mounted below the source of a bind mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Submounts {
    /// They are included. In a read-only mount they are read-only, too, if the node's kernel supports that.
    #[default]
    Included,
    /// They are not included.
    Excluded,
    /// They are included, and stay writable in a read-only mount.
    Writable,
    /// They are included and read-only. Nodes whose kernel does not support that reject the task.
    ReadOnly,
}

/// Propagation of mounts between node and container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Propagation {
    /// Private, recursively. Docker's default.
    #[default]
    Rprivate,
    /// Private: no mounts propagate in either direction.
    Private,
    /// Shared, recursively.
    Rshared,
    /// Shared: mounts propagate in both directions.
    Shared,
    /// Slave, recursively.
    Rslave,
    /// Slave: mounts propagate only from the node to the container.
    Slave,
}

/// Source of a mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountKind {
    /// Path of the node.
    Bind {
        /// Absolute path on the node.
        source: String,
        /// True if a missing directory is created, as in Compose's short syntax.
        create_host_path: bool,
        /// Mount propagation (`rprivate`, `rshared`, …); `None` is `rprivate`.
        propagation: Option<String>,
        /// Treatment of file systems that are mounted below the source.
        #[serde(default, skip_serializing_if = "is_default")]
        submounts: Submounts,
    },
    /// Named volume of the stack, or an anonymous one (`None`) that is deleted with the task.
    Volume {
        /// Full name, including the stack's prefix.
        name: Option<String>,
        /// True if the image's content is not copied into an empty volume.
        nocopy: bool,
        /// Directory inside the volume that is mounted; `None` mounts all of it.
        #[serde(default, skip_serializing_if = "is_default")]
        subpath: Option<String>,
    },
    /// File system in memory.
    Tmpfs {
        /// Largest size in bytes; `None` is half the memory, the kernel's default.
        size: Option<u64>,
        /// Mode of the root directory of this file system, for example 0o1777.
        mode: Option<u32>,
        /// More options for `mount -o`: `uid=1000`, `exec`.
        #[serde(default, skip_serializing_if = "is_default")]
        options: Vec<String>,
    },
    /// File or directory of the stack's project (the directory of its Compose file), which each node gets
    /// from the cluster. It is always read-only.
    Project {
        /// Path relative to the project's directory, for users.
        source: String,
        /// Version of the files, so that other files lead to another template.
        version: String,
    },
    /// Writable path of the stack's project, or a path within it.
    Directory(DirectoryMount),
}

/// Transport protocol of a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Protocol {
    /// The port uses TCP.
    #[default]
    Tcp,
    /// The port uses UDP.
    Udp,
}

/// Published port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    /// Port inside the container.
    pub target: u16,
    /// Port on the node. `None` uses a free port: the controllers choose it if the port is published on every
    /// node, otherwise the node's agent does.
    pub published: Option<u16>,
    /// Address on the node that the port is bound to; `None` binds every address.
    pub host_ip: Option<String>,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Nodes that publish the port.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mode: PortMode,
    /// Range from which a free port is chosen if `published` is `None`; `None` allows any port.
    // Stored under this name, so that other versions can read the field.
    #[serde(default, rename = "among", skip_serializing_if = "is_default")]
    pub published_range: Option<PortRange>,
}

/// Range of ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PortRange {
    /// First port.
    pub first: u16,
    /// Last port.
    pub last: u16,
}

impl PortRange {
    /// Returns the port if the range has only one.
    #[must_use]
    pub fn single(self) -> Option<u16> {
        (self.first == self.last).then_some(self.first)
    }

    /// Returns the ports in ascending order.
    #[must_use]
    pub fn numbers(self) -> RangeInclusive<u16> {
        self.first..=self.last
    }
}

impl From<u16> for PortRange {
    fn from(port: u16) -> Self {
        PortRange { first: port, last: port }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            PortRange { first, last } if first == last => write!(f, "{first}"),
            PortRange { first, last } => write!(f, "{first}-{last}"),
        }
    }
}

/// Nodes that publish a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PortMode {
    /// The node that runs the task.
    #[default]
    Host,
    /// Every node of the cluster, wherever the service's tasks run.
    Ingress,
}

/// Network mode of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkMode {
    /// Bridge on the node, with NAT for outgoing traffic.
    #[default]
    Bridge,
    /// Network namespace of the node.
    Host,
    /// Loopback only.
    None,
}

/// Health check of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// Command of the check.
    pub test: HealthTest,
    /// Time between checks.
    pub interval: Millis,
    /// Timeout of one check.
    pub timeout: Millis,
    /// Consecutive failures that make the container unhealthy.
    pub retries: u32,
    /// Time after the start in which failures do not count.
    pub start_period: Millis,
    /// Time between checks within `start_period`.
    pub start_interval: Millis,
}

/// Command of a health check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthTest {
    /// No check, even if the image has one.
    Disabled,
    /// Program with arguments.
    Exec(Vec<String>),
    /// Command line for `/bin/sh -c`.
    Shell(String),
    /// Command of the image's check. Times and retries that are 0 also come from the image.
    #[default]
    Image,
}

impl HealthTest {
    /// Returns the command as Docker writes it: `NONE`, or `CMD` or `CMD-SHELL` with its words. It is empty
    /// for the image's command.
    #[must_use]
    pub fn to_words(&self) -> Vec<String> {
        match self {
            HealthTest::Image => Vec::new(),
            HealthTest::Disabled => vec!["NONE".to_owned()],
            HealthTest::Exec(words) => [&["CMD".to_owned()], words.as_slice()].concat(),
            HealthTest::Shell(line) => vec!["CMD-SHELL".to_owned(), line.clone()],
        }
    }
}

/// Log settings of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogConfig {
    /// Size in bytes at which a log file is rotated.
    pub max_size: u64,
    /// Number of files that are kept, including the current one.
    pub max_file: u32,
    /// Name of the log driver; `None` uses the node's default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub driver: Option<String>,
    /// More options of the driver, by their names in Docker.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: BTreeMap<String, String>,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig { max_size: 10 << 20, max_file: 3, driver: None, options: BTreeMap::new() }
    }
}

/// DNS settings of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Dns {
    /// Name servers, instead of the node's.
    pub servers: Vec<String>,
    /// Search domains, instead of the node's; `.` alone disables them.
    pub search: Vec<String>,
    /// Resolver options, instead of the node's: `ndots:2`.
    pub options: Vec<String>,
}

/// Pull policy of an image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PullPolicy {
    /// Pull if the node does not have the image.
    #[default]
    Missing,
    /// Pull for every task.
    Always,
    /// Never pull. The task fails if the node does not have the image.
    Never,
}

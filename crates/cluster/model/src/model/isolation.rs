//! Isolation of a container from its node, and the devices and terminal that it gets.

use super::{device::DeviceRequest, is_default};
use serde::{Deserialize, Serialize};

/// Paths that containers cannot read, as in Docker.
pub const MASKED_PATHS: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];
/// Paths that containers cannot write, as in Docker.
pub const READONLY_PATHS: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// Name of the AppArmor profile that containers have by default.
pub const APPARMOR_DEFAULT: &str = "wharf-default";
/// Name that stands for no AppArmor profile.
pub const APPARMOR_UNCONFINED: &str = "unconfined";

/// Isolation of a container from its node. The defaults are Docker's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Isolation {
    /// True if the container has every capability and device, and no system call filter, masked path or
    /// read-only kernel file.
    pub privileged: bool,
    /// True if set-user-id programs and file capabilities give no privileges; `None` means false.
    pub no_new_privileges: Option<bool>,
    /// System call filter.
    pub seccomp: Seccomp,
    /// AppArmor profile instead of the default one, or [`APPARMOR_UNCONFINED`].
    #[serde(skip_serializing_if = "is_default")]
    pub apparmor: Option<String>,
    /// True if nothing in `/proc` and `/sys` is masked or read-only.
    // Stored under this name, so that other versions can read the field.
    #[serde(rename = "unmasked")]
    pub has_unmasked_paths: bool,
    /// IPC namespace: shared memory, semaphores and message queues.
    pub ipc: IpcMode,
    /// True if the container uses the node's PID namespace.
    pub host_pid: bool,
    /// True if the container uses the node's UTS namespace, and so its host name.
    pub host_uts: bool,
    /// True if the container uses the node's user namespace, on a node that gives containers their own.
    pub host_users: bool,
    /// Cgroup namespace.
    pub cgroup: CgroupNamespace,
}

/// System call filter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seccomp {
    /// Docker's default filter.
    #[default]
    Default,
    /// No filter.
    Unconfined,
    /// Custom filter in Docker's JSON format.
    Profile(String),
}

/// IPC namespace of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpcMode {
    /// Own namespace.
    #[default]
    Private,
    /// The node's namespace.
    Host,
    /// Own namespace without `/dev/shm`.
    None,
}

/// Cgroup namespace of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CgroupNamespace {
    /// Docker's default: an own namespace on nodes with cgroups version 2, the node's on others.
    #[default]
    Default,
    /// Own namespace.
    Private,
    /// The node's namespace.
    Host,
}

/// Devices of the node that a container may use, besides the devices that every container has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Devices {
    /// Device nodes created in the container.
    pub nodes: Vec<DeviceNode>,
    /// Rules for the devices cgroup: `c 189:* rmw`.
    pub rules: Vec<String>,
    /// Requests for devices, or for shares of them.
    #[serde(skip_serializing_if = "is_default")]
    pub requests: Vec<DeviceRequest>,
}

/// Device of the node that is created in the container. A directory stands for all devices in it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceNode {
    /// Absolute path on the node.
    pub source: String,
    /// Absolute path in the container.
    pub target: String,
    /// Permissions, any of `rwm`: read, write, create device nodes.
    pub permissions: String,
}

/// Standard input and output of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Terminal {
    /// True if input and output are a terminal instead of pipes.
    #[serde(skip_serializing_if = "is_default")]
    pub tty: bool,
    /// True if standard input stays open for clients that attach.
    #[serde(skip_serializing_if = "is_default")]
    pub stdin_open: bool,
    /// True if the container's output waits until a client has attached.
    #[serde(skip_serializing_if = "is_default")]
    pub awaits_client: bool,
    /// Rows and columns of the terminal at the start; 0 if unknown.
    #[serde(skip_serializing_if = "is_default")]
    pub size: (u16, u16),
}

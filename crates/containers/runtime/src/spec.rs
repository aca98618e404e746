//! Description of a container as plain data. The agent creates it from a task, an image and a network
//! namespace, and [`build_oci_spec`] converts it to an OCI runtime spec.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

mod block_io;
mod capabilities;
mod check;
mod device_edits;
mod devices;
mod error;
mod mount_targets;
mod mounts;
mod namespaces;
mod oci;
mod resources;
mod rootfs;
mod seccomp;
mod seccomp_default;
mod submounts;
mod user;

pub use capabilities::DEFAULT_CAPABILITIES;
pub(crate) use capabilities::{build_capabilities_for_user, build_oci_capabilities};
pub(crate) use check::is_valid_id;
pub use device_edits::{DeviceHook, DeviceMount};
pub use devices::{Device, DeviceRights};
pub use error::SpecError;
pub(crate) use mount_targets::{NestedTargets, check_mount_targets};
pub(crate) use mounts::new_mount;
pub use namespaces::SharedNamespaces;
pub(crate) use oci::build_console_size;
pub use oci::build_oci_spec;
pub(crate) use resources::{CPU_PERIOD, build_oci_resources, find_kernel_resource};
pub use resources::{Resources, Ulimit};
pub use rootfs::create_mount_point;
pub(crate) use rootfs::{make_dir_in_root, openat2_with_retry};
pub use user::{ResolvedUser, resolve_user};
pub(crate) use user::{add_primary_group, ensure_home, resolve_group};
pub use wharf_model::{
    BlockIo, CgroupNamespace, DeviceRate, DeviceWeight, IpcMode, Propagation, Seccomp, Submounts,
};

/// Description of a container. [`ContainerSpec::new`] sets Docker's defaults, except that processes cannot
/// gain privileges. `default()` is only the empty description that it starts from.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// Container id: letters, digits and `_.-`, at most 64 bytes. Unique on the node.
    pub id: String,
    /// Mounted root filesystem. It must be writable unless `read_only` is set and all mount points exist.
    pub rootfs: PathBuf,
    /// Mount the root filesystem read-only.
    pub read_only: bool,
    /// Command and arguments; `args[0]` is looked up in the container's `PATH`.
    pub args: Vec<String>,
    /// Environment as `KEY=value`. `PATH`, `HOSTNAME`, `HOME` and, with a terminal, `TERM` are added if
    /// missing.
    pub env: Vec<String>,
    /// Working directory; created if it does not exist.
    pub cwd: PathBuf,
    /// User that runs the command.
    pub user: User,
    /// Supplementary groups of the user, by id or by name in the container's `/etc/group`.
    pub group_add: Vec<String>,
    /// Host name, in a UTS namespace of the container.
    pub hostname: Option<String>,
    /// NIS domain name, in a UTS namespace of the container.
    pub domainname: Option<String>,
    /// Bind mounts, volumes and tmpfs mounts, in order.
    pub mounts: Vec<Mount>,
    /// Capabilities added to Docker's default set, with or without `CAP_`; `ALL` adds all.
    pub cap_add: Vec<String>,
    /// Capabilities removed from the set, with or without `CAP_`; `ALL` removes all except those in
    /// `cap_add`.
    pub cap_drop: Vec<String>,
    /// Resource limits of the process.
    pub ulimits: Vec<Ulimit>,
    /// Kernel parameters of the container's namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// Limits of the container's cgroup.
    pub resources: Resources,
    /// Limits for block devices.
    pub block_io: BlockIo,
    /// Network namespace.
    pub network: Network,
    /// IPC namespace, for shared memory, semaphores and message queues. Unless this is the host's, the
    /// container joins the one in [`SharedNamespaces::ipc`] if that is set.
    #[serde(with = "crate::stored_keyword")]
    pub ipc: IpcMode,
    /// Use the host's pid namespace.
    pub host_pid: bool,
    /// Use the host's UTS namespace.
    pub host_uts: bool,
    /// Cgroup namespace.
    #[serde(with = "crate::stored_keyword")]
    pub cgroup_namespace: CgroupNamespace,
    /// Devices of the host, in addition to Docker's default ones.
    pub devices: Vec<Device>,
    /// Rules of the devices cgroup, such as `c 189:* rmw`.
    pub device_rules: Vec<String>,
    /// Grant all capabilities and devices of the host, without a system call filter, masked paths or
    /// read-only kernel files.
    pub privileged: bool,
    /// Absolute path of the parent cgroup, such as `/wharf/node-1`.
    pub cgroup_parent: String,
    /// Prevent processes from gaining privileges through set-user-id programs.
    pub no_new_privileges: bool,
    /// System call filter.
    pub seccomp: Seccomp,
    /// Name of the AppArmor profile, or `unconfined`. If absent, a container that is not privileged has the
    /// default profile. Hosts without AppArmor ignore it, as in Docker.
    #[serde(default)]
    pub apparmor: Option<String>,
    /// Neither mask parts of `/proc` and `/sys` nor make them read-only.
    pub unmasked: bool,
    /// Run a small init as pid 1, which forwards signals and reaps orphans.
    pub init: bool,
    /// File that is mounted at `/etc/hosts`. The container can write to it, unless it is `read_only`.
    pub hosts_file: Option<PathBuf>,
    /// File that is mounted at `/etc/resolv.conf`. The container can write to it.
    pub resolv_conf_file: Option<PathBuf>,
    /// File that is mounted at `/etc/hostname`. The container can write to it.
    pub hostname_file: Option<PathBuf>,
    /// Size of `/dev/shm` in bytes; 64 MiB if absent.
    pub shm_size: Option<u64>,
    /// OCI annotations.
    pub annotations: BTreeMap<String, String>,
    /// OOM score adjustment of the process.
    pub oom_score_adj: Option<i32>,
    /// Run the process in a terminal. Its output then has no separate stderr.
    pub tty: bool,
    /// Keep the input open for clients that attach.
    #[serde(default)]
    pub stdin_open: bool,
    /// Do not read the output until a client attaches. The process blocks when the pipe is full.
    #[serde(default)]
    pub awaits_client: bool,
    /// Initial rows and columns of the terminal.
    #[serde(default)]
    pub terminal_size: Option<(u16, u16)>,
    /// Host ids for the container's user namespace. If absent, the container uses the host's users.
    #[serde(default)]
    pub users: Option<IdRange>,
    /// Mounts that devices need, such as the libraries of a GPU's driver.
    #[serde(default)]
    pub device_mounts: Vec<DeviceMount>,
    /// Programs of the host that devices need when the container is created, started or deleted.
    #[serde(default)]
    pub device_hooks: Vec<DeviceHook>,
    /// Namespaces shared with another container. Serialized as `joined`, its name in earlier versions.
    #[serde(default, rename = "joined")]
    pub shared_namespaces: SharedNamespaces,
    /// Deadlines at which the shim kills the container unless the agent renews them. They fence a container
    /// that writes to replicated volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<crate::lease::Lease>,
}

/// Range of user and group ids on the host, which a container sees as ids from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    /// Host id of the container's id 0.
    pub first: u32,
    /// Number of ids.
    pub count: u32,
}

impl ContainerSpec {
    /// Returns a container that runs `args` in `rootfs`, with Docker's defaults and `no_new_privileges`.
    pub fn new(id: impl Into<String>, rootfs: impl Into<PathBuf>, args: Vec<String>) -> Self {
        Self {
            id: id.into(),
            rootfs: rootfs.into(),
            args,
            cwd: PathBuf::from("/"),
            cgroup_parent: "/wharf".into(),
            no_new_privileges: true,
            ..Self::default()
        }
    }

    /// Returns the path of the container's cgroup, which is the same in all hierarchies.
    #[must_use]
    pub fn cgroup_path(&self) -> String {
        format!("{}/{}", self.cgroup_parent.trim_end_matches('/'), self.id)
    }
}

/// User and groups of a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum User {
    /// Numeric ids.
    Ids {
        /// User id.
        uid: u32,
        /// Primary group id.
        gid: u32,
        /// Supplementary group ids.
        additional_gids: Vec<u32>,
    },
    /// Text of the form `name|uid[:group|gid]`, resolved with the container's `/etc/passwd` and `/etc/group`.
    Name(String),
}

impl Default for User {
    fn default() -> Self {
        User::root()
    }
}

impl User {
    /// Returns user and group 0.
    #[must_use]
    pub fn root() -> Self {
        Self::Ids { uid: 0, gid: 0, additional_gids: Vec::new() }
    }
}

/// Mount in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Type and source of the mount.
    pub kind: MountKind,
    /// Absolute path in the container; created if it does not exist.
    pub target: PathBuf,
    /// Mount read-only.
    pub read_only: bool,
}

/// Type and source of a [`Mount`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountKind {
    /// Path on the host: a bind mount, or a volume's directory.
    Bind {
        /// Path on the host; it must exist.
        source: PathBuf,
        /// Propagation of mounts below the source.
        propagation: Propagation,
        /// Treatment of mounts below the source. Stored as `non_recursive`.
        #[serde(rename = "non_recursive", with = "submounts")]
        submounts: Submounts,
    },
    /// Memory filesystem.
    Tmpfs {
        /// Size limit in bytes; half of the memory if absent.
        size: Option<u64>,
        /// Permission bits of its root directory; 1777 if absent.
        mode: Option<u32>,
        /// Further options as for `mount -o`, such as `uid=1000` or `exec`.
        options: Vec<String>,
    },
}

/// Network namespace of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Network {
    /// Namespace of the host.
    Host,
    /// Existing namespace, such as `/run/netns/NAME`. Its creator sets Docker's default kernel parameters.
    Path(PathBuf),
    /// New namespace with only a loopback interface (`network_mode: none`).
    #[default]
    Isolated,
}

//! Files in a container's directory, and the requests and replies on the shim's socket. The agent writes some
//! of the files and the shim the others.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use wharf_files::{Durability, if_exists};

use crate::api::{Exit, LogOptions, Started};

/// OCI runtime spec. Its directory is the OCI bundle.
pub(crate) const CONFIG: &str = "config.json";
/// Settings of the shim, see [`ShimConfig`].
pub(crate) const SHIM_CONFIG: &str = "shim.json";
/// Compiled system call filter for the embedded runtime.
pub(crate) const SECCOMP: &str = "seccomp.bpf";
/// Directory in which a container finds its cgroups.
pub(crate) const CGROUP_TARGET: &str = "/sys/fs/cgroup";
/// Socket for requests to the shim.
pub(crate) const SOCKET: &str = "shim.sock";
/// Socket on which an OCI runtime sends the host side of the terminal.
pub(crate) const CONSOLE_SOCKET: &str = "console.sock";
/// Start of the container, see [`StartedRecord`].
pub(crate) const STARTED: &str = "started.json";
/// Exit of the container, see [`ExitRecord`].
pub(crate) const EXIT: &str = "exit.json";
/// Request to stop the container, see [`StopRecord`].
pub(crate) const STOP: &str = "stop.json";
/// Empty file that the agent creates before it sends the stop signal. It tells the shim that an exit was
/// requested. [`STOP`] cannot do that, because it is written after the signal, when the process may have
/// ended already.
pub(crate) const STOPPING: &str = "stopping";
/// Reason why the container could not be created, or could not be removed completely after its exit.
pub(crate) const ERROR: &str = "error";
/// File that is locked while CRIU saves the container. CRIU inherits the lock, so it outlives the agent.
pub(crate) const CHECKPOINT_LOCK: &str = "checkpoint.lock";
/// Log of an external OCI runtime.
pub(crate) const RUNTIME_LOG: &str = "runtime.log";
/// File to which an external OCI runtime writes the pid of the container.
pub(crate) const RUNTIME_PID: &str = "runtime.pid";

/// Settings of a shim. The *embedded runtime* is libcontainer, which is linked into the shim. The shim itself
/// applies the settings that libcontainer lacks, so many fields are only for that runtime.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ShimConfig {
    pub(crate) id: String,
    /// Program of an external OCI runtime; the embedded runtime if absent.
    pub(crate) runtime: Option<PathBuf>,
    /// Directory for the state of the OCI runtime.
    pub(crate) oci_root: PathBuf,
    pub(crate) log: LogConfig,
    /// File that counts processes killed by the OOM killer in the container's memory cgroup.
    pub(crate) oom_file: Option<PathBuf>,
    /// Path of the container's cgroup, in every hierarchy.
    pub(crate) cgroup_path: PathBuf,
    /// Root filesystem of the container. It identifies the container's processes on a host without cgroups.
    /// Stored as `known_by`, its name in earlier versions.
    #[serde(default, rename = "known_by")]
    pub(crate) process_root: Option<PathBuf>,
    pub(crate) tty: bool,
    /// Capabilities that the container's process keeps, if the shim has to drop the others itself.
    pub(crate) capabilities: Option<Vec<String>>,
    /// Keep the container's input open for clients that attach.
    #[serde(default)]
    pub(crate) stdin_open: bool,
    /// Do not read the container's output until a client attaches.
    #[serde(default)]
    pub(crate) awaits_client: bool,
    /// The container's first process is Wharf's init, which reports whether the command was started.
    #[serde(default)]
    pub(crate) init: bool,
    /// Cgroup v2 of the container, if the embedded runtime has to restrict its devices.
    pub(crate) device_cgroup: Option<DeviceCgroup>,
    /// The container has a user namespace of its own. Stored as `users`.
    #[serde(default, rename = "users")]
    pub(crate) has_user_namespace: bool,
    /// The runtime creates a network namespace for the container.
    #[serde(default)]
    pub(crate) has_new_network: bool,
    /// Network namespace that the embedded runtime enters before the container's user namespace.
    #[serde(default)]
    pub(crate) netns: Option<PathBuf>,
    /// Kernel parameters that the embedded runtime sets in the network namespace, with their values.
    #[serde(default)]
    pub(crate) network_sysctls: Vec<(String, String)>,
    /// Mount points of the container with a propagation that libcontainer does not set.
    #[serde(default)]
    pub(crate) propagations: Vec<(PathBuf, String)>,
    /// Destinations and sources of the mounts of cgroups that the shim adds to the mounts of the spec.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) cgroup_binds: Vec<(PathBuf, PathBuf)>,
    /// Files that the embedded runtime writes before it starts the command, with their content.
    pub(crate) limit_files: Vec<(PathBuf, String)>,
    /// Set if this shim supervises no container, but one command that runs in another shim's container. It is
    /// the bundle of that container. [`CONFIG`] then describes only the command's process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) command_in: Option<PathBuf>,
    /// Checkpoint to restore. The container then continues the saved processes instead of running its
    /// command.
    #[serde(default)]
    pub(crate) restore: Option<RestoreConfig>,
    /// Mounts that the embedded runtime sees while it creates the container. If absent, it sees all mounts of
    /// the machine.
    #[serde(default)]
    pub(crate) mount_view: Option<MountView>,
    /// Lease without which the container must not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lease: Option<crate::lease::Lease>,
}

/// Selection of the machine's mounts. The embedded runtime creates the container in a mount namespace that
/// has only these (`shim/mount_view.rs`).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MountView {
    /// Empty mount namespace, which the agent keeps open.
    pub(crate) namespace: PathBuf,
    /// Files and directories of the machine. None lies below another.
    pub(crate) paths: Vec<PathBuf>,
}

/// Settings for the start of a container from a checkpoint.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RestoreConfig {
    /// Path of the program CRIU.
    pub(crate) criu: PathBuf,
    pub(crate) directory: PathBuf,
    /// Set if the checkpoint is part of a live move from another node: the time at which the container
    /// started on that node, in nanoseconds since 1970.
    pub(crate) moved: Option<u64>,
    /// Directories that the container's cgroup may have, one in each hierarchy.
    pub(crate) cgroups: Vec<PathBuf>,
    /// Destinations and sources of the mounts that are not part of the checkpoint.
    pub(crate) mounts: Vec<(PathBuf, PathBuf)>,
}

/// Cgroup v2 and the devices that its processes may open, in addition to the default devices of every
/// container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeviceCgroup {
    pub(crate) path: PathBuf,
    pub(crate) rules: Vec<DeviceRule>,
}

/// Devices that may be opened. Absent values match any device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeviceRule {
    /// Type of the device.
    pub(crate) kind: Option<DeviceKind>,
    pub(crate) major: Option<i32>,
    pub(crate) minor: Option<i32>,
    pub(crate) read: bool,
    pub(crate) write: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DeviceKind {
    Block,
    Character,
}

/// Destination of a container's log. Earlier versions wrote `shim.json` without these fields. The agent can
/// still read such files, because only shims need the fields.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct LogConfig {
    #[serde(default)]
    pub(crate) dir: PathBuf,
    #[serde(default)]
    pub(crate) options: LogOptions,
}

/// Start of a container, stored in a file and sent by the shim. The time is in nanoseconds since 1970.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StartedRecord {
    pub(crate) pid: i32,
    pub(crate) started_at_nanos: u64,
    /// Inodes of the pipes of stdin, stdout and stderr. Shims of version 0.1 record none.
    #[serde(default)]
    pub(crate) pipes: [Option<u64>; 3],
}

/// Exit of a container, stored in a file and sent by the shim. The fields match `api::Exit`, with times in
/// nanoseconds since 1970.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ExitRecord {
    pub(crate) code: i32,
    pub(crate) signal: Option<i32>,
    pub(crate) oom_killed: bool,
    /// The shim was killed, so `code` is not the real exit code.
    pub(crate) lost: bool,
    pub(crate) started_at_nanos: u64,
    pub(crate) finished_at_nanos: u64,
}

/// Request to stop a container, which only the agent reads and writes. Times are in nanoseconds since 1970.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct StopRecord {
    /// Last signal that asked the container to stop.
    pub(crate) signal: i32,
    /// Time of the first signal.
    pub(crate) requested_at_nanos: u64,
    /// Time at which the container is killed if it still runs.
    pub(crate) deadline_nanos: u64,
    /// Time at which it was killed.
    pub(crate) killed_at_nanos: Option<u64>,
}

/// Request to the shim: one line of JSON.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase")]
pub(crate) enum Request {
    /// Returns `Running` or `Exited`.
    State,
    /// Sends a signal to the container's first process. Returns `Done`, even if the process has just exited.
    Signal { signal: i32 },
    /// Returns `Exited` once the container has exited.
    Wait,
    /// Attaches the client, and returns `Running`. The request comes with descriptors for output, error
    /// output and optionally input. The fields are the same as in `api::AttachOptions`.
    ///
    /// The client stays attached while the connection is open. It sends any byte over the connection to
    /// announce that it will detach. The container's input then stays open when the client leaves.
    Attach {
        /// The client owns the container: the container blocks until this client has read its output, and its
        /// input is closed when this client's input ends.
        owner: bool,
        /// The input stays open for other clients when this owner leaves.
        #[serde(default)]
        shares_input: bool,
        /// Another client attaches next. If the output is held back for a first client, it is held back for
        /// that next client too.
        #[serde(default)]
        more_follow: bool,
    },
    /// Changes the size of the terminal. Returns `Done`.
    Resize { rows: u16, columns: u16 },
}

/// Reply of the shim: one line of JSON. The shim also sends one reply without a request: it reports the
/// result of the start to the agent that started it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "status", rename_all = "lowercase")]
pub(crate) enum Reply {
    Running(StartedRecord),
    Exited(ExitRecord),
    Done,
    Error { error: String },
}

impl From<StartedRecord> for Started {
    fn from(record: StartedRecord) -> Self {
        Self { pid: record.pid, started_at: from_nanos(record.started_at_nanos) }
    }
}

impl From<ExitRecord> for Exit {
    fn from(record: ExitRecord) -> Self {
        Self {
            code: record.code,
            signal: record.signal,
            oom_killed: record.oom_killed,
            lost: record.lost,
            started_at: from_nanos(record.started_at_nanos),
            finished_at: from_nanos(record.finished_at_nanos),
        }
    }
}

/// Converts a time to nanoseconds since 1970.
pub(crate) fn to_nanos(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |d| u64::try_from(d.as_nanos()).unwrap_or(u64::MAX))
}

fn from_nanos(nanos: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_nanos(nanos)
}

/// Reads a JSON file, or returns `None` if it does not exist.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let Some(bytes) = if_exists(fs::read(path))? else { return Ok(None) };
    Ok(Some(serde_json::from_slice(&bytes)?))
}

/// Writes a file that only its owner may read.
pub(crate) fn write_private_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?.write_all(bytes)
}

/// Writes a record atomically as a JSON file.
pub(crate) fn write_json_atomically<T: Serialize>(
    path: &Path,
    record: &T,
    durability: Durability,
) -> io::Result<()> {
    wharf_files::write_atomically(path, &serde_json::to_vec(record)?, 0o600, durability)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_running_shims_can_be_read() {
        let stored = r#"{"id":"c","runtime":null,"oci_root":"/run/.oci","log":{},"oom_file":null,"cgroup_path":"/c",
            "known_by":"/rootfs","tty":false,"capabilities":null,"device_cgroup":null,"users":true,"limit_files":[]}"#;
        let config: ShimConfig = serde_json::from_str(stored).unwrap();
        assert_eq!((config.process_root, config.has_user_namespace), (Some("/rootfs".into()), true));
        let with_binds = stored.replace(r#""tty""#, r#""cgroup_binds":[["/in","/out"]],"tty""#);
        let config: ShimConfig = serde_json::from_str(&with_binds).unwrap();
        assert_eq!(config.cgroup_binds, [("/in".into(), "/out".into())]);
    }
}

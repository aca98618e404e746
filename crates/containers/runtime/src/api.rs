//! Interface between the node agent and container runtimes: `client::Shims` implements it, and the agent's
//! tests use a fake. A shim is the process that supervises one container. It outlives the agent.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::checkpoint::Checkpoints;
pub use crate::command_error::{CommandError, reports_full_disk};
use crate::interactive::{Stdio, Streams, WindowSize};
pub use crate::logs::{LogDriver, LogOptions};
use crate::spec::{ContainerSpec, Resources, User};

/// Runs, inspects and removes containers. All calls except `create` identify the container by its id.
#[async_trait]
pub trait ContainerRuntime: Send + Sync + 'static {
    /// Announces that a container will be created soon. The implementation may start slow kernel work in
    /// advance.
    fn prepare_create(&self) {}

    /// Creates and starts a container, and returns once its process runs. A failed call leaves nothing
    /// behind.
    async fn create(&self, request: CreateRequest) -> Result<Started, CreateError>;

    /// Starts a command in a running container, and returns once it runs. All other calls treat the command
    /// like a container with the id of the request: it has a log and an exit status, and it outlives the
    /// agent.
    async fn create_command(&self, request: CommandRequest) -> Result<Started, CreateError>;

    /// Sends a signal to the container's first process. Succeeds if the process has exited already.
    async fn signal(&self, id: &str, signal: i32) -> Result<(), RuntimeError>;

    /// Sends `signal`, waits up to `grace` for the container to exit, then kills all its processes, and its
    /// shim too if that hangs. Returns the same as [`Self::wait`]. Succeeds if the container has exited
    /// already.
    ///
    /// If the container was asked to stop before, also by an earlier agent process, it gets no second signal
    /// and no second grace period: it is killed when the first of the periods ends.
    async fn stop(&self, id: &str, signal: StopSignal, grace: Duration) -> Result<Exit, RuntimeError>;

    /// Returns how a container was asked to stop, until it is deleted. Returns `None` if it was not.
    fn stop_request(&self, id: &str) -> Option<StopRequest>;

    /// Waits until the container has exited and none of its processes is alive. The result stays available
    /// until `delete`.
    async fn wait(&self, id: &str) -> Result<Exit, RuntimeError>;

    /// Removes everything of a container except its logs, and kills the container first if it runs. Succeeds
    /// if the container does not exist.
    async fn delete(&self, id: &str) -> Result<(), RuntimeError>;

    /// Removes the logs of a deleted container.
    async fn remove_logs(&self, id: &str) -> Result<(), RuntimeError>;

    /// Lists all containers, including the containers that a previous agent process started. A container
    /// whose shim was killed is killed too and reported as [`Status::Exited`] with [`Exit::lost`]. A
    /// container whose shim hangs delays the list by a few seconds at most; its status is then read from its
    /// files.
    async fn list(&self) -> Result<Vec<ListedContainer>, RuntimeError>;

    /// Returns a container's status, as in [`Self::list`].
    async fn status(&self, id: &str) -> Result<Status, RuntimeError>;

    /// Checks that the shim of a running container responds. [`RuntimeError::Hung`] describes a shim that
    /// does not.
    async fn probe(&self, id: &str) -> Result<(), RuntimeError>;

    /// Runs a command in a running container and waits for it to exit. After `timeout` the command and all
    /// processes that it started are killed. The time counts only while the command runs in the container and
    /// the agent itself is not delayed.
    async fn exec(&self, id: &str, command: ExecSpec, timeout: Duration) -> Result<ExecOutput, RuntimeError>;

    /// Starts a command in a running container and returns its input and output streams. If they are dropped,
    /// the command continues and its output is discarded. Its input ends, which stops some commands.
    async fn exec_interactive(
        &self,
        id: &str,
        command: ExecSpec,
        stdio: Stdio,
    ) -> Result<Streams, RuntimeError>;

    /// Connects to the input and output of a container's first process. Output starts at the current
    /// position, or at the first byte if the container waits for a client.
    async fn attach(&self, id: &str, options: AttachOptions) -> Result<Streams, RuntimeError>;

    /// Changes the size of a container's terminal. Does nothing if the container has none.
    async fn resize(&self, id: &str, size: WindowSize) -> Result<(), RuntimeError>;

    /// Starts a command in a running container and returns without waiting for it. Its output is discarded.
    async fn exec_detached(&self, id: &str, command: ExecSpec, tty: bool) -> Result<(), RuntimeError>;

    /// Lists the owners of the commands that still have processes in a container, also from before a restart
    /// of the agent.
    async fn list_command_owners(&self, id: &str) -> Result<Vec<String>, RuntimeError>;

    /// Kills the commands of an owner in a container, and the processes that they have started.
    async fn kill_commands(&self, id: &str, owner: &str) -> Result<(), RuntimeError>;

    /// Lists the processes of a running container, as the node sees them.
    async fn processes(&self, id: &str) -> Result<Vec<ProcessInfo>, RuntimeError>;

    /// Returns whether a process of the node belongs to a running container. This includes the commands in
    /// it.
    async fn has_process(&self, id: &str, pid: i32) -> bool {
        self.processes(id).await.is_ok_and(|processes| processes.iter().any(|process| process.pid == pid))
    }

    /// Returns the current resource usage of a running container.
    async fn stats(&self, id: &str) -> Result<Stats, RuntimeError>;

    /// Waits until the number of the container's processes that the kernel has killed for lack of memory
    /// differs from `known`, and returns it. Never returns if the node cannot count them.
    async fn wait_for_oom_kills(&self, _id: &str, _known: u32) -> u32 {
        std::future::pending().await
    }

    /// Returns the process, the cgroup and the pause state of a running container.
    async fn inspect(&self, id: &str) -> Result<RunningContainer, RuntimeError>;

    /// Pauses or resumes all processes of a container. Succeeds if the container is in that state already.
    /// `stop`, `delete` and SIGKILL work on a paused container; commands in it are refused.
    async fn set_paused(&self, id: &str, paused: bool) -> Result<(), RuntimeError>;

    /// Replaces the limits of a running container's cgroup. Absent limits are removed.
    async fn update(&self, id: &str, resources: &Resources) -> Result<(), RuntimeError>;

    /// Returns the interface for checkpoints, if the implementation has one.
    fn checkpoints(&self) -> Option<&dyn Checkpoints> {
        None
    }

    /// Returns the directory of the container's log, for [`crate::logs::Cursor`].
    fn log_dir(&self, id: &str) -> PathBuf;

    /// Returns the names that [`CreateRequest::runtime`] accepts, the default first.
    fn runtime_names(&self) -> Vec<String>;
}

/// Arguments of [`ContainerRuntime::create`].
#[derive(Debug, Clone)]
pub struct CreateRequest {
    /// Container to create.
    pub spec: ContainerSpec,
    /// Name of a configured runtime; the default one if absent.
    pub runtime: Option<String>,
    /// Log driver and its options.
    pub log: LogOptions,
}

/// Arguments of [`ContainerRuntime::create_command`].
#[derive(Debug, Clone)]
pub struct CommandRequest {
    /// Id by which other calls refer to the command.
    pub id: String,
    /// Id of the container in which it runs.
    pub container: String,
    /// Command to run, with its settings.
    pub command: ExecSpec,
    /// Log driver and its options.
    pub log: LogOptions,
}

/// Process and start time of a running container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Started {
    /// Process id of the container's first process on the host.
    pub pid: i32,
    /// Time of the start.
    pub started_at: SystemTime,
}

/// Result of a container that has exited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// Exit code; 128 + signal if a signal killed the process.
    pub code: i32,
    /// Signal that killed the process.
    pub signal: Option<i32>,
    /// The kernel killed a process of the container because memory ran out.
    pub oom_killed: bool,
    /// The shim was killed, so the real exit code is unknown. The container was killed too.
    pub lost: bool,
    /// Time of the start.
    pub started_at: SystemTime,
    /// Time of the exit.
    pub finished_at: SystemTime,
}

/// Signal that asks a container to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopSignal {
    /// The container's own stop signal.
    Own(i32),
    /// Signal that a user has chosen for this request. It is also sent if the container has got a different
    /// one before.
    Chosen(i32),
}

/// Result of [`ContainerRuntime::stop_request`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StopRequest {
    /// Last signal that asked the container to stop.
    pub signal: i32,
    /// Time between the first signal and SIGKILL, if the container did not stop within its grace period.
    pub killed_after: Option<Duration>,
}

/// Container in the result of [`ContainerRuntime::list`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedContainer {
    /// Container id.
    pub id: String,
    /// Current status.
    pub status: Status,
}

/// Status of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// The container runs.
    Running(Started),
    /// The container has exited and was not deleted yet.
    Exited(Exit),
    /// The container could not be created, for the given reason, and was not deleted yet.
    Failed(String),
}

/// Command to run in a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExecSpec {
    /// Command and arguments.
    pub args: Vec<String>,
    /// Variables added to the container's environment, as `KEY=value`.
    pub env: Vec<String>,
    /// Working directory; the container's if absent.
    pub cwd: Option<PathBuf>,
    /// User that runs the command; the container's if absent.
    pub user: Option<User>,
    /// Run with all capabilities that the host can grant.
    pub privileged: bool,
    /// The command changes nothing, as health checks do. When it times out, its child processes are killed
    /// first and it gets a moment to reap them, so that the container's first process inherits none.
    pub is_read_only: bool,
    /// Owner of an interactive or detached command, for [`ContainerRuntime::kill_commands`].
    pub owner: Option<String>,
}

impl ExecSpec {
    /// Returns a command with the container's environment, working directory and user.
    #[must_use]
    pub fn new(args: Vec<String>) -> Self {
        Self { args, ..Self::default() }
    }
}

/// Options of [`ContainerRuntime::attach`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AttachOptions {
    /// Connect the client's input, if the container keeps its input open.
    pub input: bool,
    /// The client owns the container, as with a foreground `docker run`:
    ///
    /// * The container's output waits until this client has read it. Other clients miss output that they do
    ///   not read in time.
    /// * The container's input ends when this client drops the streams without detaching. A terminal stays
    ///   open.
    pub owner: bool,
    /// The container's input stays open for other clients when the input of this owner ends.
    pub shares_input: bool,
    /// Another client attaches next. If the container's output waits for a client, it waits for that client
    /// too.
    pub more_follow: bool,
}

/// Result of [`ContainerRuntime::exec`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecOutput {
    /// Exit code; 128 + signal if a signal killed the command. `None` if the command timed out.
    pub code: Option<i32>,
    /// First [`EXEC_OUTPUT_LIMIT`] bytes of stdout and stderr, in the order of arrival.
    pub output: Vec<u8>,
}

/// Largest output that [`ContainerRuntime::exec`] returns, in bytes.
pub const EXEC_OUTPUT_LIMIT: usize = 4096;

/// Process in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessInfo {
    /// Process id on the node.
    pub pid: i32,
    /// Process id in the container.
    pub inner_pid: i32,
    /// Process id of the parent on the node.
    pub parent: i32,
    /// User id.
    pub uid: u32,
    /// CPU time used.
    pub cpu: Duration,
    /// Resident memory in bytes, including shared pages.
    pub memory: u64,
    /// Command line, or the process name if the command line is empty.
    pub command: String,
    /// Name of the program, as the kernel stores it: at most 15 bytes.
    pub name: String,
    /// State as a letter, such as `S` for a process that sleeps (see proc(5)).
    pub state: char,
    /// Process group.
    pub group: i32,
    /// Id of the process's session.
    pub session: i32,
    /// Controlling terminal, such as `pts/0`; empty if there is none.
    pub terminal: String,
    /// Time of the start.
    pub started_at: SystemTime,
    /// Size of the address space in bytes.
    pub virtual_memory: u64,
    /// Niceness, from -20 to 19.
    pub nice: i32,
    /// Number of threads.
    pub threads: u32,
}

/// Resource usage of a container. Values that the node cannot determine are 0.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    /// CPU time since the start, in nanoseconds.
    pub cpu_nanos: u64,
    /// Parts of the CPU time, if a cgroup counts it.
    pub cpu_details: Option<CpuDetails>,
    /// Memory in bytes, without page cache that the kernel can drop immediately.
    pub memory: u64,
    /// Highest memory in bytes since the start, with all page cache; 0 if the kernel does not record it.
    pub highest_memory: u64,
    /// Memory limit in bytes, if there is one.
    pub memory_limit: Option<u64>,
    /// Page cache in bytes that the kernel can drop immediately. `memory` does not include it.
    pub reclaimable_memory: u64,
    /// Memory without a file, in bytes.
    pub anonymous_memory: u64,
    /// All page cache in bytes.
    pub page_cache: u64,
    /// Bytes of `memory` that are recently used pages of files. The kernel could drop them, too.
    pub active_page_cache: u64,
    /// Number of processes and threads.
    pub pids: u64,
    /// Largest number of processes and threads, if it is limited.
    pub pids_limit: Option<u64>,
    /// Bytes read from block devices.
    pub bytes_read: u64,
    /// Bytes written to block devices.
    pub bytes_written: u64,
    /// Traffic by interface of the container, without loopback. Empty if the container uses the node's
    /// network.
    pub interfaces: BTreeMap<String, InterfaceStats>,
    /// CPU time of all processes of the node, including idle time, in nanoseconds since its start.
    pub node_cpu_nanos: u64,
    /// Number of the node's CPUs.
    pub node_cpus: u32,
}

/// Use of CPUs by a container since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CpuDetails {
    /// Time in user mode, in nanoseconds.
    pub user_nanos: u64,
    /// Time in the kernel, in nanoseconds.
    pub kernel_nanos: u64,
    /// Number of periods of the CPU limit in which the container has run.
    pub periods: u64,
    /// Number of periods in which it has reached the limit.
    pub throttled_periods: u64,
    /// Time for which it had to wait because of the limit, in nanoseconds.
    pub throttled_nanos: u64,
}

/// Traffic of a network interface since it was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InterfaceStats {
    /// Received packets.
    pub received: TrafficStats,
    /// Sent packets.
    pub sent: TrafficStats,
}

/// Traffic in one direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TrafficStats {
    /// Number of bytes.
    pub bytes: u64,
    /// Number of packets.
    pub packets: u64,
    /// Number of packets with errors.
    pub errors: u64,
    /// Number of dropped packets.
    pub dropped: u64,
}

/// Running container, as the node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningContainer {
    /// Process id of the container's first process on the host.
    pub pid: i32,
    /// Time of the start.
    pub started_at: SystemTime,
    /// Path of the container's cgroup, in every hierarchy.
    pub cgroup: PathBuf,
    /// The processes are paused.
    pub paused: bool,
}

/// Reason why a container was not created.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum CreateError {
    /// The spec is invalid or not supported on this host. A retry cannot help.
    #[error("{0}")]
    Invalid(String),
    /// No runtime has this name.
    #[error("no runtime named {name:?} on this node; it has {known}")]
    UnknownRuntime { name: String, known: String },
    /// A container with this id exists.
    #[error("a container with id {0:?} exists already")]
    Exists(String),
    /// The command is missing in the container or cannot be executed.
    #[error(transparent)]
    Command(CommandError),
    /// Message of the shim or the OCI runtime that says that a disk or a quota was full.
    #[error("{0}")]
    DiskFull(String),
    /// Message of the OCI runtime.
    #[error("{0}")]
    Runtime(String),
    /// A file or process operation failed.
    #[error("{action}: {source}")]
    Io { action: String, source: std::io::Error },
}

impl CreateError {
    /// Returns `true` if a retry cannot help.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::Invalid(_) | Self::UnknownRuntime { .. } | Self::Command(_))
    }
}

/// Reason why a call on a container failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum RuntimeError {
    /// No container has this id.
    #[error("no container with id {0:?}")]
    NotFound(String),
    /// The container is not running.
    #[error("container {0:?} is not running")]
    NotRunning(String),
    /// The container is paused, so no command can run in it.
    #[error("container {0:?} is paused")]
    Paused(String),
    /// The container could not be created, for the given reason.
    #[error("{0}")]
    Failed(String),
    /// The container's shim does not respond.
    #[error("{0}")]
    Hung(String),
    /// The node is overloaded: the agent could not observe the command for the length of its timeout, because
    /// the command was started late or the agent did not get to run.
    #[error("the node is too busy to run the command and observe its result")]
    NodeOverloaded,
    /// The command is missing in the container or cannot be executed.
    #[error(transparent)]
    Command(CommandError),
    /// Message of the OCI runtime.
    #[error("{0}")]
    Runtime(String),
    /// A file or process operation failed.
    #[error("{action}: {source}")]
    Io { action: String, source: std::io::Error },
}

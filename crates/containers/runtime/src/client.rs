//! Agent side of the shims: [`Shims`] implements [`ContainerRuntime`] by starting one `wharf-shim` process
//! per container.
//!
//! All state is in the container's directory (`layout`), so a restarted agent finds its containers again.
//! Most calls first look for a recorded exit there, and then send a request to the shim's socket. Two faults
//! are handled apart:
//!
//! * A *hung* shim holds its socket but does not reply. The agent then signals the processes itself (`hung`).
//! * A *lost* container's shim has ended without recording an exit. The agent kills what is left, and records
//!   the exit itself (`lost`).

mod attach;
mod bundle;
mod cgroup;
mod checkpoints;
mod child_processes;
mod container_files;
mod create;
mod create_command;
mod exec;
mod exec_timeout;
mod filters;
mod freezer;
mod hung;
mod init_program;
mod interact;
mod limits;
mod lost;
mod mount_view;
mod node_stats;
mod oom_kills;
mod owned_commands;
mod process_group;
mod process_info;
mod processes;
mod shim_processes;
mod shim_program;
mod shim_socket;
mod stop;
mod terminal;
mod traffic;
mod update;

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use wharf_files::{Interrupted, if_exists, run_blocking};

use crate::api::{
    AttachOptions, CommandRequest, ContainerRuntime, CreateError, CreateRequest, ExecOutput, ExecSpec, Exit,
    ListedContainer, ProcessInfo, RunningContainer, RuntimeError, Started, Stats, Status, StopRequest,
    StopSignal,
};
use crate::checkpoint::Checkpoints;
use crate::host::HostFacts;
use crate::interactive::{Stdio, Streams, WindowSize};
use crate::layout::{self, EXIT, ExitRecord, Reply, Request};
use crate::runtimes::Runtimes;
use crate::spec::{Resources, is_valid_id};
use filters::FilterCache;
use mount_view::EmptyNamespace;
use oom_kills::OomWatch;
use shim_program::ShimProgram;

pub(crate) use create::SHIM_PATH;
pub use init_program::unmount_run_dir;

/// Longest wait for a shim to exit after its container has exited.
const SHIM_EXIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest wait for a shim to report the exit of a killed container. The shim may first wait 30 s for a
/// client that reads the output.
const KILL_TIMEOUT: Duration = Duration::from_secs(40);
/// Longest wait for the status of one container in a list. A starting agent does nothing else until it has
/// the list.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of containers created at the same time, per CPU. More would only wait for each other in the kernel.
const CREATES_PER_CPU: usize = 2;

/// Configuration of [`Shims`].
#[derive(Debug, Clone)]
pub struct ShimsConfig {
    /// Path of the program `wharf-shim`.
    pub shim: PathBuf,
    /// Directory for the files of running containers. It must be emptied by a reboot, like directories in
    /// `/run`.
    pub run_dir: PathBuf,
    /// Directory for logs.
    pub log_dir: PathBuf,
    /// Available OCI runtimes.
    pub runtimes: Runtimes,
    /// Properties of this host.
    pub host: HostFacts,
}

/// Containers of a node, each supervised by a shim.
#[derive(Debug, Clone)]
pub struct Shims {
    inner: Arc<ContainerManager>,
}

/// State that all clones of [`Shims`] share. Its methods do the synchronous work on the directories and
/// processes of containers, while those of [`Shims`] talk to the shims.
#[derive(Debug)]
struct ContainerManager {
    config: ShimsConfig,
    shim: ShimProgram,
    /// Compiled system call filters (seccomp).
    filters: FilterCache,
    /// Namespace in which containers are created. Without it, they start more slowly on a node that has many.
    empty_namespace: Option<EmptyNamespace>,
    /// Permits for creating containers, see [`CREATES_PER_CPU`].
    create_permits: Semaphore,
    /// Set while `cgroup::warm_up_cgroup_moves` runs, so that parallel calls do not start it again.
    is_warming_up: AtomicBool,
    /// Locks for requests to stop a container, by its id.
    stop_locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    oom_watch: OomWatch,
}

impl Shims {
    /// Prepares the directories. [`ContainerRuntime::list`] finds the containers of a previous agent process.
    ///
    /// # Errors
    /// If a directory or the init program cannot be created, or the shim cannot be mounted.
    pub fn new(mut config: ShimsConfig) -> io::Result<Self> {
        for directory in [&config.run_dir, &config.log_dir] {
            make_private_dir(directory)?;
        }
        config.run_dir = config.run_dir.canonicalize()?;
        config.log_dir = config.log_dir.canonicalize()?;
        config.shim = config.shim.canonicalize()?;
        if config.host.apparmor
            && let Err(error) = crate::apparmor::load_default()
        {
            tracing::warn!(%error, "containers get no AppArmor profile, so those of the machine may apply to them");
            config.host.apparmor = false;
        }
        let create_permits =
            Semaphore::new(CREATES_PER_CPU * usize::try_from(config.host.cpus).unwrap_or(1).max(1));
        let is_warming_up = AtomicBool::new(false);
        let filters = FilterCache::new(config.shim.clone());
        let empty_namespace = EmptyNamespace::create(&config.run_dir)
            .inspect_err(|error| tracing::debug!(%error, "cannot create an empty mount namespace"))
            .ok();
        let inner = ContainerManager {
            shim: ShimProgram::open(&config.shim)?,
            filters,
            empty_namespace,
            create_permits,
            is_warming_up,
            stop_locks: Mutex::default(),
            oom_watch: OomWatch::default(),
            config,
        };
        make_private_dir(&inner.oci_root())?;
        inner.remove_incomplete()?;
        inner.install_init()?;
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Returns the directory with the files of running containers.
    #[must_use]
    pub fn run_dir(&self) -> &Path {
        &self.inner.config.run_dir
    }

    /// Runs blocking work on files and processes, and continues its panic. It never returns while the program
    /// is stopping, because an error would count as a failure of the container.
    async fn with_manager<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ContainerManager) -> T + Send + 'static,
    ) -> T {
        let inner = Arc::clone(&self.inner);
        let caught = move || Ok::<_, Interrupted>(catch_unwind(AssertUnwindSafe(|| work(&inner))));
        match run_blocking(caught).await {
            Ok(result) => result.unwrap_or_else(|panic| resume_unwind(panic)),
            Err(Interrupted) => std::future::pending().await,
        }
    }

    /// Returns the container's exit status if it is recorded.
    fn recorded_exit(&self, id: &str) -> Result<Option<Exit>, RuntimeError> {
        let path = self.inner.dir(id)?.join(EXIT);
        let record: Option<ExitRecord> =
            layout::read_json(&path).map_err(|e| io_error("cannot read", &path, e))?;
        Ok(record.map(Exit::from))
    }

    /// Sends a request to the shim. Returns `None` if the shim has exited. The shim replies immediately to
    /// every request except `Wait`. If it does not, it hangs, and the error is [`RuntimeError::Hung`].
    async fn send_request(&self, id: &str, request: Request) -> Result<Option<Reply>, RuntimeError> {
        let dir = self.inner.dir(id)?;
        let reply = shim_socket::send_request(&dir, &request);
        let replied = match request {
            Request::Wait => reply.await,
            _ => match tokio::time::timeout(shim_socket::REPLY_TIMEOUT, reply).await {
                Ok(replied) => replied,
                Err(_) => return Err(self.create_hung_error(dir).await),
            },
        };
        replied.map_err(|e| io_error("cannot send a request to the shim in", &dir, e))
    }

    /// Returns the status of a container whose shim has exited.
    async fn status_without_shim(&self, id: &str) -> Result<Status, RuntimeError> {
        if let Some(exit) = self.recorded_exit(id)? {
            return Ok(Status::Exited(exit));
        }
        let owned = id.to_owned();
        self.with_manager(move |inner| inner.record_lost_exit(&owned)).await
    }

    /// Resumes the processes if they are paused, so that they can handle a signal.
    async fn resume(&self, id: &str) -> Result<(), RuntimeError> {
        let config = self.inner.shim_config(id)?;
        if !freezer::is_frozen(&self.inner.config.host, &config.cgroup_path) {
            return Ok(());
        }
        let path = config.cgroup_path.clone();
        let thaw = move |inner: &ContainerManager| inner.set_frozen(&config.id, &config.cgroup_path, false);
        self.with_manager(thaw).await.map_err(|e| io_error("cannot resume the processes of", &path, e))
    }

    fn check_not_paused(&self, id: &str) -> Result<(), RuntimeError> {
        let config = self.inner.shim_config(id)?;
        if freezer::is_frozen(&self.inner.config.host, &config.cgroup_path) {
            return Err(RuntimeError::Paused(id.to_owned()));
        }
        Ok(())
    }

    /// Waits until the shim has exited and no longer writes to the container's files. Kills it after a
    /// timeout.
    async fn wait_for_shim(&self, id: &str) -> Result<(), RuntimeError> {
        let dir = self.inner.dir(id)?;
        if tokio::time::timeout(SHIM_EXIT_TIMEOUT, shim_socket::wait_until_closed(&dir)).await.is_err() {
            self.kill_hung(id).await?;
        }
        Ok(())
    }

    /// Waits for the container to exit and returns its exit status.
    async fn wait_for_exit(&self, id: &str) -> Result<Exit, RuntimeError> {
        if let Some(exit) = self.recorded_exit(id)? {
            return Ok(exit);
        }
        match self.send_request(id, Request::Wait).await? {
            Some(Reply::Exited(record)) => Ok(record.into()),
            Some(Reply::Error { error }) => Err(RuntimeError::Runtime(error)),
            Some(Reply::Running(_) | Reply::Done) => {
                Err(RuntimeError::Runtime("the shim sent an unexpected reply".into()))
            }
            None => exit_from_status(self.status_without_shim(id).await?),
        }
    }

    /// Kills processes that have outlived the container's first process. They can do so only if the container
    /// shares its pid namespace with the node or another container.
    async fn kill_remaining_processes(&self, id: &str) -> Result<(), RuntimeError> {
        let config = match self.inner.shim_config(id) {
            // The container was deleted meanwhile, after all its processes had been killed.
            Err(RuntimeError::NotFound(_)) => return Ok(()),
            config => config?,
        };
        let path = config.cgroup_path.clone();
        let kill = move |inner: &ContainerManager| processes::kill_all(&inner.config.host, &config);
        self.with_manager(kill).await.map_err(|e| io_error("cannot kill the processes of", &path, e))
    }
}

#[async_trait]
impl ContainerRuntime for Shims {
    fn prepare_create(&self) {
        if self.inner.is_warming_up.swap(true, Ordering::Relaxed) {
            return;
        }
        let inner = Arc::clone(&self.inner);
        // The result is not needed: without this step the container only starts later.
        drop(tokio::task::spawn_blocking(move || {
            if let Err(error) = cgroup::warm_up_cgroup_moves(&inner.config.host) {
                tracing::debug!(%error, "cannot prepare the kernel for a new cgroup");
            }
            inner.is_warming_up.store(false, Ordering::Relaxed);
        }));
    }

    async fn create(&self, request: CreateRequest) -> Result<Started, CreateError> {
        let permit = self.inner.create_permits.acquire().await;
        let result = self.with_manager(move |inner| inner.create(&request, /* restore */ None)).await;
        drop(permit);
        result
    }

    async fn create_command(&self, request: CommandRequest) -> Result<Started, CreateError> {
        self.check_not_paused(&request.container).map_err(|error| CreateError::Runtime(error.to_string()))?;
        self.with_manager(move |inner| inner.create_command(&request)).await
    }

    async fn signal(&self, id: &str, signal: i32) -> Result<(), RuntimeError> {
        self.send_signal(id, signal).await.map(drop)
    }

    async fn stop(&self, id: &str, signal: StopSignal, grace: Duration) -> Result<Exit, RuntimeError> {
        self.stop_container(id, signal, grace).await
    }

    fn stop_request(&self, id: &str) -> Option<StopRequest> {
        self.inner.stop_request(id)
    }

    async fn wait(&self, id: &str) -> Result<Exit, RuntimeError> {
        let exit = self.wait_for_exit(id).await?;
        self.kill_remaining_processes(id).await?;
        Ok(exit)
    }

    async fn delete(&self, id: &str) -> Result<(), RuntimeError> {
        match self.status(id).await {
            Ok(Status::Running(_)) => {
                self.kill(id).await?;
            }
            Ok(Status::Exited(_) | Status::Failed(_)) => {}
            Err(RuntimeError::Hung(_)) => {
                self.kill_hung(id).await?;
            }
            Err(RuntimeError::NotFound(_)) => return Ok(()),
            Err(error) => return Err(error),
        }
        self.wait_for_shim(id).await?;
        let owned = id.to_owned();
        self.with_manager(move |inner| inner.remove(&owned)).await
    }

    async fn remove_logs(&self, id: &str) -> Result<(), RuntimeError> {
        let dir = self.log_dir(id);
        // No container has such an id, and its path could lead to another directory.
        if !is_valid_id(id) {
            return Ok(());
        }
        let removed = if_exists(tokio::fs::remove_dir_all(&dir).await);
        removed.map(drop).map_err(|error| io_error("cannot remove", &dir, error))
    }

    async fn list(&self) -> Result<Vec<ListedContainer>, RuntimeError> {
        let run_dir = &self.inner.config.run_dir;
        let entries = std::fs::read_dir(run_dir).map_err(|e| io_error("cannot read", run_dir, e))?;
        let mut requests = JoinSet::new();
        for entry in entries.flatten() {
            let Some(id) = entry.file_name().to_str().filter(|n| is_valid_id(n)).map(str::to_owned) else {
                continue;
            };
            let shims = self.clone();
            requests.spawn(async move { shims.build_list_entry(id).await });
        }
        let mut listed: Vec<ListedContainer> = requests.join_all().await.into_iter().flatten().collect();
        listed.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(listed)
    }

    async fn status(&self, id: &str) -> Result<Status, RuntimeError> {
        if let Some(exit) = self.recorded_exit(id)? {
            return Ok(Status::Exited(exit));
        }
        if let Some(started) = self.inner.read_start(id)? {
            let dir = self.inner.dir(id)?;
            // The socket shows whether the shim still exists. No request is sent, because a hanging shim
            // would not reply although its container runs.
            let is_open = shim_socket::is_open(&dir)
                .await
                .map_err(|e| io_error("cannot connect to the shim in", &dir, e))?;
            return if is_open {
                Ok(Status::Running(started.into()))
            } else {
                self.status_without_shim(id).await
            };
        }
        // Neither a start nor an exit is recorded, so the container is being created, or its creation has
        // failed.
        match self.send_request(id, Request::State).await? {
            Some(Reply::Running(record)) => Ok(Status::Running(record.into())),
            Some(Reply::Exited(record)) => Ok(Status::Exited(record.into())),
            Some(Reply::Error { error }) => Err(RuntimeError::Runtime(error)),
            Some(Reply::Done) | None => self.status_without_shim(id).await,
        }
    }

    async fn probe(&self, id: &str) -> Result<(), RuntimeError> {
        match self.send_request(id, Request::State).await {
            Err(hung @ RuntimeError::Hung(_)) => {
                if !self.has_no_processes(id).await? {
                    return Err(hung);
                }
                // The container has exited, and the shim may only be busy writing the rest of its output. If
                // the shim does not finish, it is killed, because the exit would otherwise never be recorded.
                if tokio::time::timeout(SHIM_EXIT_TIMEOUT, self.wait_for_exit(id)).await.is_err() {
                    self.kill_hung(id).await?;
                }
                Ok(())
            }
            result => result.map(drop),
        }
    }

    async fn exec(&self, id: &str, command: ExecSpec, timeout: Duration) -> Result<ExecOutput, RuntimeError> {
        self.check_not_paused(id)?;
        exec::exec(&self.inner, id, &command, timeout).await
    }

    async fn exec_interactive(
        &self,
        id: &str,
        command: ExecSpec,
        stdio: Stdio,
    ) -> Result<Streams, RuntimeError> {
        self.check_not_paused(id)?;
        interact::exec_interactive(&self.inner, id, &command, stdio).await
    }

    async fn attach(&self, id: &str, options: AttachOptions) -> Result<Streams, RuntimeError> {
        attach::attach(self, id, options).await
    }

    async fn resize(&self, id: &str, size: WindowSize) -> Result<(), RuntimeError> {
        let request = Request::Resize { rows: size.rows, columns: size.columns };
        match self.send_request(id, request).await? {
            Some(Reply::Error { error }) => Err(RuntimeError::Runtime(error)),
            Some(_) => Ok(()),
            None => Err(RuntimeError::NotRunning(id.to_owned())),
        }
    }

    async fn exec_detached(&self, id: &str, command: ExecSpec, tty: bool) -> Result<(), RuntimeError> {
        self.check_not_paused(id)?;
        interact::exec_detached(&self.inner, id, &command, tty).await
    }

    async fn list_command_owners(&self, id: &str) -> Result<Vec<String>, RuntimeError> {
        owned_commands::list_owners(&self.inner, id)
    }

    async fn kill_commands(&self, id: &str, owner: &str) -> Result<(), RuntimeError> {
        owned_commands::kill_commands(&self.inner, id, owner)
    }

    async fn processes(&self, id: &str) -> Result<Vec<ProcessInfo>, RuntimeError> {
        if self.recorded_exit(id)?.is_some() {
            return Err(RuntimeError::NotRunning(id.to_owned()));
        }
        let config = self.inner.shim_config(id)?;
        let list = move |inner: &ContainerManager| processes::list(&inner.config.host, &config);
        let pids = self.with_manager(list).await;
        Ok(pids.into_iter().filter_map(process_info::read).collect())
    }

    async fn has_process(&self, id: &str, pid: i32) -> bool {
        let Ok(config) = self.inner.shim_config(id) else { return false };
        self.with_manager(move |inner: &ContainerManager| {
            processes::list(&inner.config.host, &config).contains(&pid)
        })
        .await
    }

    async fn stats(&self, id: &str) -> Result<Stats, RuntimeError> {
        if self.recorded_exit(id)?.is_some() {
            return Err(RuntimeError::NotRunning(id.to_owned()));
        }
        let config = self.inner.shim_config(id)?;
        let first_process = self.inner.read_start(id)?.map(|started| started.pid);
        let read = move |inner: &ContainerManager| {
            let mut stats = processes::read_stats(&inner.config.host, &config);
            stats.interfaces = first_process.map(traffic::read_interfaces).unwrap_or_default();
            stats.node_cpu_nanos = node_stats::read_cpu_nanos();
            stats.node_cpus = inner.config.host.cpus;
            stats
        };
        Ok(self.with_manager(read).await)
    }

    async fn wait_for_oom_kills(&self, id: &str, known: u32) -> u32 {
        match self.inner.shim_config(id).ok().and_then(|config| config.oom_file) {
            Some(file) => self.inner.oom_watch.wait_for_kills(&file, known).await,
            None => std::future::pending().await,
        }
    }

    async fn inspect(&self, id: &str) -> Result<RunningContainer, RuntimeError> {
        let Status::Running(started) = self.status(id).await? else {
            return Err(RuntimeError::NotRunning(id.to_owned()));
        };
        let cgroup = self.inner.shim_config(id)?.cgroup_path;
        let paused = freezer::is_frozen(&self.inner.config.host, &cgroup);
        Ok(RunningContainer { pid: started.pid, started_at: started.started_at, cgroup, paused })
    }

    async fn set_paused(&self, id: &str, paused: bool) -> Result<(), RuntimeError> {
        let container = self.inspect(id).await?;
        let path = container.cgroup.clone();
        let id = id.to_owned();
        let set = move |inner: &ContainerManager| inner.set_frozen(&id, &container.cgroup, paused);
        let action = if paused { "cannot pause the processes of" } else { "cannot resume the processes of" };
        self.with_manager(set).await.map_err(|e| io_error(action, &path, e))
    }

    async fn update(&self, id: &str, resources: &Resources) -> Result<(), RuntimeError> {
        if self.recorded_exit(id)?.is_some() {
            return Err(RuntimeError::NotRunning(id.to_owned()));
        }
        let config = self.inner.shim_config(id)?;
        let resources = resources.clone();
        let update = move |inner: &ContainerManager| {
            update::update_limits(&inner.config.host, &config.cgroup_path, &resources)
        };
        self.with_manager(update).await
    }

    fn checkpoints(&self) -> Option<&dyn Checkpoints> {
        Some(self)
    }

    fn log_dir(&self, id: &str) -> PathBuf {
        self.inner.log_dir(id)
    }

    fn runtime_names(&self) -> Vec<String> {
        self.inner.config.runtimes.names()
    }
}

fn exit_from_status(status: Status) -> Result<Exit, RuntimeError> {
    match status {
        Status::Exited(exit) => Ok(exit),
        Status::Failed(reason) => Err(RuntimeError::Failed(reason)),
        Status::Running(_) => Err(RuntimeError::Runtime("the shim has exited".into())),
    }
}

fn make_private_dir(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn io_error(action: &str, path: &Path, source: io::Error) -> RuntimeError {
    RuntimeError::Io { action: format!("{action} {}", path.display()), source }
}

//! Runs a command in a running container and returns its output, as for health checks. Its time and its
//! output are limited. `interact` runs commands whose streams are connected to a user.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use libcontainer::oci_spec::runtime::{Process, Spec, User as OciUser};
use nix::fcntl::OFlag;
use nix::unistd::pipe2;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};

use super::child_processes::kill_descendants;
use super::container_files::read_shim_config;
use super::exec_timeout::{ExecTimeout, IntervalResult};
use super::process_group::ProcessGroup;
use super::{ContainerManager, io_error, processes};
use crate::api::{EXEC_OUTPUT_LIMIT, ExecOutput, ExecSpec, RuntimeError};
use crate::apparmor;
use crate::host::HostFacts;
use crate::interactive::WindowSize;
use crate::layout::{self, CONFIG, EXIT, ShimConfig};
use crate::sessions::read_group_and_session;
use crate::spec::{
    User, add_primary_group, build_capabilities_for_user, build_console_size, build_oci_capabilities,
    ensure_home, resolve_user,
};

/// Longest wait for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

static NEXT_FILE_NUMBER: AtomicU64 = AtomicU64::new(0);

/// Runs a command in a running container, see `ContainerRuntime::exec`.
pub(crate) async fn exec(
    inner: &ContainerManager,
    id: &str,
    command: &ExecSpec,
    timeout: Duration,
) -> Result<ExecOutput, RuntimeError> {
    let dir = inner.dir(id)?;
    if dir.join(EXIT).exists() {
        return Err(RuntimeError::NotRunning(id.to_owned()));
    }
    let config = inner.shim_config(id)?;
    let terminal = None;
    let files = ExecFiles::write(&dir, command, terminal, &inner.config.host)?;
    let (reader, writer) =
        pipe2(OFlag::O_CLOEXEC).map_err(|e| io_error("cannot create a pipe for", &dir, e.into()))?;
    let mut group = spawn_exec(inner, &dir, &files, writer)?;
    let mut output = Output { pipe: create_pipe_receiver(reader, &dir)?, bytes: Vec::new() };
    // The timeout is divided into short intervals. `ExecTimeout` counts only those in which the command ran
    // and the agent was not delayed.
    let mut exec_timeout = ExecTimeout::new(timeout);
    let code = loop {
        let interval_start = Instant::now();
        if let Ok(ended) =
            tokio::time::timeout(exec_timeout.interval(), output.read_until_exit(&mut group.leader)).await
        {
            break Some(to_exit_code(ended.map_err(|e| io_error("cannot wait for an exec in", &dir, e))?));
        }
        let elapsed = interval_start.elapsed();
        let is_command_running = files.command_pid().is_some_and(is_running);
        match exec_timeout.add_interval(elapsed, is_command_running) {
            IntervalResult::Continue => {}
            IntervalResult::TimedOut => {
                kill_exec(inner, &config, command, &files, &mut group.leader).await;
                break None;
            }
            // The agent or the machine was delayed, so it is unknown whether the command is too slow.
            IntervalResult::Overloaded => {
                kill_exec(inner, &config, command, &files, &mut group.leader).await;
                return Err(RuntimeError::NodeOverloaded);
            }
        }
    };
    output.read_available();
    Ok(ExecOutput { code, output: output.bytes })
}

/// Settings of a command's terminal.
#[derive(Clone, Copy)]
pub(super) struct TerminalOptions {
    /// `None` if the size is not known yet.
    pub(super) size: Option<WindowSize>,
}

/// Files of one exec, removed when dropped.
pub(super) struct ExecFiles {
    /// Description of the process in the format of the OCI spec, read by `wharf-shim`.
    pub(super) process: PathBuf,
    /// Pid of the command, written when the command runs in the container.
    pub(super) pid: PathBuf,
}

impl ExecFiles {
    /// Writes the description of a command. `terminal` is `None` for a command without a terminal.
    pub(super) fn write(
        dir: &Path,
        command: &ExecSpec,
        terminal: Option<TerminalOptions>,
        host: &HostFacts,
    ) -> Result<Self, RuntimeError> {
        let process = build_process(dir, command, terminal, host)?;
        let name =
            format!("exec-{}-{}", std::process::id(), NEXT_FILE_NUMBER.fetch_add(1, Ordering::Relaxed));
        let files = Self { process: dir.join(format!("{name}.json")), pid: dir.join(format!("{name}.pid")) };
        let json = serde_json::to_vec(&process).map_err(|e| io_error("cannot write to", dir, e.into()))?;
        layout::write_private_file(&files.process, &json)
            .map_err(|e| io_error("cannot write", &files.process, e))?;
        Ok(files)
    }

    /// Returns the pid of the command once it runs in the container.
    pub(super) fn command_pid(&self) -> Option<i32> {
        fs::read_to_string(&self.pid).ok()?.trim().parse().ok()
    }
}

impl Drop for ExecFiles {
    fn drop(&mut self) {
        // If this fails, the files are removed later with the container's directory.
        let _ = fs::remove_file(&self.process);
        let _ = fs::remove_file(&self.pid);
    }
}

/// Returns the OCI process for a command. It is a copy of the container's own process from the spec in `dir`,
/// with the command's settings applied. `terminal` is `None` for a command without a terminal.
pub(super) fn build_process(
    dir: &Path,
    command: &ExecSpec,
    terminal: Option<TerminalOptions>,
    host: &HostFacts,
) -> Result<Process, RuntimeError> {
    let path = dir.join(CONFIG);
    let spec: Option<Spec> = layout::read_json(&path).map_err(|e| io_error("cannot read", &path, e))?;
    let spec = spec.ok_or_else(|| RuntimeError::Runtime(format!("{} is missing", path.display())))?;
    let mut process = spec.process().clone().unwrap_or_default();
    if let Some(profile) = process.apparmor_profile() {
        apparmor::ensure_loaded(profile).map_err(RuntimeError::Runtime)?;
    }
    let mut env = process.env().clone().unwrap_or_default();
    for variable in &command.env {
        let key = variable.split('=').next().unwrap_or_default();
        env.retain(|e| e.split('=').next() != Some(key));
        env.push(variable.clone());
    }
    if terminal.is_some() && !env.iter().any(|e| e.starts_with("TERM=")) {
        env.push("TERM=xterm".to_owned());
    }
    process.set_args(Some(command.args.clone()));
    if process.oom_score_adj().is_none() && host.may_raise_limits() {
        // Specs that earlier versions of Wharf have written contain no OOM score. Without one, the command
        // would inherit the agent's low score.
        process.set_oom_score_adj(Some(0));
    }
    let terminal_size = terminal.and_then(|terminal| terminal.size);
    process
        .set_terminal(Some(terminal.is_some()))
        .set_console_size(build_console_size(terminal_size.map(|size| (size.rows, size.columns))));
    if let Some(cwd) = &command.cwd {
        process.set_cwd(cwd.clone());
    }
    let root = spec.root().as_ref().map(|r| r.path().clone()).unwrap_or_default();
    if let Some(user) = &command.user {
        process.set_user(convert_user(&root, user)?);
    }
    let uid = process.user().uid();
    ensure_home(&mut env, || resolve_user(&root, &uid.to_string()).ok()?.home);
    process.set_env(Some(env));
    let capabilities = if command.privileged {
        Some(build_oci_capabilities(&host.capabilities, uid))
    } else {
        process.capabilities().as_ref().map(|caps| build_capabilities_for_user(caps, uid))
    };
    process.set_capabilities(capabilities);
    if terminal.is_some() && read_shim_config(dir)?.is_some_and(|config| config.runtime.is_none()) {
        super::bundle::allow_owning_terminal(&mut process);
    }
    Ok(process)
}

fn convert_user(rootfs: &Path, user: &User) -> Result<OciUser, RuntimeError> {
    let (uid, gid, additional) = match user {
        User::Ids { uid, gid, additional_gids } => (*uid, *gid, additional_gids.clone()),
        User::Name(name) => {
            let found = resolve_user(rootfs, name).map_err(|e| RuntimeError::Runtime(e.to_string()))?;
            (found.uid, found.gid, found.additional_gids)
        }
    };
    let mut user = OciUser::default();
    user.set_uid(uid).set_gid(gid).set_additional_gids(Some(add_primary_group(gid, &additional)));
    Ok(user)
}

/// Starts `wharf-shim exec`, which runs the command, waits for it and exits with the command's exit code.
fn spawn_exec(
    inner: &ContainerManager,
    dir: &Path,
    files: &ExecFiles,
    output: OwnedFd,
) -> Result<ProcessGroup, RuntimeError> {
    let program = &inner.config.shim;
    let mut command = Command::from(inner.shim.create_command());
    command.arg("exec").arg(dir).arg(&files.process).arg(&files.pid);
    let error_output = output.try_clone().map_err(|e| io_error("cannot create a pipe for", dir, e))?;
    command.stdin(Stdio::null()).stdout(output).stderr(error_output);
    // A health check is cancelled when its container stops. A surviving process of the OCI runtime would
    // create the container's cgroup again after its removal.
    ProcessGroup::spawn(&mut command).map_err(|e| io_error("cannot run", program, e))
}

fn create_pipe_receiver(reader: OwnedFd, dir: &Path) -> Result<pipe::Receiver, RuntimeError> {
    pipe::Receiver::from_owned_fd(reader)
        .map_err(|e| io_error("cannot read the output of an exec in", dir, e))
}

/// Output of a command, up to [`EXEC_OUTPUT_LIMIT`].
struct Output {
    pipe: pipe::Receiver,
    bytes: Vec<u8>,
}

impl Output {
    /// Reads output until the process has exited. Its child processes may keep the pipe open indefinitely.
    async fn read_until_exit(&mut self, child: &mut Child) -> io::Result<ExitStatus> {
        let mut is_open = true;
        loop {
            tokio::select! {
                status = child.wait() => return status,
                ready = self.pipe.readable(), if is_open => {
                    ready?;
                    is_open = self.read_available();
                }
            }
        }
    }

    /// Reads the available output and keeps it up to the limit. Returns `false` at the end of the output.
    fn read_available(&mut self) -> bool {
        let mut buffer = [0; 4096];
        loop {
            match self.pipe.try_read(&mut buffer) {
                Ok(0) => return false,
                Ok(count) => {
                    let capacity = EXEC_OUTPUT_LIMIT - self.bytes.len();
                    self.bytes.extend_from_slice(&buffer[..count.min(capacity)]);
                }
                Err(error) => return error.kind() == io::ErrorKind::WouldBlock,
            }
        }
    }
}

/// Returns the exit code as shells report it: 128 + signal if a signal killed the process.
pub(super) fn to_exit_code(status: ExitStatus) -> i32 {
    use std::os::unix::process::ExitStatusExt;
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0))
}

/// Kills the command, all processes that it started, and the program that waits for it.
async fn kill_exec(
    inner: &ContainerManager,
    config: &ShimConfig,
    command: &ExecSpec,
    files: &ExecFiles,
    child: &mut Child,
) {
    // A health check must reap its child processes itself: if it exited first, the container's first process
    // would inherit them.
    if command.is_read_only
        && let Some(pid) = files.command_pid()
    {
        kill_descendants(pid).await;
    }
    // `child` is `wharf-shim exec`. Its descendants are the command and the processes that the command has
    // started.
    if let Some(shim_pid) = child.id().and_then(|pid| i32::try_from(pid).ok()) {
        processes::send_kill(&list_descendants(shim_pid));
    }
    // Orphans are no longer its descendants. But the command leads its own session, which still identifies
    // them.
    if let Some(command_pid) = files.command_pid() {
        kill_session(&inner.config.host, config, command_pid).await;
    }
    if let Err(error) = child.kill().await {
        tracing::warn!(id = config.id, %error, "cannot kill an exec");
    }
}

/// Kills the container's processes in a session, and waits for their exit. It gives up after
/// [`KILL_TIMEOUT`], because a process that waits for a disk cannot be killed. Such a process exits with the
/// container.
async fn kill_session(host: &HostFacts, config: &ShimConfig, session_id: i32) {
    let deadline = Instant::now() + KILL_TIMEOUT;
    while Instant::now() < deadline {
        let mut remaining = processes::list(host, config);
        remaining
            .retain(|pid| read_group_and_session(*pid).is_some_and(|(_, session)| session == session_id));
        if remaining.is_empty() {
            return;
        }
        processes::send_kill(&remaining);
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Returns `true` if a process has not exited. A zombie is still in `/proc`, but `read_group_and_session`
/// returns `None` for it.
pub(super) fn is_running(pid: i32) -> bool {
    read_group_and_session(pid).is_some()
}

/// Returns all children of a process and their descendants.
pub(super) fn list_descendants(pid: i32) -> BTreeSet<i32> {
    let mut all = BTreeSet::new();
    let mut unvisited = vec![pid];
    while let Some(parent) = unvisited.pop() {
        let children =
            fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap_or_default();
        for child in children.split_whitespace().filter_map(|c| c.parse().ok()) {
            if all.insert(child) {
                unvisited.push(child);
            }
        }
    }
    all
}

//! Embedded OCI runtime: creates containers with the library libcontainer, in short-lived child processes of
//! the shim. A fork without exec avoids loading and linking a program for every container, and memory that
//! libcontainer allocates is never part of the shim.
//!
//! 1. The shim forks a child, in which libcontainer creates the container. The container's first process
//!    waits.
//! 2. The child applies the settings that libcontainer ignores (`start_created`), and starts the container.
//! 3. The first process executes the command (`executor`). The child exits, and the shim, which is a
//!    subreaper, becomes the parent of the first process.
//!
//! All these processes write the pid or their errors to one pipe, the *report* (`report`). It closes on exec.

use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use anyhow::{Context, Result, bail};
use libcontainer::container::builder::ContainerBuilder;
use libcontainer::container::{Container, ContainerStatus};
use libcontainer::oci_spec::runtime::Process;
use libcontainer::syscall::syscall::SyscallType;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::WaitStatus;
use nix::unistd::{Pid, pipe2};
use wharf_files::if_exists;

use super::cgroup_binds::CgroupBinds;
use super::executor::CommandExecutor;
use super::process::{
    allow_reopening_stdio, fork_child, install_stdio, kill_children, read_text, reset_signals, wait_for,
};
use super::propagation;
use super::report::{Outcome, StatusReport};
use super::seccomp::CompiledFilter;
use super::{devices, loopback, mount_view, sysctls, user_namespace};
use crate::layout::{CONSOLE_SOCKET, SECCOMP, ShimConfig, read_json};
use crate::namespace_thread::run_on_new_thread;

/// Creates and starts the container whose bundle is the current directory. Its first process gets `stdio` as
/// stdin, stdout and stderr. Returns its pid once it executes the command; it is then a child of this
/// process. If the start restores a checkpoint, the container is only created: `restore.rs` then replaces its
/// waiting first process by the saved processes.
pub(crate) fn start(config: &ShimConfig, stdio: &[OwnedFd; 3]) -> Result<i32> {
    // All processes that create the container hold the writing end until the command is executed. The end of
    // the stream means that it was executed or that all processes have failed.
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC).context("cannot create a pipe")?;
    let child = fork_child(|| {
        let report = StatusReport::new(writer.as_raw_fd());
        match create(config, stdio, &report) {
            Ok(pid) => report.write_start(pid),
            Err(error) => report.write_failure(&format!("{error:#}")),
        }
        0
    })
    .context("cannot fork")?;
    drop(writer);
    // Waits for the child before reading the report. Reading first could block forever: if the child is
    // killed, its own children wait for it and keep the pipe open. Waiting cannot block, because the report
    // fits into the pipe.
    let ended = wait_for(child);
    if !matches!(ended, Ok(WaitStatus::Exited(..))) {
        kill_children();
        bail!("the process that creates the container failed: {ended:?}");
    }
    if config.restore.is_some() {
        // The container was not started, so its first process keeps the pipe open, and a blocking read would
        // never end.
        fcntl(&reader, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).context("cannot read a pipe")?;
    }
    match Outcome::parse(&read_text(reader)) {
        Outcome::Started(pid) => Ok(pid),
        Outcome::Failed(reason) => bail!(reason),
    }
}

/// Creates and starts the container with libcontainer, in a child process of the shim. Returns the pid of its
/// first process.
fn create(config: &ShimConfig, stdio: &[OwnedFd; 3], report: &StatusReport) -> Result<i32> {
    reset_signals();
    // libcontainer writes the container's state to the input of each OCI hook. A hook may exit without
    // reading it, and the resulting SIGPIPE must not kill this process.
    // SAFETY: ignoring a signal runs no code of this program.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
    for (fd, target) in stdio.iter().zip(0..) {
        install_stdio(fd, target)?;
    }
    allow_reopening_stdio().context("cannot change the mode of the standard streams")?;
    report.collect_errors();
    enter_network_namespace(config)?;
    if let Some(view) = &config.mount_view {
        mount_view::enter(view).context("cannot change the mount namespace")?;
    }
    let bundle = std::env::current_dir()?;
    let console = config.tty.then(|| bundle.join(CONSOLE_SOCKET));
    let mut container = ContainerBuilder::new(config.id.clone(), SyscallType::default())
        .with_root_path(&config.oci_root)?
        .with_console_socket(console)
        .with_executor(CommandExecutor { is_init: config.init, ..create_executor(config, &bundle, report)? })
        .as_init(&bundle)
        .with_systemd(false)
        .build()?;
    let pid = Pid::from_raw(container.pid().context("libcontainer returned no pid")?.as_raw());
    if let Err(error) = start_created(config, &mut container, pid) {
        // The waiting first process keeps the report open, so the shim would never finish reading the error.
        // `kill` fails if that process has ended already.
        let _ = kill(pid, Signal::SIGKILL);
        return Err(error);
    }
    Ok(pid.as_raw())
}

/// Applies the settings that libcontainer has left to the shim, and starts the container unless it will be
/// restored from a checkpoint.
fn start_created(config: &ShimConfig, container: &mut Container, pid: Pid) -> Result<()> {
    // This is the moment to restrict devices: the cgroup exists already, and no program of the image has run
    // yet.
    if let Some(cgroup) = &config.device_cgroup {
        devices::restrict(cgroup).context("cannot restrict the container's devices")?;
    }
    finish_mounts(config, pid).context("cannot complete the container's mounts")?;
    sysctls::set_in_network(pid.as_raw(), &config.network_sysctls).context("cannot set a sysctl")?;
    if config.has_new_network {
        loopback::enable(pid.as_raw()).context("cannot enable the loopback interface")?;
    }
    for (file, value) in &config.limit_files {
        std::fs::write(file, value).with_context(|| format!("cannot write {value} to {}", file.display()))?;
    }
    if config.restore.is_none() {
        container.start()?;
    }
    Ok(())
}

/// Adds the mounts of the cgroups, and sets the propagation of all mounts.
fn finish_mounts(config: &ShimConfig, pid: Pid) -> std::io::Result<()> {
    let cgroups = CgroupBinds::open(&config.cgroup_binds)?;
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    run_on_new_thread(|| {
        // A thread can only change its mount namespace if it has a root directory of its own.
        unshare(CloneFlags::CLONE_FS)?;
        setns(&namespace, CloneFlags::CLONE_NEWNS)?;
        cgroups.attach()?;
        propagation::set(&config.propagations)
    })
}

/// Records a restored process in libcontainer's state as the running first process of a container that was
/// created but not started. `exec` can then start commands in the namespaces of that process.
pub(crate) fn adopt_process(config: &ShimConfig, pid: i32) -> Result<()> {
    let mut container = Container::load(config.oci_root.join(&config.id))?;
    Ok(container.set_pid(pid).set_status(ContainerStatus::Running).save()?)
}

fn enter_network_namespace(config: &ShimConfig) -> Result<()> {
    let Some(path) = &config.netns else { return Ok(()) };
    let entered = File::open(path).and_then(|file| Ok(setns(file, CloneFlags::CLONE_NEWNET)?));
    entered.with_context(|| format!("cannot enter the network namespace {}", path.display()))
}

/// Removes libcontainer's state of the container and kills its remaining processes.
pub(crate) fn delete(config: &ShimConfig) -> Result<()> {
    let root = config.oci_root.join(&config.id);
    if !root.exists() {
        return Ok(());
    }
    let mut container = Container::load(root)?;
    Ok(container.delete(true)?)
}

fn create_executor(config: &ShimConfig, bundle: &Path, report: &StatusReport) -> Result<CommandExecutor> {
    let filter = if_exists(CompiledFilter::read(&bundle.join(SECCOMP)))
        .context("cannot read the compiled seccomp filter")?;
    let capabilities = config.capabilities.clone();
    Ok(CommandExecutor { filter, capabilities, report: report.clone(), is_init: false })
}

/// Starts a process in a running container and returns its pid. `process` is a file with the OCI description
/// of the process. The new process uses the caller's stdio, or a new terminal that is sent to the socket
/// `console`. It becomes a child of the caller, which is not the container's shim, but a process that was
/// started for this command.
pub(crate) fn exec(
    config: &ShimConfig,
    bundle: &Path,
    process: &Path,
    pid_file: &Path,
    console: Option<&Path>,
) -> Result<i32> {
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC).context("cannot create a pipe")?;
    let report = StatusReport::new(writer.as_raw_fd());
    allow_reopening_stdio().context("cannot change the mode of the standard streams")?;
    report.collect_errors();
    let start_process = || -> Result<()> {
        if config.has_user_namespace {
            let executor = create_executor(config, bundle, &report)?;
            // This writes the pid to the report itself.
            user_namespace::start(config, bundle, process, console, executor, &report)?;
        } else {
            let pid = join_container(config, bundle, process, pid_file, console, &report)?;
            report.write_start(pid);
        }
        Ok(())
    };
    if let Err(error) = start_process() {
        report.write_failure(&format!("{error:#}"));
    }
    drop(writer);
    match Outcome::parse(&read_text(reader)) {
        Outcome::Started(pid) if config.has_user_namespace => {
            // For containers without a user namespace, libcontainer writes this file.
            std::fs::write(pid_file, pid.to_string()).context("cannot write the pid")?;
            Ok(pid)
        }
        Outcome::Started(pid) => Ok(pid),
        Outcome::Failed(reason) => bail!(reason),
    }
}

/// Starts a process in a running container that has no user namespace of its own. Returns its pid.
fn join_container(
    config: &ShimConfig,
    bundle: &Path,
    process: &Path,
    pid_file: &Path,
    console: Option<&Path>,
    report: &StatusReport,
) -> Result<i32> {
    let mut executor = create_executor(config, bundle, report)?;
    if executor.capabilities.is_some() {
        hand_over_capabilities(process, &mut executor)?;
    }
    let pid = ContainerBuilder::new(config.id.clone(), SyscallType::default())
        .with_root_path(&config.oci_root)?
        .with_console_socket(console)
        .with_pid_file(Some(pid_file))?
        .with_executor(executor)
        .as_tenant()
        .with_detach(true)
        .with_process(Some(process))
        .build()?;
    Ok(pid.as_raw())
}

/// Moves the capabilities of a privileged command from its description in the file `path` to the executor,
/// which would otherwise leave it only those of the container.
fn hand_over_capabilities(path: &Path, executor: &mut CommandExecutor) -> Result<()> {
    let mut process: Process = read_json(path)?.context("the description of the process is missing")?;
    let Some(names) = user_namespace::list_capabilities(&process) else { return Ok(()) };
    executor.capabilities = Some(names);
    process.set_capabilities(None);
    std::fs::write(path, serde_json::to_vec(&process)?).context("cannot write the description of the process")
}

//! Runs commands in running containers that have a user namespace. libcontainer would enter all namespaces of
//! the container except the user namespace, and the command would run as the host's root.
//!
//! It takes two forks. The first child joins the container's cgroups and sets limits while it is still the
//! host's root, and then enters the namespaces (`enter_container`). Its child is in the container's pid
//! namespace, changes to the command's user, and executes the command (`exec_command`).

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use caps::CapSet;
use libcontainer::oci_spec::runtime::{Process, Spec};
use libcontainer::workload::Executor;
use nix::sys::prctl;
use nix::sys::resource::setrlimit;
use nix::sys::stat::{Mode, umask};
use nix::sys::wait::WaitStatus;
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid, setsid};

use super::executor::CommandExecutor;
use super::process::{fork_child, install_stdio, open_pidfd, wait_for};
use super::report::StatusReport;
use crate::host::HostFacts;
use crate::layout::{STARTED, ShimConfig, StartedRecord, read_json};
use crate::spec::find_kernel_resource;
use wharf_files::descriptors;

/// Namespaces that a container can have.
const NAMESPACES: i32 = libc::CLONE_NEWUSER
    | libc::CLONE_NEWNS
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWCGROUP;

/// Starts a process in the container. `process` is a file with its OCI description, and `console` is the
/// socket to which its terminal is sent, if it gets one. The started process becomes a child of this process,
/// which must be a child subreaper.
///
/// The children write the pid or their errors to `report`, so `Ok` does not mean that the command runs.
pub(super) fn start(
    config: &ShimConfig,
    bundle: &Path,
    process: &Path,
    console: Option<&Path>,
    executor: CommandExecutor,
    report: &StatusReport,
) -> anyhow::Result<()> {
    let process: Process = read_json(process)?.context("the description of the process is missing")?;
    let started: Option<StartedRecord> = read_json(&bundle.join(STARTED))?;
    let container = open_pidfd(started.context("the container is not running")?.pid)?;
    // The capabilities of the command take precedence over the capabilities of the container.
    let capabilities = list_capabilities(&process).or(executor.capabilities);
    let executor = CommandExecutor { capabilities, ..executor };
    // Uses the file name only, as the whole path may be too long for a socket address. The caller has changed
    // the current directory to the directory of the socket.
    let console =
        console.map(|path| UnixStream::connect(path.file_name().map_or(path, Path::new))).transpose();
    let console = console.context("cannot connect to the socket for the terminal")?;
    let cgroup_files = find_cgroup_files(config)?;
    let child = fork_child(|| {
        let entered = enter_container(&container, &cgroup_files, &process);
        // Entering a pid namespace only affects child processes, so a second fork is needed.
        match entered.and_then(|()| fork_command(&process, console, &executor, report)) {
            Ok(()) => 0,
            Err(error) => {
                report.write_failure(&format!("{error:#}"));
                1
            }
        }
    })?;
    match wait_for(child)? {
        // Errors were reported already.
        WaitStatus::Exited(..) => Ok(()),
        other => bail!("the process that enters the container was killed: {other:?}"),
    }
}

/// Returns the names of the capabilities in the process's bounding set, such as `CAP_CHOWN`, if it has one.
pub(super) fn list_capabilities(process: &Process) -> Option<Vec<String>> {
    let bounding = process.capabilities().as_ref()?.bounding().as_ref()?;
    Some(bounding.iter().map(|capability| format!("CAP_{capability}")).collect())
}

/// Forks the process that executes the command, and reports its pid.
fn fork_command(
    process: &Process,
    console: Option<UnixStream>,
    executor: &CommandExecutor,
    report: &StatusReport,
) -> anyhow::Result<()> {
    let command = fork_child(|| {
        // Returns only on failure.
        let result = exec_command(process, console, executor);
        report.write_failure(&result.err().map_or_else(String::new, |error| format!("{error:#}")));
        1
    })?;
    report.write_start(command.as_raw());
    Ok(())
}

/// Returns the `cgroup.procs` files of the container's cgroup in all hierarchies.
fn find_cgroup_files(config: &ShimConfig) -> anyhow::Result<Vec<PathBuf>> {
    let relative = config.cgroup_path.strip_prefix("/").unwrap_or(&config.cgroup_path);
    let mounts = HostFacts::detect().context("cannot detect the properties of this host")?.cgroup_mounts;
    let files = mounts.into_iter().map(|mount| mount.path.join(relative).join("cgroup.procs"));
    Ok(files.filter(|file| file.exists()).collect())
}

/// Applies settings that need the host's root privileges, then enters the container's namespaces all at once.
fn enter_container(container: &OwnedFd, cgroup_files: &[PathBuf], process: &Process) -> anyhow::Result<()> {
    for file in cgroup_files {
        // 0 stands for the writing process.
        fs::write(file, "0").with_context(|| format!("cannot write to {}", file.display()))?;
    }
    if let Some(score) = process.oom_score_adj() {
        fs::write("/proc/self/oom_score_adj", score.to_string()).context("cannot set oom_score_adj")?;
    }
    for limit in process.rlimits().iter().flatten() {
        set_limit(&limit.typ().to_string(), limit.soft(), limit.hard())?;
    }
    // This only requests the AppArmor profile. The command inherits the request, which takes effect at its
    // exec.
    if let Some(profile) = process.apparmor_profile() {
        libcontainer::apparmor::apply_profile(profile)?;
    }
    // SAFETY: takes plain numbers. This process has one thread, as required for entering a user namespace.
    if unsafe { libc::setns(container.as_raw_fd(), NAMESPACES) } != 0 {
        return Err(io::Error::last_os_error()).context("cannot enter the container's namespaces");
    }
    Ok(())
}

fn set_limit(name: &str, soft: u64, hard: u64) -> anyhow::Result<()> {
    let resource = find_kernel_resource(name).with_context(|| format!("unknown limit {name}"))?;
    setrlimit(resource, soft, hard).with_context(|| format!("cannot set {name}"))
}

/// Runs in the container as its root: changes to the command's user and executes the command.
fn exec_command(
    process: &Process,
    console: Option<UnixStream>,
    executor: &CommandExecutor,
) -> anyhow::Result<()> {
    umask(Mode::from_bits_truncate(0o022));
    setsid().context("cannot create a session")?;
    if let Some(console) = console {
        create_terminal(&console).context("cannot create a terminal")?;
    }
    let user = process.user();
    let groups: Vec<Gid> = user.additional_gids().iter().flatten().map(|gid| Gid::from_raw(*gid)).collect();
    let uid = Uid::from_raw(user.uid());
    let gid = Gid::from_raw(user.gid());
    setgroups(&groups).context("cannot set the groups")?;
    setresgid(gid, gid, gid).with_context(|| format!("cannot become group {gid}"))?;
    // Changing the user would drop the capabilities, but the executor needs them to load the system call
    // filter, and drops them afterwards. So they are kept, and made effective again.
    prctl::set_keepcaps(true)?;
    setresuid(uid, uid, uid).with_context(|| format!("cannot become user {uid}"))?;
    let all = caps::read(None, CapSet::Permitted)?;
    caps::set(None, CapSet::Effective, &all)?;
    if process.no_new_privileges() == Some(true) {
        prctl::set_no_new_privs()?;
    }
    std::env::set_current_dir(process.cwd())
        .with_context(|| format!("cannot enter {}", process.cwd().display()))?;
    // The executor takes a whole spec, but reads only its process.
    let mut spec = Spec::default();
    spec.set_process(Some(process.clone()));
    executor.exec(&spec)?;
    Ok(())
}

/// Creates a terminal in the container, makes it the controlling terminal and sends its other side to the
/// socket.
fn create_terminal(console: &UnixStream) -> io::Result<()> {
    let host_side: OwnedFd = File::options().read(true).write(true).open("/dev/ptmx")?.into();
    // A new terminal is locked, and 0 unlocks it.
    let unlock = 0;
    let mut number = 0;
    // SAFETY: both calls read or write only the given number.
    let is_created = unsafe {
        libc::ioctl(host_side.as_raw_fd(), libc::TIOCSPTLCK, &raw const unlock) == 0
            && libc::ioctl(host_side.as_raw_fd(), libc::TIOCGPTN, &raw mut number) == 0
    };
    if !is_created {
        return Err(io::Error::last_os_error());
    }
    let name = CString::new(format!("/dev/pts/{number}"))?;
    // SAFETY: the name ends with a NUL byte.
    let terminal = unsafe { libc::open(name.as_ptr(), libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC) };
    if terminal < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
    let terminal = unsafe { OwnedFd::from_raw_fd(terminal) };
    // SAFETY: takes plain numbers.
    if unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSCTTY, 0) } != 0 {
        return Err(io::Error::last_os_error());
    }
    for target in 0..3 {
        install_stdio(&terminal, target)?;
    }
    descriptors::send(console.as_raw_fd(), name.as_bytes(), &[&host_side])
}

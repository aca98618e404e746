//! Main function of the shim, for `wharf-shim run`: detaches from the agent, creates the container,
//! supervises it and records its exit status.
//!
//! The agent passes the listening socket for requests as stdin, and a pipe for the first reply as stdout. The
//! shim's current directory is the container's OCI bundle, so all file names here are relative to it.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, Result};
use nix::fcntl::OFlag;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, SigmaskHow, Signal, sigprocmask};
use nix::sys::stat::{Mode, fstat, umask};
use nix::unistd::{pipe2, setsid};
use wharf_files::Durability;

use super::external::ExternalRuntime;
use super::log::Log;
use super::process::{fork_child, install_stdio, kill_children};
use super::supervise::{ExitStatus, Stdio, Supervisor};
use super::{command, console, embedded, memory, reservation, restore};
use crate::layout::{
    CONSOLE_SOCKET, ERROR, EXIT, ExitRecord, Reply, SHIM_CONFIG, SOCKET, STARTED, ShimConfig, StartedRecord,
    read_json, to_nanos, write_json_atomically, write_private_file,
};

/// Starts the shim of the container with this bundle. The calling process forks the shim in a new session and
/// returns. The shim writes its first reply to stdout.
///
/// # Errors
/// If the shim cannot be started.
pub fn run(bundle: &Path) -> Result<()> {
    std::env::set_current_dir(bundle).with_context(|| format!("cannot enter {}", bundle.display()))?;
    setsid().context("cannot create a session")?;
    fork_child(|| {
        let reason = match supervise_container() {
            Ok(()) => return 0,
            Err(error) => format!("{error:#}"),
        };
        // The reply informs the agent that started the shim. The file informs an agent that has restarted
        // since.
        let _ = write_private_file(Path::new(ERROR), reason.as_bytes());
        send_reply(&Reply::Error { error: reason });
        1
    })
    .context("cannot fork")?;
    Ok(())
}

/// Creates the container whose bundle is the current directory, and supervises it until its exit is recorded.
fn supervise_container() -> Result<()> {
    prctl::set_child_subreaper(true)?;
    // The container's processes inherit this mask, which is Docker's.
    umask(Mode::from_bits_truncate(0o022));
    // These signals are blocked, and the main loop reads them from a signalfd. So a signal that was meant for
    // the agent cannot end the shim.
    let signals = SigSet::from_iter([
        Signal::SIGCHLD,
        Signal::SIGTERM,
        Signal::SIGINT,
        Signal::SIGHUP,
        Signal::SIGQUIT,
    ]);
    sigprocmask(SigmaskHow::SIG_BLOCK, Some(&signals), None)?;
    let config: ShimConfig = read_json(Path::new(SHIM_CONFIG))?.context("shim.json is missing")?;
    // A container must not even start after its lease has expired: another node may use its volumes by now.
    if let Some(lease) = &config.lease {
        let has_expired = super::lease::LeaseWatch::new(lease.clone()).check_expired();
        anyhow::ensure!(!has_expired, "the lease of its volumes has expired");
    }
    let driver = config.log.options.driver;
    let log = Log::open(&config.log, &config.id)
        .with_context(|| format!("cannot start the log driver {driver}"))?;
    let supervised =
        start(&config).and_then(|(pid, stdio)| begin_supervision(&config, pid, stdio, &signals, log));
    let (mut supervisor, record) = match supervised {
        Ok(supervised) => supervised,
        Err(error) => {
            // Also kills the container if it runs already.
            let _ = delete(&config);
            kill_children();
            return Err(error);
        }
    };
    send_reply(&Reply::Running(record.clone()));
    // The agent expects nothing after the reply, so its pipe is closed.
    let null: OwnedFd = File::options().read(true).write(true).open("/dev/null")?.into();
    install_stdio(&null, 1)?;
    drop(null);
    // If this fails, the shim only uses more memory.
    let _ = memory::release_file_pages();

    // The parent cgroups reserve the sum of their children's memory. So they are updated now, and again below
    // after the container's cgroup is deleted.
    let reserving_group = find_memory_group(&config).filter(|group| reservation::has_reservation(group));
    update_memory_reservations(&config, reserving_group);

    let exit_status = supervisor.run()?;
    // With `command_in`, this shim supervises only a command in another shim's container.
    if config.command_in.is_some() {
        command::kill_rest_if_stopped(record.pid);
    }
    let exit = build_exit_record(&config, &record, exit_status);
    // The exit is stored before it is reported, so that the next agent process finds it too.
    write_json_atomically(Path::new(EXIT), &exit, Durability::Content)?;
    supervisor.report_exit(exit);
    supervisor.flush_clients()?;
    if let Err(error) = delete(&config) {
        // Only a note for operators: the agent removes the rest when it deletes the container.
        write_private_file(Path::new(ERROR), format!("{error:#}").as_bytes())?;
    }
    update_memory_reservations(&config, reserving_group);
    std::fs::remove_file(SOCKET)?;
    Ok(())
}

/// Records the start of the container whose first process is `pid`, and prepares the main loop.
fn begin_supervision(
    config: &ShimConfig,
    pid: i32,
    stdio: Stdio,
    signals: &SigSet,
    log: Log,
) -> Result<(Supervisor, StartedRecord)> {
    // The socket must close when the shim exits, so no process that creates the container may keep it. That
    // is why it stays in stdin until now: those processes replace their stdin.
    let listener = take_listener().context("cannot use the socket")?;
    // A container that has moved from another node keeps its start time.
    let original_start = config.restore.as_ref().and_then(|restore| restore.moved);
    let started_at_nanos = original_start.unwrap_or_else(|| to_nanos(SystemTime::now()));
    // A checkpoint identifies the standard streams by the inodes of their pipes.
    let pipes = [stdio.stdin.as_ref(), Some(&stdio.stdout), stdio.stderr.as_ref()];
    let pipes = pipes.map(|pipe| pipe.and_then(|pipe| fstat(pipe).ok()).map(|status| status.st_ino));
    let record = StartedRecord { pid, started_at_nanos, pipes };
    // No sync is needed, because the container does not survive a power failure either.
    write_json_atomically(Path::new(STARTED), &record, Durability::None)
        .context("cannot write started.json")?;
    let supervisor = Supervisor::new(config, listener, signals, log, stdio, record.clone())?;
    Ok((supervisor, record))
}

/// Returns the directory of the cgroup that limits the container's memory. `oom_file` is one of its files.
fn find_memory_group(config: &ShimConfig) -> Option<&Path> {
    config.oom_file.as_deref().and_then(Path::parent)
}

/// Updates the parents' memory reservations after a change in a group that reserves memory. The kernel
/// protects no more memory of a group than its parents reserve.
fn update_memory_reservations(config: &ShimConfig, group: Option<&Path>) {
    if let Some(group) = group {
        // If the kernel refuses, the container runs without a reservation.
        let _ = reservation::update_parents(group, &config.cgroup_path);
    }
}

/// Takes the socket, which the agent created and passed as stdin.
fn take_listener() -> std::io::Result<UnixListener> {
    let listener = UnixListener::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    install_stdio(&File::open("/dev/null")?.into(), 0)?;
    Ok(listener)
}

/// Creates and starts the container. Returns the pid of its first process and the shim's ends of its standard
/// streams.
fn start(config: &ShimConfig) -> Result<(i32, Stdio)> {
    let pipe = || pipe2(OFlag::O_CLOEXEC).context("cannot create a pipe");
    let null = || File::open("/dev/null").map(OwnedFd::from).context("cannot open /dev/null");
    let console = if config.tty {
        Some(console::listen(Path::new(CONSOLE_SOCKET)).context("cannot listen for the terminal")?)
    } else {
        None
    };
    let (stdout, stdout_writer) = pipe()?;
    let (stderr, stderr_writer) = pipe()?;
    let (stdin_reader, stdin) = if config.stdin_open && !config.tty {
        let (reader, writer) = pipe()?;
        (reader, Some(writer))
    } else {
        (null()?, None)
    };
    let stdio = [stdin_reader, stdout_writer, stderr_writer];
    let pid = if let Some(container) = &config.command_in {
        command::start(container, &stdio)?
    } else if let Some(program) = &config.runtime {
        ExternalRuntime::new(program, config).start(stdio)?
    } else if let Some(checkpoint) = &config.restore {
        // The embedded runtime only creates the container, and the saved processes replace its first process.
        let waiting_pid = embedded::start(config, &stdio)?;
        restore::restore(config, checkpoint, waiting_pid, &stdio).context("cannot restore the container")?
    } else {
        embedded::start(config, &stdio)?
    };
    let Some(listener) = console else {
        return Ok((pid, Stdio { stdin, stdout, stderr: Some(stderr) }));
    };
    let terminal =
        console::receive(&listener, Path::new(CONSOLE_SOCKET)).context("cannot receive the terminal")?;
    // A terminal replaces the pipes: it carries the input and both outputs.
    let stdin =
        if config.stdin_open { Some(terminal.try_clone().context("cannot use the terminal")?) } else { None };
    Ok((pid, Stdio { stdin, stdout: terminal, stderr: None }))
}

/// Removes the OCI runtime's state of the container and kills its remaining processes.
fn delete(config: &ShimConfig) -> Result<()> {
    match &config.runtime {
        None => embedded::delete(config),
        Some(program) => ExternalRuntime::new(program, config).delete(),
    }
}

fn build_exit_record(config: &ShimConfig, started: &StartedRecord, exit_status: ExitStatus) -> ExitRecord {
    let (code, signal) = match exit_status {
        ExitStatus::Code(code) => (code, None),
        ExitStatus::Signal(signal) => (128 + signal, Some(signal)),
    };
    ExitRecord {
        code,
        signal,
        oom_killed: config.oom_file.as_deref().is_some_and(has_oom_kill),
        lost: false,
        started_at_nanos: started.started_at_nanos,
        finished_at_nanos: to_nanos(SystemTime::now()),
    }
}

/// Returns `true` if the OOM killer killed a process. `memory.oom_control` of v1 and `memory.events` of v2
/// have a line `oom_kill N`.
fn has_oom_kill(path: &Path) -> bool {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.lines().filter_map(|l| l.strip_prefix("oom_kill ")).any(|n| n.trim() != "0")
}

/// Sends a reply to the agent that started the shim.
fn send_reply(reply: &Reply) {
    let mut line = serde_json::to_vec(reply).unwrap_or_default();
    line.push(b'\n');
    // If the agent has exited meanwhile, it later reads the files.
    let _ = std::io::stdout().write_all(&line);
    let _ = std::io::stdout().flush();
}

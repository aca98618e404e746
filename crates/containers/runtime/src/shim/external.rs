//! Runs containers with an external OCI runtime such as runc or crun, through its command line.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use nix::fcntl::OFlag;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::pipe2;

use super::process::{read_text, reset_signals};
use super::report::{StatusReport, parse_failure};
use crate::layout::{CONSOLE_SOCKET, RUNTIME_LOG, RUNTIME_PID, ShimConfig};

/// External runtime for one container. Its commands run in the bundle's directory.
pub(crate) struct ExternalRuntime<'a> {
    program: &'a Path,
    config: &'a ShimConfig,
}

impl<'a> ExternalRuntime<'a> {
    pub(crate) fn new(program: &'a Path, config: &'a ShimConfig) -> Self {
        Self { program, config }
    }

    /// Creates and starts the container and returns the pid of its first process, which gets the given stdin,
    /// stdout and stderr.
    pub(crate) fn start(&self, [stdin, stdout, stderr]: [OwnedFd; 3]) -> Result<i32> {
        let log = Path::new(RUNTIME_LOG);
        let mut create = self.new_command("create", log);
        create.args(["--bundle", ".", "--pid-file", RUNTIME_PID]);
        if self.config.tty {
            create.args(["--console-socket", CONSOLE_SOCKET]);
        }
        // If the container's first process is Wharf's init, the runtime only executes that init. So the init
        // itself reports on a pipe if it cannot execute the container's command.
        let report = if self.config.init { Some(pass_report(&mut create)?) } else { None };
        create.arg(&self.config.id).stdin(stdin).stdout(stdout).stderr(stderr);
        self.run(create, log)?;
        let pid = self.read_pid(Path::new(RUNTIME_PID))?;
        let mut start = self.new_command("start", log);
        start.arg(&self.config.id).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        self.run(start, log)?;
        // This read ends once the command is executed, or all processes that could execute it have exited.
        if let Some(report) = report
            && let Some(reason) = parse_failure(&read_text(report))
        {
            bail!(reason);
        }
        Ok(pid)
    }

    /// Removes the runtime's state of the container and kills its remaining processes.
    pub(crate) fn delete(&self) -> Result<()> {
        let log = Path::new(RUNTIME_LOG);
        let mut delete = self.new_command("delete", log);
        delete.args(["--force", &self.config.id]);
        delete.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        self.run(delete, log)
    }

    /// Starts a process in the running container and returns its pid. The process uses the stdio of this
    /// process, or a new terminal that is sent to the socket `console`.
    pub(crate) fn exec(&self, process: &Path, pid_file: &Path, console: Option<&Path>) -> Result<i32> {
        // The command has a log of its own, because failing health checks would fill the container's runtime
        // log.
        let log = pid_file.with_extension("log");
        let mut exec = self.new_command("exec", &log);
        exec.arg("--detach").arg("--process").arg(process).arg("--pid-file").arg(pid_file);
        if let Some(console) = console {
            exec.arg("--console-socket").arg(console);
        }
        exec.arg(&self.config.id);
        // SAFETY: runs between fork and exec of a single-threaded process and only makes system calls.
        unsafe {
            exec.pre_exec(raise_open_files_limit);
        }
        let result = self.run(exec, &log).and_then(|()| self.read_pid(pid_file));
        let _ = fs::remove_file(log);
        result
    }

    fn read_pid(&self, file: &Path) -> Result<i32> {
        let pid = fs::read_to_string(file).ok().and_then(|text| text.trim().parse().ok());
        pid.with_context(|| format!("{} wrote no pid", self.program.display()))
    }

    fn new_command(&self, verb: &str, log: &Path) -> Command {
        let mut command = Command::new(self.program);
        command.arg("--root").arg(&self.config.oci_root);
        command.arg("--log").arg(log).args(["--log-format", "json", verb]);
        // SAFETY: runs between fork and exec of a single-threaded process and only makes system calls.
        unsafe {
            command.pre_exec(|| {
                reset_signals();
                Ok(())
            });
        }
        command
    }

    fn run(&self, mut command: Command, log: &Path) -> Result<()> {
        let status = command.status().with_context(|| format!("cannot run {}", self.program.display()))?;
        if status.success() {
            return Ok(());
        }
        bail!(read_last_error(log).unwrap_or_else(|| format!("{} failed: {status}", self.program.display())))
    }
}

/// Raises the soft limit of open files to the hard limit.
///
/// This works around a race in `runc exec` (<https://github.com/opencontainers/runc/issues/4195>). Programs
/// written in Go raise their soft limit when they start. runc sets the command's limit while the Go process
/// that becomes the command is starting, so that process can overwrite the limit. If both limits are equal
/// from the beginning, Go 1.19.9 and later leave them alone.
///
/// This does not help with a runc built by Go 1.19.0 to 1.19.8, such as Debian 12's. There, commands that
/// start slowly still get the hard limit as their soft limit.
fn raise_open_files_limit() -> io::Result<()> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?)
}

/// Passes a pipe to the container's init and returns the reading end.
fn pass_report(create: &mut Command) -> Result<OwnedFd> {
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC).context("cannot create a pipe")?;
    // The container inherits one descriptor after the standard ones: number 3, on which its init writes the
    // report.
    create.args(["--preserve-fds", "1"]);
    let report = StatusReport::new(writer.as_raw_fd());
    // SAFETY: runs between fork and exec of a single-threaded process and makes one system call.
    unsafe {
        // `report` has only the number of the descriptor. `&writer` makes the closure own the descriptor, so
        // that it stays open until the command is dropped.
        create.pre_exec(move || {
            let _ = &writer;
            Ok(report.pass_to_init()?)
        });
    }
    Ok(reader)
}

/// Returns the last error message in a runtime's log.
fn read_last_error(path: &Path) -> Option<String> {
    let lines = BufReader::new(File::open(path).ok()?).lines().map_while(Result::ok);
    let messages = lines.filter_map(|line| {
        let entry: serde_json::Value = serde_json::from_str(&line).ok()?;
        let level = entry.get("level")?.as_str()?;
        let message = entry.get("msg")?.as_str()?.trim().to_owned();
        matches!(level, "error" | "fatal" | "panic").then_some(message)
    });
    messages.last()
}

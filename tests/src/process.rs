//! Program that runs on a host of a test cluster (a network namespace) and writes its output to a file.

use crate::host::Host;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, OpenOptions},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// Running program. Dropping it kills the program.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
    /// Length of the log before the start. Earlier runs of the program have written that part.
    log_start: usize,
}

impl Process {
    /// Starts `program` on `host` and appends its output to `log`.
    ///
    /// # Panics
    /// If it cannot be started.
    #[must_use]
    pub fn start(host: &Host, program: &Path, args: &[String], env: &[(&str, &str)], log: &Path) -> Self {
        let mut command = host.command(program.to_str().expect("the path of the build is UTF-8"));
        command.args(args).envs(env.iter().copied());
        Process::spawn(command, log)
    }

    /// Starts a command and appends its output to `log`.
    ///
    /// # Panics
    /// If it cannot be started.
    #[must_use]
    pub fn spawn(mut command: Command, log: &Path) -> Self {
        let output = OpenOptions::new().create(true).append(true).open(log).expect("the log can be written");
        let log_start = output.metadata().expect("the log has a length").len();
        let log_start = usize::try_from(log_start).expect("the length fits");
        let errors = output.try_clone().expect("a file can be shared");
        command.env("RUST_BACKTRACE", "1").stdin(Stdio::null()).stdout(output).stderr(errors);
        let child = command
            .spawn()
            .unwrap_or_else(|error| panic!("cannot run {}: {error}", command.get_program().display()));
        Process { child, log: log.to_owned(), log_start }
    }

    /// Returns its process id. This is also the id of nsenter, which executes the program.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal to the program.
    pub fn signal(&self, signal: Signal) {
        if let Err(error) = kill(Pid::from_raw(self.child.id().cast_signed()), signal) {
            eprintln!("signal {signal} to {}: {error}", self.child.id());
        }
    }

    /// Kills the program with SIGKILL and waits until it has ended.
    pub fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        self.wait();
    }

    /// Waits until the program has ended.
    pub fn wait(&mut self) {
        if let Err(error) = self.child.wait() {
            eprintln!("wait for {}: {error}", self.child.id());
        }
    }

    /// Returns whether the program has ended by itself.
    ///
    /// # Panics
    /// If the kernel does not tell.
    pub fn has_exited(&mut self) -> bool {
        self.child.try_wait().expect("the program is a child").is_some()
    }

    /// Returns the exit code if the program has ended by itself, or -1 if a signal ended it.
    pub fn exit_code(&mut self) -> Option<i32> {
        let ended = self.child.try_wait().ok().flatten()?;
        Some(ended.code().unwrap_or(-1))
    }

    /// Returns the program's output.
    ///
    /// # Panics
    /// If its log cannot be read.
    #[must_use]
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).expect("the log can be read")).into_owned()
    }

    /// Returns whether this run of the program has written `text`.
    pub(crate) fn has_logged(&self, text: &str) -> bool {
        let log = fs::read(&self.log).expect("the log can be read");
        String::from_utf8_lossy(log.get(self.log_start..).unwrap_or_default()).contains(text)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if !self.has_exited() {
            self.kill();
        }
    }
}

/// Returns whether a process runs, in any network namespace. One that has ended exists until its parent has
/// waited for it.
#[must_use]
pub fn is_running(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|status| !status.contains("\nState:\tZ"))
}

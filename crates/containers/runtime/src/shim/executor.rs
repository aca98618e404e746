//! Last step of starting a container's process with the embedded runtime: finds the program, loads the system
//! call filter and executes the program.

use std::collections::HashMap;
use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use caps::errors::CapsError;
use caps::{CapSet, Capability};
use libcontainer::oci_spec::runtime::{Process, Spec};
use libcontainer::workload::{Executor, ExecutorError, ExecutorSetEnvsError, ExecutorValidationError};
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access, execve};

use super::capabilities;
use super::process::reset_signals;
use super::report::StatusReport;
use super::seccomp::CompiledFilter;

/// Executes a container's command. Unlike libcontainer's default executor, it distinguishes missing programs
/// from programs that cannot be executed, as Docker does, and loads a precompiled system call filter.
#[derive(Clone)]
pub(crate) struct CommandExecutor {
    pub(crate) filter: Option<CompiledFilter>,
    /// Capabilities that the program keeps. `None` if libcontainer has dropped the others already.
    pub(crate) capabilities: Option<Vec<String>>,
    /// Pipe on which the shim learns of a failure.
    pub(crate) report: StatusReport,
    /// The program is Wharf's init. It starts the container's command, so it also reports whether that
    /// succeeded.
    pub(crate) is_init: bool,
}

impl Executor for CommandExecutor {
    fn validate(&self, spec: &Spec) -> Result<(), ExecutorValidationError> {
        find_process(spec)
            .and_then(find_program)
            .map(drop)
            .map_err(|e| ExecutorValidationError::ArgValidationError(e.to_string()))
    }

    /// Does nothing, because [`Self::exec`] passes exactly the environment of the spec to `execve`.
    fn setup_envs(&self, _: HashMap<String, String>) -> Result<(), ExecutorSetEnvsError> {
        Ok(())
    }

    fn exec(&self, spec: &Spec) -> Result<(), ExecutorError> {
        // libcontainer does not read errors at this point, so the report is the only way to the shim. If the
        // program is executed, the report ends without a failure, which the shim reads as success.
        self.exec_program(spec).inspect_err(|error| self.report.write_failure(&error.to_string()))
    }
}

impl CommandExecutor {
    fn exec_program(&self, spec: &Spec) -> Result<(), ExecutorError> {
        let process = find_process(spec).map_err(|e| ExecutorError::Other(e.to_string()))?;
        let program = find_program(process).map_err(|e| ExecutorError::Other(e.to_string()))?;
        let path = to_c_string(program.as_os_str().as_bytes())?;
        let args = to_c_strings(process.args())?;
        let env = to_c_strings(process.env())?;
        reset_signals();
        set_window_size(process);
        take_over_terminal(process)
            .map_err(|e| ExecutorError::Other(format!("cannot drop CAP_CHOWN: {e}")))?;
        if let Some(filter) = &self.filter {
            filter
                .load()
                .map_err(|e| ExecutorError::Other(format!("cannot load the seccomp filter: {e}")))?;
        }
        // Capabilities are dropped after the filter is loaded, because loading may need CAP_SYS_ADMIN.
        if let Some(names) = &self.capabilities {
            capabilities::keep_only(names, process.user().uid())
                .map_err(|e| ExecutorError::Other(format!("cannot drop capabilities: {e}")))?;
        }
        if self.is_init {
            self.report
                .pass_to_init()
                .map_err(|e| ExecutorError::Other(format!("cannot pass the report to the init: {e}")))?;
        }
        let Err(error) = execve(&path, &args, &env);
        Err(ExecutorError::Other(format_failure(process, describe_exec_error(error))))
    }
}

/// Returns the reason why an existing, executable program cannot be executed.
fn describe_exec_error(error: Errno) -> &'static str {
    match error {
        Errno::ENOENT => {
            "its interpreter (the first line of a script, the loader of a program) is not in the image"
        }
        Errno::ENOEXEC => {
            "exec format error: the program is for another CPU architecture, or a script without an interpreter in its first line"
        }
        other => other.desc(),
    }
}

/// Gives a new terminal to the process's user, as runc does, who could otherwise not open `/dev/stdout`.
fn take_over_terminal(process: &Process) -> Result<(), CapsError> {
    let uid = process.user().uid();
    if process.terminal() != Some(true) || uid == 0 {
        return Ok(());
    }
    // If this fails, the open streams still work.
    let _ = std::os::unix::fs::fchown(std::io::stdin(), Some(uid), None);
    // Despite `no_new_privs`, a program with file capabilities could keep a permitted capability.
    caps::drop(None, CapSet::Effective, Capability::CAP_CHOWN)?;
    caps::drop(None, CapSet::Permitted, Capability::CAP_CHOWN)
}

/// Sets the size of a new terminal, which libcontainer does not do.
fn set_window_size(process: &Process) {
    if process.terminal() != Some(true) {
        return;
    }
    let Some(size) = process.console_size() else { return };
    let clamp = |number: u64| u16::try_from(number).unwrap_or(u16::MAX);
    let ws_row = clamp(size.height());
    let ws_col = clamp(size.width());
    let size = libc::winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the size is only read. If the call fails, the terminal keeps its size.
    unsafe { libc::ioctl(0, libc::TIOCSWINSZ, &raw const size) };
}

fn find_process(spec: &Spec) -> Result<&Process> {
    spec.process().as_ref().context("the spec has no process")
}

fn to_c_string(bytes: &[u8]) -> Result<CString, ExecutorError> {
    CString::new(bytes).map_err(|_| ExecutorError::InvalidArg)
}

fn to_c_strings(list: &Option<Vec<String>>) -> Result<Vec<CString>, ExecutorError> {
    list.iter().flatten().map(|text| to_c_string(text.as_bytes())).collect()
}

fn format_failure(process: &Process, reason: &str) -> String {
    let name = process.args().iter().flatten().next().map_or("", String::as_str);
    format!("exec: {name:?}: {reason}")
}

/// Finds the program of the command, as the container's user sees it. A name with `/` is a path. Any other
/// name is searched in the last `PATH` of the process's environment.
fn find_program(process: &Process) -> Result<PathBuf> {
    let name = process.args().iter().flatten().next().map_or("", String::as_str);
    if name.contains('/') {
        let reason = match check_program(Path::new(name)) {
            ProgramState::Executable => return Ok(PathBuf::from(name)),
            ProgramState::NotExecutable => "permission denied",
            ProgramState::Missing => "no such file or directory",
        };
        bail!(format_failure(process, reason));
    }
    let path = process.env().iter().flatten().rev().find_map(|e| e.strip_prefix("PATH=")).unwrap_or("");
    let mut has_found_non_executable = false;
    if !name.is_empty() {
        for directory in path.split(':') {
            let candidate = Path::new(if directory.is_empty() { "." } else { directory }).join(name);
            match check_program(&candidate) {
                ProgramState::Executable => return Ok(candidate),
                ProgramState::NotExecutable => has_found_non_executable = true,
                ProgramState::Missing => {}
            }
        }
    }
    let reason =
        if has_found_non_executable { "permission denied" } else { "executable file not found in $PATH" };
    bail!(format_failure(process, reason))
}

enum ProgramState {
    Executable,
    NotExecutable,
    Missing,
}

fn check_program(path: &Path) -> ProgramState {
    match path.metadata() {
        Ok(metadata) if metadata.is_file() && access(path, AccessFlags::X_OK).is_ok() => {
            ProgramState::Executable
        }
        Ok(_) => ProgramState::NotExecutable,
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => ProgramState::NotExecutable,
        Err(_) => ProgramState::Missing,
    }
}

//! First process of a container with `init: true`. It starts the command, forwards signals to it, reaps
//! orphans, and exits with the command's exit code. Usage: `init -- COMMAND [ARGUMENT...]`.
//!
//! Descriptor 3 may be a pipe from the program that starts the container. Init writes the reason to it if the
//! command cannot be started, and otherwise closes it once the command runs.

use std::fs::File;
use std::io::{Error, ErrorKind, Write};
use std::os::fd::FromRawFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, exit};

// Values of libc's constants on x86-64 and 64-bit Arm, because this program has no dependencies.
const SIG_BLOCK: i32 = 0;
const SIG_SETMASK: i32 = 2;
const SIGCHLD: i32 = 17;
const WNOHANG: i32 = 1;
const ECHILD: i32 = 10;
const F_SETFD: i32 = 2;
const FD_CLOEXEC: i32 = 1;
/// Descriptor for the report about the start of the command.
const REPORT_FD: i32 = 3;

/// Large enough for libc's `sigset_t`.
#[repr(C, align(8))]
struct SignalSet([u64; 16]);

unsafe extern "C" {
    fn sigfillset(set: *mut SignalSet) -> i32;
    fn sigprocmask(how: i32, set: *const SignalSet, old: *mut SignalSet) -> i32;
    fn sigwait(set: *const SignalSet, signal: *mut i32) -> i32;
    fn kill(pid: i32, signal: i32) -> i32;
    fn waitpid(pid: i32, status: *mut i32, options: i32) -> i32;
    fn fcntl(fd: i32, command: i32, ...) -> i32;
    fn getpid() -> i32;
    fn setpgid(pid: i32, group: i32) -> i32;
    fn tcsetpgrp(fd: i32, group: i32) -> i32;
}

fn main() {
    // Must come first: if the caller passed no pipe, the next file that this process opens gets the pipe's
    // descriptor number.
    let report = take_report_pipe();
    let mut args = std::env::args_os().skip(1).skip_while(|a| a == "--");
    let Some(program) = args.next() else {
        eprintln!("init: no command");
        exit(127);
    };
    let mut all_signals = SignalSet([0; 16]);
    let mut previously_blocked = SignalSet([0; 16]);
    // SAFETY: both sets are large enough for libc's and valid for writes.
    unsafe {
        sigfillset(&raw mut all_signals);
        sigprocmask(SIG_BLOCK, &raw const all_signals, &raw mut previously_blocked);
    }
    let mut command = Command::new(&program);
    command.args(args);
    // SAFETY: runs between fork and exec, and only makes system calls with plain numbers and a set copied
    // into the closure.
    unsafe {
        command.pre_exec(move || {
            // Makes the command the only process in the terminal's foreground group. Otherwise a key such as
            // Ctrl-C would signal this process too, which forwards the signal a second time. Fails without a
            // terminal. Signals stay blocked until then, because a background process that calls tcsetpgrp
            // would be stopped.
            setpgid(0, 0);
            tcsetpgrp(0, getpid());
            sigprocmask(SIG_SETMASK, &raw const previously_blocked, std::ptr::null_mut());
            Ok(())
        });
    }
    let child = match command.spawn() {
        Ok(child) => i32::try_from(child.id()).unwrap_or(-1),
        Err(error) => {
            let message = format!("exec: {program:?}: {}", describe_exec_error(Path::new(&program), &error));
            match report {
                Some(mut report) => drop(writeln!(report, "failed {message}")),
                None => eprintln!("{message}"),
            }
            // The exit codes of shells.
            exit(if error.kind() == ErrorKind::NotFound { 127 } else { 126 });
        }
    };
    drop(report);
    loop {
        let mut signal = 0;
        // SAFETY: the set and the number are valid for the call.
        if unsafe { sigwait(&raw const all_signals, &raw mut signal) } != 0 {
            continue;
        }
        if signal == SIGCHLD {
            reap_children(child);
        } else {
            // SAFETY: takes plain numbers. Fails if the child has just exited.
            unsafe { kill(child, signal) };
        }
    }
}

/// Returns the pipe for the report, if there is one. The command does not inherit it.
fn take_report_pipe() -> Option<File> {
    // SAFETY: takes plain numbers.
    let is_open = unsafe { fcntl(REPORT_FD, F_SETFD, FD_CLOEXEC) } == 0;
    // SAFETY: the descriptor is open, and nothing else here owns it.
    is_open.then(|| unsafe { File::from_raw_fd(REPORT_FD) })
}

/// Returns the reason why a program cannot be executed, with the same text as without an init.
fn describe_exec_error(program: &Path, error: &Error) -> String {
    let is_path = program.components().count() > 1 || program.is_absolute();
    match error.kind() {
        ErrorKind::NotFound if !is_path => "executable file not found in $PATH".to_owned(),
        ErrorKind::NotFound if !program.exists() => "no such file or directory".to_owned(),
        ErrorKind::NotFound => {
            "its interpreter (the first line of a script, the loader of a program) is not in the image"
                .to_owned()
        }
        ErrorKind::PermissionDenied => "permission denied".to_owned(),
        _ => error.to_string(),
    }
}

/// Reaps all exited children, and exits if the command has exited.
fn reap_children(command: i32) {
    loop {
        let mut status = 0;
        // SAFETY: the status is valid for writes.
        let pid = unsafe { waitpid(-1, &raw mut status, WNOHANG) };
        if pid == command {
            // The low seven bits of a wait status contain the signal, and the next byte the exit code.
            let signal = status & 0x7f;
            exit(if signal == 0 { status >> 8 & 0xff } else { 128 + signal });
        }
        let error = std::io::Error::last_os_error().raw_os_error();
        if pid == 0 || (pid < 0 && error == Some(ECHILD)) {
            return;
        }
    }
}

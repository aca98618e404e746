//! Functions for forking, and for waiting for child processes. The shim has a single thread, which
//! makes a fork without exec safe.

use std::fs::File;
use std::io::{Read, stderr, stdin, stdout};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill, sigprocmask};
use nix::sys::stat::{Mode, fchmod, fstat};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork};

use crate::sessions::read_stat;

/// Longest error text read from a child, in bytes.
const MAX_TEXT: u64 = 8 * 1024;

/// Lets any user of a container open its standard streams by name, as servers do that log to `/dev/stdout`.
/// A pipe has no other path than in `/proc`, where only the process's own user and root can follow it.
pub(crate) fn allow_reopening_stdio() -> nix::Result<()> {
    for stream in [stdin().as_fd(), stdout().as_fd(), stderr().as_fd()] {
        if fstat(stream)?.st_mode & libc::S_IFMT == libc::S_IFIFO {
            fchmod(stream, Mode::from_bits_truncate(0o666))?;
        }
    }
    Ok(())
}

/// Forks and runs `child` in the child process, which exits with the returned code.
pub(crate) fn fork_child(child: impl FnOnce() -> i32) -> nix::Result<Pid> {
    // SAFETY: the shim has a single thread, so no lock is held, and the child may allocate.
    match unsafe { fork()? } {
        ForkResult::Parent { child } => Ok(child),
        ForkResult::Child => {
            let code = child();
            // SAFETY: `_exit` only ends the process. The parent's exit handlers must not run here.
            unsafe { libc::_exit(code) }
        }
    }
}

/// Returns a descriptor that refers to a process.
pub(crate) fn open_pidfd(pid: i32) -> std::io::Result<OwnedFd> {
    let pid = rustix::process::Pid::from_raw(pid).ok_or(rustix::io::Errno::SRCH)?;
    Ok(rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty())?)
}

/// Waits for a child, even if signals interrupt the wait.
pub(crate) fn wait_for(pid: Pid) -> nix::Result<WaitStatus> {
    loop {
        match waitpid(pid, None) {
            Err(nix::Error::EINTR) => {}
            other => return other,
        }
    }
}

/// Kills and reaps all children of this process, including orphans that it inherits meanwhile.
pub(crate) fn kill_children() {
    loop {
        for child in list_children() {
            let _ = kill(child, Signal::SIGKILL);
        }
        match waitpid(None, None) {
            // nix returns EINVAL for a child that was killed by a real-time signal.
            Ok(_) | Err(nix::Error::EINTR | nix::Error::EINVAL) => {}
            // No child is left.
            Err(_) => return,
        }
    }
}

fn list_children() -> Vec<Pid> {
    let own_pid = Pid::this().as_raw();
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    pids.filter(|pid| read_stat(*pid).is_some_and(|stat| stat.ppid == own_pid)).map(Pid::from_raw).collect()
}

/// Unblocks all signals and sets their default actions, as a new program expects.
pub(crate) fn reset_signals() {
    /// Structure of the kernel on x86-64 and 64-bit ARM. All zeroes mean the default action.
    #[repr(C)]
    struct KernelAction([u64; 4]);
    let default = KernelAction([0; 4]);
    for signal in 1..=64 {
        // This process may have inherited "ignore" for any signal, even for the two that libc uses itself.
        // libc's `sigaction` refuses to change those two, so the system call is made directly.
        // SAFETY: the action is only read and has the kernel's size; the default action runs no code of this
        // program. The call fails for SIGKILL and SIGSTOP, whose action cannot change.
        unsafe {
            libc::syscall(
                libc::SYS_rt_sigaction,
                signal,
                std::ptr::from_ref(&default),
                std::ptr::null::<u8>(),
                // Size of the kernel's signal set in bytes.
                8,
            )
        };
    }
    let _ = sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None);
}

/// Makes `fd` one of the standard descriptors 0 to 2. It stays open across exec.
pub(crate) fn install_stdio(fd: &OwnedFd, target: i32) -> nix::Result<()> {
    // SAFETY: both are descriptors of this process, and nothing else owns 0 to 2.
    let result = unsafe { libc::dup2(fd.as_raw_fd(), target) };
    nix::Error::result(result).map(drop)
}

/// Replaces the standard descriptors by `/dev/null`, for a child that must not keep them open.
pub(crate) fn close_stdio() {
    if let Ok(null) = File::options().read(true).write(true).open("/dev/null") {
        let null = OwnedFd::from(null);
        for target in 0..3 {
            let _ = install_stdio(&null, target);
        }
    }
}

/// Reads the text that a child writes before it closes the pipe, up to a limit. Removes surrounding
/// whitespace.
pub(crate) fn read_text(from: OwnedFd) -> String {
    let mut bytes = Vec::new();
    // Text read before an error is still useful.
    let _ = File::from(from).take(MAX_TEXT).read_to_end(&mut bytes);
    String::from_utf8_lossy(&bytes).trim().to_owned()
}

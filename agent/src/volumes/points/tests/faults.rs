//! Makes the system calls of a thread fail, through a seccomp filter that asks the test about each call which
//! changes files.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::mpsc;

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, c_long, sock_filter};

const CALLS: &[c_long] = &[
    libc::SYS_openat,
    libc::SYS_write,
    libc::SYS_pwrite64,
    libc::SYS_ftruncate,
    libc::SYS_fallocate,
    libc::SYS_renameat,
    libc::SYS_renameat2,
    libc::SYS_unlinkat,
    libc::SYS_mkdirat,
    libc::SYS_mknodat,
    libc::SYS_linkat,
    libc::SYS_symlinkat,
    libc::SYS_fchown,
    libc::SYS_fchownat,
    libc::SYS_fchmod,
    libc::SYS_fchmodat,
    libc::SYS_utimensat,
    libc::SYS_lsetxattr,
    libc::SYS_lremovexattr,
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_syncfs,
];
#[cfg(target_arch = "x86_64")]
const OLD_CALLS: &[c_long] = &[
    libc::SYS_rename,
    libc::SYS_unlink,
    libc::SYS_mkdir,
    libc::SYS_symlink,
    libc::SYS_lchown,
    libc::SYS_chmod,
];
#[cfg(not(target_arch = "x86_64"))]
const OLD_CALLS: &[c_long] = &[];

/// Requests of `ioctl`, which the crate `libc` lacks.
const RECEIVE: u32 = 0xc050_2100;
const SEND: u32 = 0xc018_2101;

/// Failure of the call with this number, counted from 0.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// The later calls succeed.
    Error(usize),
    /// The later calls fail, too, so the disk has what a killed agent leaves.
    Kill(usize),
}

/// Runs `work` with a fault. Returns its result, and whether it has got as far as the fault.
pub(super) fn inject(fault: Fault, work: impl FnOnce() -> io::Result<()> + Send) -> (io::Result<()>, bool) {
    std::thread::scope(|scope| {
        let (sender, receiver) = mpsc::channel();
        let worker = scope.spawn(move || {
            sender.send(install_filter()).unwrap();
            work()
        });
        let listener: OwnedFd = receiver.recv().unwrap();
        let (mut count, mut has_failed) = (0, false);
        while !worker.is_finished() {
            let Some(call) = receive(&listener) else { continue };
            // Opening a present file changes nothing, and neither does the message of a panic.
            let changes_files = match c_long::from(call.data.nr) {
                libc::SYS_openat => call.data.args[2] & (libc::O_CREAT | libc::O_TRUNC) as u64 != 0,
                libc::SYS_write => call.data.args[0] > 2,
                _ => true,
            };
            let fails = changes_files
                && match fault {
                    Fault::Error(number) => count == number,
                    Fault::Kill(number) => count >= number,
                };
            count += usize::from(changes_files);
            has_failed |= fails;
            let (error, flags) =
                if fails { (-libc::EIO, 0) } else { (0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE) };
            let answer = libc::seccomp_notif_resp { id: call.id, val: 0, error, flags: flags as u32 };
            // SAFETY: The answer has the layout that this request reads.
            unsafe { libc::ioctl(listener.as_raw_fd(), SEND as _, &raw const answer) };
        }
        (worker.join().unwrap(), has_failed)
    })
}

/// Installs the filter for the present thread, and returns the descriptor with its questions.
fn install_filter() -> OwnedFd {
    let create = |code: u32, k: u32, jf: u8| sock_filter { code: code as u16, jt: 0, jf, k };
    // The number of the call is at the offset 0.
    let mut program = vec![create(BPF_LD | BPF_W | BPF_ABS, 0, 0)];
    for call in CALLS.iter().chain(OLD_CALLS) {
        program.push(create(BPF_JMP | BPF_JEQ | BPF_K, *call as u32, 1));
        program.push(create(BPF_RET | BPF_K, libc::SECCOMP_RET_USER_NOTIF, 0));
    }
    program.push(create(BPF_RET | BPF_K, libc::SECCOMP_RET_ALLOW, 0));
    let filter = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    let (mode, flags) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER);
    // SAFETY: The filter points to a program of its length.
    let listener = unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const filter) };
    assert!(listener >= 0, "seccomp: {}", io::Error::last_os_error());
    // SAFETY: The descriptor is new.
    unsafe { OwnedFd::from_raw_fd(listener as i32) }
}

/// Returns the next call, unless there is none for a millisecond.
fn receive(listener: &OwnedFd) -> Option<libc::seccomp_notif> {
    let mut waiting = libc::pollfd { fd: listener.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: The pointers are valid, and the call is plain data with the layout that the request writes.
    unsafe {
        let mut call: libc::seccomp_notif = std::mem::zeroed();
        (libc::poll(&raw mut waiting, 1, 1) == 1
            && waiting.revents & libc::POLLIN != 0
            && libc::ioctl(waiting.fd, RECEIVE as _, &raw mut call) == 0)
            .then_some(call)
    }
}

//! Enables the loopback interface of a container with a new network namespace. Unlike runc, libcontainer
//! leaves it down.

use std::fs::File;
use std::os::fd::AsRawFd;

use anyhow::{Context, bail};
use nix::errno::Errno;
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use nix::sys::wait::WaitStatus;

use super::process::{fork_child, wait_for};

/// Enables the interface of a created container. A child process of the shim enters its network namespace for
/// this.
pub(super) fn enable(pid: i32) -> anyhow::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/net")).context("cannot open the network namespace")?;
    // The child reports an error number as its exit code.
    let child = fork_child(|| match enter_and_enable(&namespace) {
        Ok(()) => 0,
        Err(errno) => errno as i32,
    })?;
    match wait_for(child)? {
        WaitStatus::Exited(_, 0) => Ok(()),
        WaitStatus::Exited(_, error) => Err(Errno::from_raw(error).into()),
        ended => bail!("its process has failed: {ended:?}"),
    }
}

fn enter_and_enable(namespace: &File) -> nix::Result<()> {
    setns(namespace, CloneFlags::CLONE_NEWNET)?;
    let socket = socket(AddressFamily::Inet, SockType::Datagram, SockFlag::empty(), None)?;
    // SAFETY: all fields of the request may be zero.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_name[..2].copy_from_slice(&b"lo".map(|byte| byte as libc::c_char));
    request.ifr_ifru.ifru_flags = libc::IFF_UP as libc::c_short;
    // SAFETY: the call only reads the request, which outlives it.
    Errno::result(unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS, &raw const request) })
        .map(drop)
}

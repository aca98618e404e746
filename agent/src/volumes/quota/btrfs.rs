//! Limits the size of a directory on btrfs: the directory is a subvolume, and its quota group has the limit.
//! The structures are from `linux/btrfs.h`.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;

use super::{QuotaError, check_result};

/// Number of the inode at the root of each subvolume.
const SUBVOLUME_INODE: u64 = 256;
/// Flag of a limit for all data to which a group refers, also if other subvolumes share it.
const MAX_REFERENCED: u64 = 1;

/// The kernel's struct `btrfs_ioctl_vol_args`.
#[repr(C)]
struct NewSubvolume {
    source: i64,
    name: [u8; 4088],
}

/// The kernel's struct `btrfs_ioctl_qgroup_limit_args`.
#[repr(C)]
#[derive(Default)]
struct GroupLimit {
    /// 0 means the group of the descriptor's subvolume.
    group: u64,
    /// Limits that are changed.
    flags: u64,
    max_referenced: u64,
    other_limits: [u64; 3],
}

const SUBVOL_CREATE: libc::Ioctl = libc::_IOW::<NewSubvolume>(0x94, 14);
const QGROUP_LIMIT: libc::Ioctl = libc::_IOR::<GroupLimit>(0x94, 43);

/// Fails unless the file system of `directory` has quotas.
pub(super) fn check_enabled(directory: &File) -> Result<(), QuotaError> {
    // A request without flags changes no limit, but still fails with `ENOTCONN` if quotas are disabled.
    match change_limit(directory, &GroupLimit::default()) {
        Err(error) if error.raw_os_error() == Some(libc::ENOTCONN) => Err(QuotaError::Unsupported(
            "the btrfs of the agent's volumes has no quotas; enable them on the node: btrfs quota enable MOUNT_POINT",
        )),
        changed => Ok(changed?),
    }
}

pub(super) fn create_subvolume(parent: &File, name: &OsStr) -> io::Result<()> {
    let mut request = NewSubvolume { source: 0, name: [0; 4088] };
    for (target, byte) in request.name.iter_mut().zip(name.as_bytes()) {
        *target = *byte;
    }
    // SAFETY: the request has the layout that this command reads. The kernel terminates the name itself.
    check_result(unsafe { libc::ioctl(parent.as_raw_fd(), SUBVOL_CREATE, &raw const request) })
}

/// Sets the limit of a subvolume. Returns false for another directory, whose group also contains other data.
pub(super) fn set_limit(directory: &File, bytes: u64) -> io::Result<bool> {
    if directory.metadata()?.ino() != SUBVOLUME_INODE {
        return Ok(false);
    }
    let limit = GroupLimit { flags: MAX_REFERENCED, max_referenced: bytes, ..GroupLimit::default() };
    change_limit(directory, &limit).map(|()| true)
}

fn change_limit(directory: &File, limit: &GroupLimit) -> io::Result<()> {
    // SAFETY: the limit has the layout of this command. The kernel only reads it, although the command is
    // declared with `_IOR`.
    check_result(unsafe { libc::ioctl(directory.as_raw_fd(), QGROUP_LIMIT, std::ptr::from_ref(limit)) })
}

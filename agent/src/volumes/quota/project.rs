//! Limits the size of a directory on XFS and ext4 with project quotas. The directory has a project id of its
//! own, which new files inherit, and the project has the limit. The structures are from `linux/fs.h`,
//! `linux/quota.h` and `linux/dqblk_xfs.h`.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;

use super::{QuotaError, check_result};

pub(super) const XFS_HINT: &str = "the XFS of the agent's volumes enforces no project quotas; mount it with the option \
    prjquota (this needs Linux 5.14 or newer)";
pub(super) const EXT4_HINT: &str = "the ext4 of the agent's volumes enforces no project quotas; unmount it, run tune2fs \
    -O project,quota DEVICE, and mount it with the option prjquota (this needs Linux 5.14 or newer)";

/// Project ids for volumes. They are high, because administrators and Docker assign ids from small numbers.
const PROJECTS: Range<u32> = 1 << 30..1 << 31;
/// Flag of a directory whose new files get its project.
const INHERITS_PROJECT: u32 = 0x200;
/// Type of quotas for projects, and its flag in the state of a file system that enforces them.
const PROJECT_QUOTA: u32 = 2;
const IS_ENFORCED: u16 = 1 << 5;
/// Commands of `quotactl`.
const GET_STATE: u32 = 0x5805;
const GET_QUOTA: u32 = 0x80_0007;
const SET_QUOTA: u32 = 0x80_0008;
/// Flag of a quota whose limits for blocks are set, and the size of these blocks in bytes.
const BLOCK_LIMITS: u32 = 1;
const BLOCK_SIZE: u64 = 1024;

/// `fsxattr`: attributes of a file.
#[repr(C)]
#[derive(Default)]
struct Attributes {
    flags: u32,
    extents: [u32; 2],
    project: u32,
    rest: [u32; 3],
}

/// `if_dqblk`: limits and usage of a project.
#[repr(C)]
#[derive(Default)]
struct Quota {
    max_blocks: u64,
    soft_blocks: u64,
    used_bytes: u64,
    inode_limits: [u64; 2],
    used_inodes: u64,
    times: [u64; 2],
    valid: u32,
}

/// `fs_quota_stat`: state of the quotas of a file system.
#[repr(C)]
#[derive(Default)]
struct QuotaState {
    version: i8,
    flags: u16,
    rest: [u64; 9],
}

const GET_ATTRIBUTES: libc::Ioctl = libc::_IOR::<Attributes>(b'X' as u32, 31);
const SET_ATTRIBUTES: libc::Ioctl = libc::_IOW::<Attributes>(b'X' as u32, 32);

/// Fails with `hint` unless the file system of `directory` enforces project quotas. It is not enough that the
/// file system accounts for their usage.
pub(super) fn check_enforced(directory: &File, hint: &'static str) -> Result<(), QuotaError> {
    let mut state = QuotaState::default();
    // SAFETY: the state has the layout that this command writes.
    match unsafe { control_quota(directory, GET_STATE, 0, &mut state) } {
        Ok(()) if state.flags & IS_ENFORCED != 0 => Ok(()),
        Ok(()) => Err(QuotaError::Unsupported(hint)),
        Err(error) => match error.raw_os_error() {
            // The kernel lacks `quotactl_fd`, or the file system has no project quotas.
            Some(libc::ENOSYS | libc::ESRCH | libc::EINVAL) => Err(QuotaError::Unsupported(hint)),
            _ => Err(error.into()),
        },
    }
}

/// Gives an empty directory a project that has no files and no limit.
pub(super) fn assign(directory: &File) -> io::Result<()> {
    let project = loop {
        let project = fastrand::u32(PROJECTS);
        let mut quota = Quota::default();
        // SAFETY: the quota has the layout that this command writes.
        match unsafe { control_quota(directory, GET_QUOTA, project, &mut quota) } {
            // This id is in use: try another id.
            Ok(()) if quota.used_inodes > 0 || quota.max_blocks > 0 => {}
            Ok(()) => break project,
            // XFS has no record of an unused project.
            Err(error) if error.kind() == io::ErrorKind::NotFound => break project,
            Err(error) => return Err(error),
        }
    };
    let current = read_attributes(directory)?;
    let attributes = Attributes { flags: current.flags | INHERITS_PROJECT, project, ..current };
    // SAFETY: the attributes have the layout that this command reads.
    check_result(unsafe { libc::ioctl(directory.as_raw_fd(), SET_ATTRIBUTES, &raw const attributes) })
}

/// Sets the limit of a directory's project. Returns false unless [`assign`] has chosen the project, because
/// another project may also contain other data.
pub(super) fn set_limit(parent: &File, directory: &File, bytes: u64) -> io::Result<bool> {
    let Attributes { flags, project, .. } = read_attributes(directory)?;
    // A project that the parent has, too, was only inherited from there.
    let is_assigned_here = PROJECTS.contains(&project) && project != read_attributes(parent)?.project;
    if !is_assigned_here || flags & INHERITS_PROJECT == 0 {
        return Ok(false);
    }
    let mut quota = Quota { max_blocks: bytes.div_ceil(BLOCK_SIZE), valid: BLOCK_LIMITS, ..Quota::default() };
    // SAFETY: the quota has the layout that this command reads.
    unsafe { control_quota(directory, SET_QUOTA, project, &mut quota) }.map(|()| true)
}

fn read_attributes(directory: &File) -> io::Result<Attributes> {
    let mut attributes = Attributes::default();
    // SAFETY: the attributes have the layout that this command writes.
    check_result(unsafe { libc::ioctl(directory.as_raw_fd(), GET_ATTRIBUTES, &raw mut attributes) })?;
    Ok(attributes)
}

/// Calls `quotactl_fd` for a project in the file system of `directory`.
///
/// # Safety
/// `data` must have the layout that `command` reads or writes.
unsafe fn control_quota<T>(directory: &File, command: u32, project: u32, data: &mut T) -> io::Result<()> {
    let command = command << 8 | PROJECT_QUOTA;
    let data = std::ptr::from_mut(data);
    // SAFETY: the caller guarantees the layout, and the other arguments are plain numbers.
    check_result(unsafe {
        libc::syscall(libc::SYS_quotactl_fd, directory.as_raw_fd(), command, project, data)
    })
}

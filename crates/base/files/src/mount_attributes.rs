//! The system call `mount_setattr` (Linux 5.12), which changes attributes of mounts.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use nix::libc;

/// Changes attributes of a mount. With `AT_RECURSIVE` in `flags`, also of all mounts below it.
pub fn set_mount_attributes(
    mount: BorrowedFd<'_>,
    flags: libc::c_int,
    attributes: &libc::mount_attr,
) -> io::Result<()> {
    // SAFETY: the path is a constant string with a NUL byte, and the struct has the given length. Both are
    // only read.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | flags,
            std::ptr::from_ref(attributes),
            size_of_val(attributes),
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Makes the mount at `directory` and all mounts below it read-only.
///
/// # Errors
/// If the kernel does not support this (`ENOSYS`), or `directory` is not a mount point.
pub fn make_mounts_read_only(directory: BorrowedFd<'_>) -> io::Result<()> {
    let attributes =
        libc::mount_attr { attr_set: libc::MOUNT_ATTR_RDONLY, attr_clr: 0, propagation: 0, userns_fd: 0 };
    set_mount_attributes(directory, libc::AT_RECURSIVE, &attributes)
}

//! Decides whether the version of a file is certain to show its next write, so that the file need not be read
//! again until then.

use std::fs::{File, Metadata};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::Version;

/// Minimum age of a file's ctime before the ctime is trusted to reveal further changes. The kernel sets it
/// when a write begins, so a more recent write may still be in progress. The value is the kernel's timeout
/// for disk requests.
const QUIET_TIME: Duration = Duration::from_secs(30);
/// Magic numbers of the file systems that also set the times for writes to mapped memory: ext4, XFS and
/// btrfs.
const FILE_SYSTEMS_WITH_EXACT_TIMES: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];
/// Longest time for which the kernel gives all changes the same ctime.
pub(crate) const TICK: Duration = Duration::from_millis(20);
/// Command of `fcntl`, which the crate `libc` lacks.
const F_SETSIG: libc::c_int = 10;

/// Returns whether no process has a file open for writing, or mapped. Returns false if that is unknown: an
/// agent without root can ask only for its own files.
pub(crate) fn is_idle(file: &File) -> bool {
    let fd = file.as_raw_fd();
    // The kernel grants a read lease only for such a file. A program that opens the file before the lease
    // ends causes a signal, so one is chosen that is ignored.
    // SAFETY: The descriptor is open, and the calls take no pointers.
    unsafe {
        libc::fcntl(fd, F_SETSIG, libc::SIGURG) == 0
            && libc::fcntl(fd, libc::F_SETLEASE, libc::F_RDLCK) == 0
            && libc::fcntl(fd, libc::F_SETLEASE, libc::F_UNLCK) == 0
    }
}

fn is_within(nanoseconds: i64, span: Duration) -> bool {
    let time = UNIX_EPOCH + Duration::from_nanos(nanoseconds.max(0).unsigned_abs());
    !SystemTime::now().duration_since(time).is_ok_and(|age| age >= span)
}

pub(crate) fn has_changed_within(metadata: &Metadata, span: Duration) -> bool {
    is_within(Version::of(metadata).changed, span)
}

/// Returns whether a file was written lately. A write sets both times, unlike a new link or owner.
pub(crate) fn is_recent(metadata: &Metadata) -> bool {
    has_changed_within(metadata, QUIET_TIME) && is_within(Version::of(metadata).modified, QUIET_TIME)
}

/// Returns whether no write to a file is in progress, and the next one changes its version.
pub(crate) fn is_settled(file: &File, metadata: &Metadata) -> bool {
    // ext4 with small inodes stores only whole seconds.
    let tick = if metadata.ctime_nsec() == 0 { Duration::from_secs(2) } else { TICK };
    !has_changed_within(metadata, tick)
        && (is_idle(file) || (!is_recent(metadata) && has_exact_times(file) && make_writes_visible(file)))
}

/// Returns the version of a file, if any later write is certain to change it.
pub(crate) fn find_reliable_version(file: &File, metadata: &Metadata) -> Option<Version> {
    (has_exact_times(file) && is_settled(file, metadata)).then(|| Version::of(metadata))
}

/// Returns whether the file system of a file sets its times for all kinds of writes.
pub(crate) fn has_exact_times(file: &File) -> bool {
    // The width of the type differs between architectures; magic numbers have 32 bits.
    rustix::fs::fstatfs(file)
        .is_ok_and(|found| FILE_SYSTEMS_WITH_EXACT_TIMES.contains(&(found.f_type as u32)))
}

/// Writes the dirty pages of a file to disk, because a write to mapped memory sets the times only if its page
/// is clean. Unlike `fsync`, this does not wait for the disk's cache, which would take long with many files.
fn make_writes_visible(file: &File) -> bool {
    let flags =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: The descriptor is open, and the call takes no pointers. The length 0 means the whole file.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) == 0 }
}

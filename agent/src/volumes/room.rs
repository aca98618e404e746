//! Space on the disk of the volumes. Data that is kept only in case somebody wants it back gives way to
//! everything else. All functions block.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use parking_lot::Mutex;
use rustix::fs::statvfs;
use wharf_image::rootfs::file_copy::{FileHandle, measure_tree};

use super::points;
use super::removed::delete_removed_data;
use super::trash::Trash;

/// A copy leaves a tenth of the disk free for the containers, but at most this number of bytes.
const MAX_RESERVE: u64 = 1 << 30;
/// A fiftieth of the inodes is kept free, but at most this number.
const MAX_INODE_RESERVE: u64 = 20_000;

/// Keeps two callers from each giving up data for the same lack of space.
static MAKING_ROOM: Mutex<()> = Mutex::new(());

/// Data that can give way.
pub(crate) struct Expendable {
    /// Returns the bytes that it would free.
    pub(crate) measure: Box<dyn Fn() -> u64>,
    /// Gives it up, with `move_to_removed`, and records that for users.
    pub(crate) give_up: Box<dyn FnOnce() -> io::Result<()>>,
}

/// Returns the data that can give way, in the order in which it does.
fn list_expendable(volumes: &Path) -> io::Result<Vec<Expendable>> {
    let deleted = Trash::of(volumes).list_directories()?.into_iter().map(|directory| {
        let (trash, evicted) = (Trash::of(volumes), directory.clone());
        Expendable {
            measure: Box::new(move || measure_directory(&directory)),
            give_up: Box::new(move || trash.evict(&evicted)),
        }
    });
    Ok(deleted.chain(points::expiry::list_expendable(volumes, SystemTime::now())?).collect())
}

/// Returns the size of a directory's files. Data that has gone meanwhile frees nothing.
pub(crate) fn measure_directory(directory: &Path) -> u64 {
    let files = FileHandle::open_local(directory, /* follow */ false).ok();
    files.and_then(|files| measure_tree(files).ok()).unwrap_or_default().bytes
}

/// Makes sure that the disk of `volumes` can take `bytes` more, and still has its reserve. For that it gives
/// up as little as possible, and nothing if that would not suffice.
///
/// With 0 bytes, it restores as much of the reserve as it can, and a full disk is no error.
pub(crate) fn make_room(volumes: &Path, bytes: u64) -> io::Result<()> {
    let disk = find_existing(volumes);
    if !is_short(disk, bytes)? {
        return Ok(());
    }
    let _making_room = MAKING_ROOM.lock();
    let expendable = list_expendable(volumes)?;
    if bytes == 0 && expendable.is_empty() {
        return Ok(());
    }
    release_space(volumes, disk)?;
    if bytes == 0 || can_suffice(disk, bytes, &expendable)? {
        for data in expendable {
            if !is_short(disk, bytes)? {
                break;
            }
            (data.give_up)()?;
            release_space(volumes, disk)?;
        }
    }
    check_free_space(disk, bytes)
}

/// Works as [`make_room`] for a copy in `directory`, which need not exist yet. Nothing gives way for a copy
/// on another disk.
pub(crate) fn make_room_in(volumes: &Path, directory: &Path, bytes: u64) -> io::Result<()> {
    let directory = find_existing(directory);
    if bytes > 0 && directory.metadata()?.dev() == find_existing(volumes).metadata()?.dev() {
        make_room(volumes, bytes)
    } else {
        check_free_space(directory, bytes)
    }
}

/// Returns the bytes that [`make_room`] could free.
pub(crate) fn measure_expendable(volumes: &Path) -> u64 {
    list_expendable(volumes).unwrap_or_default().iter().map(|data| (data.measure)()).sum()
}

/// Returns the nearest of a directory and its parents that exists.
pub(crate) fn find_existing(directory: &Path) -> &Path {
    directory.ancestors().find(|path| path.exists()).unwrap_or(directory)
}

fn is_short(disk: &Path, bytes: u64) -> io::Result<bool> {
    let found = statvfs(disk)?;
    let lacks_inodes = found.f_favail < (found.f_files / 50).min(MAX_INODE_RESERVE);
    Ok(lacks_inodes || count_missing_bytes(disk, bytes)? > 0)
}

fn count_missing_bytes(disk: &Path, bytes: u64) -> io::Result<u64> {
    let (free, reserve) = measure_disk(disk)?;
    Ok(bytes.saturating_add(reserve).saturating_sub(free))
}

fn can_suffice(disk: &Path, bytes: u64, expendable: &[Expendable]) -> io::Result<bool> {
    let mut missing = count_missing_bytes(disk, bytes)?;
    for data in expendable {
        if missing == 0 {
            break;
        }
        missing = missing.saturating_sub((data.measure)());
    }
    Ok(missing == 0)
}

/// Deletes the files that were removed. btrfs and XFS count their space as free only after a commit.
fn release_space(volumes: &Path, disk: &Path) -> io::Result<()> {
    delete_removed_data(volumes);
    Ok(rustix::fs::syncfs(File::open(disk)?)?)
}

/// Returns the free bytes of a disk, and those of them that no copy may take.
pub(crate) fn measure_disk(directory: &Path) -> io::Result<(u64, u64)> {
    let disk = statvfs(directory)?;
    let reserve = (disk.f_blocks.saturating_mul(disk.f_frsize) / 10).min(MAX_RESERVE);
    Ok((disk.f_bavail.saturating_mul(disk.f_frsize), reserve))
}

/// Fails if a copy of this size would fill the disk, which the running containers need.
pub(crate) fn check_free_space(directory: &Path, bytes: u64) -> io::Result<()> {
    let (free, reserve) = measure_disk(directory)?;
    let needed = bytes.saturating_add(reserve);
    if bytes == 0 || needed <= free {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the copy needs {} MiB of disk space with a reserve, and {} MiB are free: free some space",
        needed >> 20,
        free >> 20
    )))
}

/// After restic has failed to download `bytes` to `directory`: fails if the disk has filled. restic's last
/// errors are about the files that it could not create, and name no cause.
pub(crate) fn check_download(directory: &Path, bytes: u64) -> io::Result<()> {
    check_not_filled(directory, bytes.saturating_sub(measure_directory(directory)))
}

/// After a failure: fails if the disk of `directory` has no room for the `bytes` that were still to be
/// written.
pub(crate) fn check_not_filled(directory: &Path, bytes: u64) -> io::Result<()> {
    /// Some file systems refuse writes before their last block is taken.
    const SLACK: u64 = 4 << 20;
    let (free, reserve) = measure_disk(directory)?;
    let disk = statvfs(directory)?;
    let lack = if free < bytes.saturating_add(SLACK) {
        let missing = bytes.saturating_add(reserve.max(SLACK)).saturating_sub(free);
        format!("{} MiB of disk space are missing: free that much", missing.div_ceil(1 << 20))
    } else if disk.f_files > 0 && disk.f_favail == 0 {
        "it has no inodes left: delete some files".to_owned()
    } else {
        return Ok(());
    };
    Err(io::Error::new(io::ErrorKind::StorageFull, format!("the disk has filled, and {lack}, and try again")))
}

//! Looks at a path of the node, for the decision in `presence`. All functions block, and may hang with a file
//! server. Their cost does not depend on the amount of data.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use super::presence::{Identity, Look, Sighting};

/// Number of entries by which a directory is recognized.
const MAX_NAMES: usize = 16;
/// Number of entries among which mount points are sought.
const MAX_MOUNT_POINTS: usize = 256;
/// Largest number of entries in a tree that is examined.
const MAX_ENTRIES: usize = 2000;
/// Directory that a new file system has, so it is no sign of data.
const LOST_AND_FOUND: &str = "lost+found";
/// Directory that machines clear, even if it is on a disk.
const TEMPORARY_DIRECTORY: &str = "/tmp";

/// Returns the state of a path. `last` is its last sighting.
pub(super) fn look_at(path: &Path, last: &Sighting) -> io::Result<Look> {
    // The trailing dot makes the kernel mount a file system that it mounts on demand. An error shows again
    // below.
    let _ = fs::metadata(path.join("."));
    let (nearest, is_found) = find_nearest(path)?;
    let found = fs::metadata(&nearest)?;
    // The files of an overlay have other device numbers than its directories.
    let directory = if found.is_dir() { nearest.as_path() } else { wharf_files::parent(&nearest) };
    let mount_point = find_mount_point(directory)?;
    let scratch = describe_scratch(&nearest, &mount_point);
    // The times of files lag behind the clock by a tick.
    let since = UNIX_EPOCH.elapsed().ok().map(|time| time.as_secs().cast_signed() - 1);
    let file_system = rustix::fs::statvfs(directory).ok().map(|found| found.f_fsid);
    let mut sighting = Sighting { mount_point, file_system, since, scratch, ..Sighting::default() };
    // Sockets, pipes and devices come and go with their programs.
    if !is_found || !(found.is_dir() || found.is_file()) {
        return Ok(Look { sighting, ..Look::default() });
    }
    sighting.identity = Some(identify(&found));
    if found.is_file() {
        sighting.has_files = true;
        sighting.modified = Some(found.mtime());
        return Ok(Look {
            sighting,
            known_modified: Some(found.mtime()),
            known_changed: Some(found.ctime()),
            bare_mount_point: None,
        });
    }
    sighting.has_files = has_files(&nearest);
    // A file server may deny the node a directory that the container's user can read.
    let entries = fs::read_dir(&nearest).into_iter().flatten().map_while(Result::ok).take(MAX_ENTRIES);
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    sighting.names = names.filter(|name| name != LOST_AND_FOUND).take(MAX_NAMES).collect();
    let read = |names: &[String]| {
        Vec::from_iter(names.iter().filter_map(|name| fs::symlink_metadata(nearest.join(name)).ok()))
    };
    sighting.modified = read(&sighting.names).iter().map(Metadata::mtime).max();
    let known = read(&last.names);
    sighting.disks = list_disks(&nearest, found.dev());
    // A removable disk takes its mount point along, and the files of another one may have been copied.
    let mut unmounted = last.disks.difference(&sighting.disks).map(|name| nearest.join(name));
    let bare_mount_point = unmounted.find(|point| !has_files(point));
    Ok(Look {
        sighting,
        known_modified: known.iter().map(Metadata::mtime).max(),
        known_changed: known.iter().map(Metadata::ctime).max(),
        bare_mount_point,
    })
}

/// Returns the entries of a directory that are on another device than `own`.
fn list_disks(directory: &Path, own: u64) -> BTreeSet<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().map_while(Result::ok).take(MAX_MOUNT_POINTS);
    let is_disk = |entry: &fs::DirEntry| {
        entry.file_type().is_ok_and(|kind| kind.is_dir())
            && entry.metadata().is_ok_and(|found| found.dev() != own)
            && statfs(&entry.path()).is_ok_and(|found| found.filesystem_type() != TMPFS_MAGIC)
    };
    entries.filter(is_disk).filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Returns a path without links, also if its end does not exist.
pub(super) fn resolve_links(path: &Path) -> PathBuf {
    let resolve = |start: &Path| {
        let mut resolved = start.canonicalize().ok()?;
        resolved.extend(path.strip_prefix(start).ok()?);
        Some(resolved)
    };
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

/// Returns the path without links and true, or else its nearest parent that exists and false.
fn find_nearest(path: &Path) -> io::Result<(PathBuf, bool)> {
    for candidate in path.ancestors() {
        match candidate.canonicalize() {
            Ok(resolved) => return Ok((resolved, candidate == path)),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

/// Returns the top of the file system that has a directory. The table of mounts would tell too, but it grows
/// with the number of containers.
fn find_mount_point(directory: &Path) -> io::Result<PathBuf> {
    let device = fs::metadata(directory)?.dev();
    let is_inside = |parent: &&Path| fs::metadata(parent).is_ok_and(|found| found.dev() == device);
    Ok(directory.ancestors().take_while(is_inside).last().unwrap_or(directory).to_owned())
}

fn identify(file: &Metadata) -> Identity {
    // Times before 1970 cannot be stored.
    let created = file.created().ok().filter(|time| *time >= UNIX_EPOCH);
    Identity { inode: file.ino(), created }
}

/// Returns [`Sighting::scratch`]: the present boot, and the directory that a clearing removes or replaces.
fn describe_scratch(path: &Path, mount_point: &Path) -> Option<String> {
    let temporary = Path::new(TEMPORARY_DIRECTORY);
    let top = match path.strip_prefix(temporary) {
        // Another disk may be mounted below that directory.
        Ok(rest) if temporary.starts_with(mount_point) => {
            temporary.join(rest.iter().next().unwrap_or_default())
        }
        _ if statfs(path).is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC) => mount_point.to_owned(),
        _ => return None,
    };
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let Identity { inode, created } = identify(&fs::metadata(top).ok()?);
    let created = created.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    Some(format!("{} {inode} {}", boot.trim(), created.unwrap_or_default().as_nanos()))
}

/// Returns whether a directory has more than empty directories. One that cannot be read may have.
pub(super) fn has_files(directory: &Path) -> bool {
    !matches!(search(directory, /* stops_at_file */ true), Ok(false))
}

/// Returns whether a tree is small enough to be examined again and again.
pub(super) fn is_small(directory: &Path) -> bool {
    matches!(search(directory, /* stops_at_file */ false), Ok(false))
}

/// Walks a tree without following links. Returns true if the walk has ended early: after [`MAX_ENTRIES`]
/// entries, or at the first file.
fn search(top: &Path, stops_at_file: bool) -> io::Result<bool> {
    let mut directories = vec![top.to_owned()];
    let mut count = 0;
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            count += 1;
            if count > MAX_ENTRIES || (stops_at_file && (kind.is_file() || kind.is_symlink())) {
                return Ok(true);
            }
            if kind.is_dir() && entry.file_name() != LOST_AND_FOUND {
                directories.push(entry.path());
            }
        }
    }
    Ok(false)
}

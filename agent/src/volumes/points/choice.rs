//! Decides which files a point copies, and which it shares. The functions are pure.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::path::Path;

use super::live::to_path;

/// Size of the quiet files up to which all of them are copied, although a backup could supply them.
const SMALL_BYTES: u64 = 64 << 20;
/// Largest size of the quiet files that are copied because no backup has them.
const MAX_QUIET_BYTES: u64 = 2 << 30;
/// Files that mark the directory of a database.
const DATABASE_MARKS: [&str; 6] =
    ["PG_VERSION", "ibdata1", "aria_log_control", "WiredTiger", "CURRENT", "meta.properties"];
/// Ends of the names of databases in single files.
const DATABASE_ENDINGS: [&str; 8] = [".db", ".sqlite", ".sqlite3", "-wal", "-shm", ".rdb", ".aof", ".mdb"];

/// Reason to copy a file, the strongest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    /// It is being written, so it cannot be shared.
    Changing,
    /// It belongs to a database, or is newer than the backup.
    Exposed,
    Quiet,
}

pub(super) struct Candidate {
    pub(super) bytes: u64,
    /// Time of the last write, in any unit.
    pub(super) modified: i64,
    pub(super) urgency: Urgency,
}

/// Returns for each file whether it is copied. `room` is the free space without the reserve. With
/// `is_frugal`, many quiet files are not worth their copies.
pub(super) fn choose_copies(files: &[Candidate], room: u64, is_frugal: bool) -> Vec<bool> {
    let quiet: u64 = files.iter().filter(|file| file.urgency == Urgency::Quiet).map(|file| file.bytes).sum();
    let mut quiet_budget = match quiet {
        ..=SMALL_BYTES => quiet,
        _ if is_frugal => 0,
        _ => (room / 8).min(MAX_QUIET_BYTES),
    };
    // The return needs as much again, and the last third is for the containers and for other volumes.
    let mut budget = room / 3;
    // Files that were written lately are the most likely to be written again.
    let mut order = Vec::from_iter(0..files.len());
    order.sort_by_key(|index| (files[*index].urgency, Reverse(files[*index].modified)));
    let mut is_copied = vec![false; files.len()];
    for index in order {
        let Candidate { bytes, urgency, .. } = files[index];
        is_copied[index] = match urgency {
            Urgency::Changing => true,
            Urgency::Exposed => bytes <= budget,
            Urgency::Quiet => bytes <= budget.min(quiet_budget),
        };
        if is_copied[index] {
            budget = budget.saturating_sub(bytes);
            if urgency == Urgency::Quiet {
                quiet_budget -= bytes;
            }
        }
    }
    is_copied
}

/// Recognizes the files of databases, which are written in place.
pub(super) struct Databases<'a> {
    directories: HashSet<&'a Path>,
}

impl<'a> Databases<'a> {
    pub(super) fn find(paths: impl Iterator<Item = &'a [u8]>) -> Self {
        let marks = paths.map(to_path).filter(|path| DATABASE_MARKS.iter().any(|mark| path.ends_with(mark)));
        Databases { directories: marks.filter_map(Path::parent).collect() }
    }

    pub(super) fn contains(&self, path: &[u8]) -> bool {
        DATABASE_ENDINGS.iter().any(|ending| path.ends_with(ending.as_bytes()))
            || to_path(path).ancestors().any(|directory| self.directories.contains(directory))
    }
}

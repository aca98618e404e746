//! Gives up old points, and the snapshots in which restores have kept the previous data.
//!
//! The controllers remove points by number and age. The node does so only for points of which they no longer
//! know, and when its disk fills.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use wharf_proto::v1::SavedCopy;
use wharf_replicated::backup::{RESTORE_SNAPSHOT_DAYS, RESTORE_SNAPSHOTS};

use super::content::count_bytes;
use super::roles::Role;
use super::store::{POINTS_DIR, Store, UNDO_TIME};
use crate::tasks::task::to_timestamp;
use crate::volumes::removed::move_to_removed;
use crate::volumes::room::{Expendable, measure_directory};
use crate::volumes::snapshots::Snapshots;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Age of a point that the controllers must have forgotten.
const MAX_POINT_AGE: Duration = DAY.saturating_mul(35);
/// File in the directory of all points that names what a full disk has taken, in one line each.
const GIVEN_UP_FILE: &str = ".given-up";
/// Number of lines in that file.
const MAX_GIVEN_UP: usize = 5;

fn is_older(created: u64, age: Duration, now: SystemTime) -> bool {
    Duration::from_millis(to_timestamp(now).0.saturating_sub(created)) >= age
}

/// Removes the old snapshots of a volume's restores, and returns whether there were any.
/// `delete_removed_data` deletes the files of those that are directories.
pub(crate) fn expire_snapshots(volumes: &Path, volume: &str, now: SystemTime) -> io::Result<bool> {
    let snapshots = Snapshots::of(volumes, volume);
    let mut has_expired = false;
    for (rank, snapshot) in snapshots.list_expiring()?.into_iter().rev().enumerate() {
        if rank >= RESTORE_SNAPSHOTS || is_older(snapshot.created, DAY * RESTORE_SNAPSHOT_DAYS, now) {
            snapshots.remove(&snapshot.id)?;
            tracing::info!(volume, snapshot = snapshot.id, "the data from before a restore has expired");
            has_expired = true;
        }
    }
    Ok(has_expired)
}

/// Removes what has expired, and the files that a killed agent has left. Returns whether a snapshot has
/// expired.
pub(crate) fn expire(volumes: &Path, now: SystemTime) -> io::Result<bool> {
    let mut has_expired = false;
    for volume in Snapshots::list_volumes(volumes)? {
        // A volume that cannot be read, or is being removed, must not hold up the others.
        has_expired |= expire_snapshots(volumes, &volume, now).unwrap_or(false);
    }
    for store in Store::list_all(volumes)? {
        let clean = || -> io::Result<()> {
            for point in store.list()? {
                if is_older(point.created, MAX_POINT_AGE, now) {
                    store.give_up(&point.name)?;
                }
                store.drop_stale_mark(&point.name)?;
            }
            store.delete_unused_files()
        };
        if let Err(error) = clean() {
            tracing::warn!(path = %store.directory.display(), %error, "cannot remove old restore points");
        }
    }
    Ok(has_expired)
}

/// Returns the points and snapshots that can give way, the oldest first.
pub(crate) fn list_expendable(volumes: &Path, now: SystemTime) -> io::Result<Vec<Expendable>> {
    let mut all = Vec::new();
    for store in Store::list_all(volumes)? {
        for point in store.list()?.into_iter().filter(|point| !store.is_needed(&point.name)) {
            let (measured, name) = (store.clone(), point.name.clone());
            let measure = Box::new(move || measure_point(&measured, &name).unwrap_or(0));
            let (store, name) = (store.clone(), point.name);
            let give_up = Box::new(move || -> io::Result<()> {
                if store.give_up(&name)? {
                    let volume = store.directory.file_name().unwrap_or_default().display();
                    let what = match Role::split(&name) {
                        Some((Role::Replaced, snapshot)) => format!("snapshot {snapshot} of {volume}"),
                        _ => format!("restore point {name}"),
                    };
                    note_given_up(&store.volumes, &what);
                }
                Ok(())
            });
            all.push((point.created, Expendable { measure, give_up }));
        }
    }
    for volume in Snapshots::list_volumes(volumes)? {
        let snapshots = Snapshots::of(volumes, &volume);
        for SavedCopy { id, created, .. } in snapshots.list_expiring().unwrap_or_default() {
            // Those that are points are listed above.
            if let Some(directory) = snapshots.find_expiring(&id)
                && is_older(created, UNDO_TIME, now)
            {
                let what = format!("snapshot {id} of {volume}");
                let (volumes, measured) = (volumes.to_owned(), directory.clone());
                let give_up = Box::new(move || -> io::Result<()> {
                    move_to_removed(&volumes, &directory)?;
                    note_given_up(&volumes, &what);
                    Ok(())
                });
                let measure = Box::new(move || measure_directory(&measured));
                all.push((created, Expendable { measure, give_up }));
            }
        }
    }
    all.sort_by_key(|(created, _)| *created);
    Ok(all.into_iter().map(|(_, data)| data).collect())
}

/// Returns the space that a point frees after the older ones have gone.
fn measure_point(store: &Store, name: &str) -> io::Result<u64> {
    let point = store.read(name)?;
    let mut files: HashSet<u64> = point.contents().map(|content| content.file).collect();
    for number in store.list_held() {
        files.remove(&number);
    }
    for other in store.list()?.iter().filter(|other| other.name != name) {
        if other.created > point.header.summary.created || store.is_needed(&other.name) {
            for content in store.read(&other.name)?.contents() {
                files.remove(&content.file);
            }
        }
    }
    let found = files.into_iter().filter_map(|number| store.locate_file(number).symlink_metadata().ok());
    Ok(found.filter(|file| file.nlink() == 1).map(|file| count_bytes(&file)).sum())
}

fn read_given_up(volumes: &Path) -> Option<String> {
    let path = volumes.join(POINTS_DIR).join(GIVEN_UP_FILE);
    let age = path.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();
    if age < DAY { fs::read_to_string(path).ok() } else { None }
}

pub(super) fn note_given_up(volumes: &Path, what: &str) {
    tracing::warn!("the disk of the volumes is nearly full, so the {what} was given up");
    let earlier = read_given_up(volumes).unwrap_or_default();
    let others = earlier.lines().filter(|line| *line != what);
    let lines = Vec::from_iter([what].into_iter().chain(others).take(MAX_GIVEN_UP));
    let directory = volumes.join(POINTS_DIR);
    // The disk may be too full even for this. The log has it then.
    let _ = fs::create_dir_all(&directory)
        .and_then(|()| fs::write(directory.join(GIVEN_UP_FILE), lines.join("\n")));
}

/// Tells users what a full disk has taken, for a day after the last time.
pub(crate) fn describe_given_up(volumes: &Path) -> Option<String> {
    let text = read_given_up(volumes).filter(|text| !text.is_empty())?;
    Some(format!(
        "the disk of its volumes was nearly full, so it has given up earlier versions of data, most recently {}: \
         free some space, or it cannot keep restore points",
        Vec::from_iter(text.lines()).join(", ")
    ))
}

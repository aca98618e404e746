//! Decides which project files have to be merged into a shared volume again after a task has ended.
//!
//! Each task merges its version of the Compose project's files into its writable mounts when it starts, so
//! tasks that share a volume see the version of the newest task. When that task ends, the volume returns to
//! the version of the newest remaining task. Otherwise, a failed migration job of version 2 would leave its
//! files to the tasks of version 1 that keep running.

use std::path::Path;

use wharf_model::DirectoryMount;

/// Returns whether `inner` mounts the same directory as `outer`, or a path below it.
fn covers(outer: &DirectoryMount, inner: &DirectoryMount) -> bool {
    outer.volume == inner.volume && Path::new(&inner.subpath).starts_with(&outer.subpath)
}

/// Returns whether the project has any files for a mount. Otherwise the mount has no version.
fn has_files(mount: &DirectoryMount) -> bool {
    !mount.version.is_empty()
}

/// Returns whether `ended` shares files with a remaining mount of another version.
fn overlaps_other_version(ended: &DirectoryMount, remaining: &[&DirectoryMount]) -> bool {
    has_files(ended)
        && remaining.iter().any(|other| {
            let overlaps = covers(ended, other) || covers(other, ended);
            has_files(other) && other.version != ended.version && overlaps
        })
}

/// Returns the positions in `remaining` of the mounts to merge again, in this order. `ended` are the mounts
/// of the ended task, and `remaining` the mounts of the node's other tasks, the oldest first.
pub fn select_merges(ended: &[DirectoryMount], remaining: &[&DirectoryMount]) -> Vec<usize> {
    let mut selected: Vec<usize> = Vec::new();
    // A newer mount of the same directory, or of one above it, overwrites the files of an older mount. So go
    // from the newest to the oldest, and select each mount that no selected one covers.
    for (position, mount) in remaining.iter().enumerate().rev() {
        if has_files(mount) && !selected.iter().any(|newer| covers(remaining[*newer], mount)) {
            selected.push(position);
        }
    }
    // Keep only the volumes in which the ended task had merged another version.
    selected.retain(|position| {
        let volume = &remaining[*position].volume;
        ended.iter().any(|mount| mount.volume == *volume && overlaps_other_version(mount, remaining))
    });
    // Merge the oldest first, so that newer mounts of subdirectories win.
    selected.reverse();
    selected
}

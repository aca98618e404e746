//! Decides which version of the project's files a shared directory has after a task has ended: the version of
//! the newest remaining task. Otherwise a failed migration, or a job of another version, would leave its
//! files to the tasks that keep running.

use std::path::Path;

use wharf_cluster::model::DirectoryMount;

fn covers(outer: &DirectoryMount, inner: &DirectoryMount) -> bool {
    outer.volume == inner.volume && Path::new(&inner.subpath).starts_with(&outer.subpath)
}

/// Returns the positions in `remaining` of the mounts to merge again, in this order. `ended` are the mounts
/// of the ended task, and `remaining` the mounts of the node's other tasks, the oldest first.
pub fn select_merges(ended: &[DirectoryMount], remaining: &[&DirectoryMount]) -> Vec<usize> {
    let has_files = |mount: &DirectoryMount| !mount.version.is_empty();
    let is_affected = |volume: &str| {
        ended.iter().filter(|old| old.volume == volume && has_files(old)).any(|old| {
            let mut others = remaining.iter().filter(|other| has_files(other));
            others.any(|other| other.version != old.version && (covers(old, other) || covers(other, old)))
        })
    };
    let mut selected: Vec<usize> = Vec::new();
    for (position, mount) in remaining.iter().enumerate().rev() {
        if has_files(mount) && !selected.iter().any(|newer| covers(remaining[*newer], mount)) {
            selected.push(position);
        }
    }
    selected.retain(|position| is_affected(&remaining[*position].volume));
    selected.reverse();
    selected
}

//! Finds nested directories. A *directory* is the volume of a writable relative path of a stack (see the
//! parent module). If one service mounts `./app` and another `./app/uploads`, there can be two volumes, which
//! the first service sees as one tree. So such volumes are copied and moved together.

use super::{find_inner_path, has_data, list_outer_paths};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{Volume, find_volume_owner};

/// Volumes of a new snapshot or backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopiedVolumes {
    /// Names of the volumes to copy.
    pub names: Vec<String>,
    /// Requested directories that are not copied, because nothing has written to them. Only the volumes
    /// within them have data.
    pub unwritten: Vec<String>,
}

/// Returns whether both volumes are directories, and the path of `inner` equals the path of `outer` or lies
/// within it.
fn contains(outer: &Volume, inner: &Volume) -> bool {
    let paths = outer.spec.directory.as_ref().zip(inner.spec.directory.as_ref());
    paths.is_some_and(|(outer, inner)| find_inner_path(&outer.path, &inner.path).is_some())
}

/// Returns all directories of the stack to which a directory belongs, and nothing for another volume.
fn list_siblings<'a>(state: &'a State, volume: &'a Volume) -> impl Iterator<Item = &'a Volume> {
    let stack = volume.spec.directory.is_some().then(|| find_volume_owner(volume));
    let siblings = stack.into_iter().flat_map(move |stack| state.list_directory_volumes(stack));
    siblings.map(|sibling| &**sibling).filter(|sibling| !sibling.removing)
}

/// Returns the names of the directories that may contain another one, or lie within one. All other volumes
/// have neither inner volumes nor companions, so a list of volumes can skip those searches for them.
#[must_use]
pub fn list_nested_volumes(state: &State) -> BTreeSet<&str> {
    let mut by_path: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for volume in state.volumes() {
        if let Some(directory) = &volume.spec.directory {
            by_path.entry((find_volume_owner(volume), &directory.path)).or_default().push(&volume.name);
        }
    }
    let mut nested = BTreeSet::new();
    for &(stack, path) in by_path.keys() {
        let outer = list_outer_paths(path).filter_map(|outer| by_path.get(&(stack, outer)));
        let chain = Vec::from_iter(outer.flatten().copied());
        if chain.len() > 1 {
            nested.extend(chain);
        }
    }
    nested
}

/// Returns the other volumes whose data containers see within a directory.
#[must_use]
pub fn list_inner_volumes<'a>(state: &'a State, outer: &'a Volume) -> Vec<&'a Volume> {
    let is_declared = |volume: &Volume| state.find_declaring_stack(volume).is_some();
    // A volume that the stack no longer declares is not mounted, so it is not part of a declared directory.
    let is_inner = |inner: &&Volume| {
        inner.name != outer.name
            && contains(outer, inner)
            && has_data(state, inner)
            && (is_declared(inner) || !is_declared(outer))
    };
    list_siblings(state, outer).filter(is_inner).collect()
}

/// Returns the other volumes that have to be on the node of a directory, because a service mounts a path
/// around all of them.
#[must_use]
pub fn list_companions<'a>(state: &'a State, volume: &'a Volume) -> Vec<&'a Volume> {
    let declared =
        || list_siblings(state, volume).filter(|other| state.find_declaring_stack(other).is_some());
    // Find the outermost directory that contains the volume, which has the shortest path.
    let containing = declared().filter(|outer| contains(outer, volume));
    let Some(outer) =
        containing.min_by_key(|outer| outer.spec.directory.as_ref().map(|spec| spec.path.len()))
    else {
        return Vec::new();
    };
    // Volumes without a node, or with several, are not tied to one node, so they are left out.
    declared()
        .filter(|other| other.name != volume.name && other.data.count_homes() == 1 && contains(outer, other))
        .collect()
}

/// Returns the volumes that a snapshot or backup of the `requested` volumes has to copy. The volumes within a
/// requested directory are added, because the copy would otherwise lack their files.
#[must_use]
pub fn select_copied_volumes(state: &State, requested: &[String]) -> CopiedVolumes {
    let mut selected = CopiedVolumes::default();
    let mut added = Vec::new();
    for name in requested {
        let volume = state.volume(name);
        let inner = volume.map(|volume| list_inner_volumes(state, volume)).unwrap_or_default();
        let has_data_only_inside = !inner.is_empty() && !volume.is_some_and(|volume| has_data(state, volume));
        if has_data_only_inside {
            selected.unwritten.push(name.clone());
        } else {
            selected.names.push(name.clone());
        }
        for inner in inner.iter().filter(|inner| !requested.iter().any(|name| *name == *inner.name)) {
            added.push(inner.name.to_string());
        }
    }
    added.sort();
    added.dedup();
    selected.names.extend(added);
    selected
}

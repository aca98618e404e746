//! Adapts the mounts of an older template for a rollback.
//!
//! A rollback restores the project's files, but must not hide data. Since the older template was written, one
//! of its relative paths may have become a volume, or may have got volumes within it (see the parent module).
//! The restored container has to mount these volumes, as the other containers of the stack do.

use super::{Arrangement, find_inner_path, has_data};
use crate::{
    model::{ContainerSpec, DirectoryMount, Mount, MountKind, Service},
    state::State,
};
use std::collections::{BTreeMap, BTreeSet};

/// Changes the mounts of `older`, a container to which `service` returns, so that it sees what the stack's
/// other containers see.
pub(crate) fn mount_current_volumes(state: &State, service: &Service, older: &mut ContainerSpec) {
    if state.list_directory_volumes(&service.name.stack).next().is_none() {
        return;
    }
    let current = &service.spec.template.container;
    let other_mounts = || {
        let other_mounts = state.services_of(&service.name.stack).filter(|other| other.id != service.id);
        other_mounts.flat_map(|other| other.spec.template.container.directory_mounts())
    };
    let shared: BTreeSet<&str> = other_mounts().map(|mount| mount.volume.as_str()).collect();
    let arrangement = find_needed_volumes(state, &service.name.stack, &shared);
    // The service's own mounts come last, so they replace the entries of other services for the same source.
    let present: BTreeMap<&str, &DirectoryMount> = other_mounts()
        .chain(current.directory_mounts())
        .map(|mount| (mount.source.as_str(), mount))
        .collect();
    let mut targets: Vec<String> = older.mounts.iter().map(|mount| mount.target.clone()).collect();
    let mut added = Vec::new();
    for mount in &mut older.mounts {
        let (source, version, lineage) = match &mount.kind {
            MountKind::Directory(old) => (old.source.clone(), old.version.clone(), old.lineage.clone()),
            // This path had no volume in the older template. It takes over the lineage of today's mount.
            MountKind::Project { source, version } if !is_kept_apart(current, source) => {
                let lineage = present
                    .get(source.as_str())
                    .map(|present_mount| &present_mount.lineage)
                    .filter(|id| !id.is_empty());
                (source.clone(), version.clone(), lineage.unwrap_or(version).clone())
            }
            _ => continue,
        };
        // Mount today's volume of the path, with the older version of the project's files.
        if let Some(found) = arrangement.find_mount(&source) {
            let has_files = !found.is_in_place;
            mount.kind = MountKind::Directory(if has_files {
                DirectoryMount { version, lineage, ..found }
            } else {
                found
            });
        }
        // Add a mount for each volume within the path.
        for (target, inner) in arrangement.list_inner_mounts(&source, &mount.target, &targets) {
            let present_mount = present
                .get(inner.source.as_str())
                .filter(|present_mount| present_mount.volume == inner.volume);
            let kind =
                MountKind::Directory(present_mount.map_or(inner, |present_mount| (*present_mount).clone()));
            added.push(Mount { kind, target, read_only: mount.read_only });
        }
        targets.extend(added.iter().map(|inner| inner.target.clone()));
    }
    older.mounts.extend(added);
}

/// Returns the volumes of a stack that have data, or whose names are in `shared`.
fn find_needed_volumes(state: &State, stack: &str, shared: &BTreeSet<&str>) -> Arrangement {
    let mut arrangement = Arrangement::default();
    for volume in state.list_directory_volumes(stack).filter(|volume| !volume.removing) {
        let is_needed = has_data(state, volume) || shared.contains(&*volume.name);
        if is_needed && let Some(spec) = volume.spec.directory.as_deref() {
            arrangement.volumes.insert(spec.path.clone(), (volume.name.to_string(), spec.clone()));
        }
    }
    arrangement
}

/// Returns whether a container mounts only the project's files of a source, as `x-wharf-from: project`
/// demands.
fn is_kept_apart(container: &ContainerSpec, source: &str) -> bool {
    let has_files =
        |mount: &Mount| matches!(&mount.kind, MountKind::Project { source: own, .. } if own == source);
    container.mounts.iter().any(has_files)
        && container.directory_mounts().all(|mount| find_inner_path(source, &mount.source).is_none())
}

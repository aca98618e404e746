//! Gives an older template the volumes that its paths have got since. A rollback brings back the project's
//! files, and leaves the data.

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
    let others = || {
        let others = state.services_of(&service.name.stack).filter(|other| other.id != service.id);
        others.flat_map(|other| other.spec.template.container.directory_mounts())
    };
    let shared: BTreeSet<&str> = others().map(|mount| mount.volume.as_str()).collect();
    let mut arrangement = Arrangement::default();
    for volume in state.list_directory_volumes(&service.name.stack).filter(|volume| !volume.removing) {
        let is_needed = has_data(state, volume) || shared.contains(&*volume.name);
        if let Some(spec) = volume.spec.directory.as_deref().filter(|_| is_needed) {
            arrangement.volumes.insert(spec.path.clone(), (volume.name.to_string(), spec.clone()));
        }
    }
    // The service's own mounts come last, so they count.
    let present: BTreeMap<&str, &DirectoryMount> =
        others().chain(current.directory_mounts()).map(|mount| (mount.source.as_str(), mount)).collect();
    let mut targets: Vec<String> = older.mounts.iter().map(|mount| mount.target.clone()).collect();
    let mut added = Vec::new();
    for mount in &mut older.mounts {
        let (source, version, lineage) = match &mount.kind {
            MountKind::Directory(old) => (old.source.clone(), old.version.clone(), old.lineage.clone()),
            MountKind::Project { source, version } if !is_kept_apart(current, source) => {
                let lineage =
                    present.get(source.as_str()).map(|now| &now.lineage).filter(|id| !id.is_empty());
                (source.clone(), version.clone(), lineage.unwrap_or(version).clone())
            }
            _ => continue,
        };
        if let Some(found) = arrangement.find_mount(&source) {
            let has_files = !found.is_in_place;
            mount.kind = MountKind::Directory(if has_files {
                DirectoryMount { version, lineage, ..found }
            } else {
                found
            });
        }
        for (target, inner) in arrangement.list_inner_mounts(&source, &mount.target, &targets) {
            let now = present.get(inner.source.as_str()).filter(|now| now.volume == inner.volume);
            let kind = MountKind::Directory(now.map_or(inner, |now| (*now).clone()));
            added.push(Mount { kind, target, read_only: mount.read_only });
        }
        targets.extend(added.iter().map(|inner| inner.target.clone()));
    }
    older.mounts.extend(added);
}

/// Returns whether a container mounts only the project's files of a source, as `x-wharf-from: project`
/// demands.
fn is_kept_apart(container: &ContainerSpec, source: &str) -> bool {
    let has_files =
        |mount: &Mount| matches!(&mount.kind, MountKind::Project { source: own, .. } if own == source);
    container.mounts.iter().any(has_files)
        && container.directory_mounts().all(|mount| find_inner_path(source, &mount.source).is_none())
}

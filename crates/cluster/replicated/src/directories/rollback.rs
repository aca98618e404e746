//! Adapts the mounts of an older template for a rollback.
//!
//! A rollback restores the project's files, but must not hide data. Since the older template was written, one
//! of its relative paths may have become a volume, or may have got volumes within it (see the parent module).
//! The restored container has to mount these volumes, as the other containers of the stack do. Conversely, a
//! restored container may bring a volume back, which the others then have to mount.
//!
//! A relative path (a *source*) is mounted in one of two ways. `MountKind::Project` has only the uploaded
//! files of the project. `MountKind::Directory` is a volume, into which a `version` of these files is merged.
//! Versions that replace each other share a `lineage`, and a version removes only the files of its own
//! lineage.

use super::{Arrangement, PathVolume, find_inner_path, has_data};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    Binding, ContainerSpec, DirectoryMount, Mount, MountKind, RolloutState, Service, ServiceChange,
    ServiceSpec, Stack, StackSpec, Volume,
};

/// Changes the mounts of `older`, a container to which `service` returns, so that it sees what the stack's
/// other containers see.
pub fn mount_current_volumes(state: &State, service: &Service, older: &mut ContainerSpec) {
    if state.list_directory_volumes(&service.name.stack).next().is_none() {
        return;
    }
    let current = &service.spec.template.container;
    let other_mounts = || {
        let other_services = state.services_of(&service.name.stack).filter(|other| other.id != service.id);
        other_services.flat_map(|other| other.spec.template.container.directory_mounts())
    };
    let volumes_of_others: BTreeSet<&str> = other_mounts().map(|mount| mount.volume.as_str()).collect();
    let arrangement = find_needed_volumes(state, &service.name.stack, &volumes_of_others);
    // Current mounts by source. The service's own mounts come last, so they replace the entries of other
    // services for the same source.
    let current_mounts: BTreeMap<&str, &DirectoryMount> = other_mounts()
        .chain(current.directory_mounts())
        .map(|mount| (mount.source.as_str(), mount))
        .collect();
    mount_volumes(&arrangement, &current_mounts, older, |mount| match &mount.kind {
        MountKind::Project { source, .. } => !mounts_only_project_files(current, source),
        _ => true,
    });
}

/// Lets all services of `spec`, the result of a rollback, see the volumes that it brings back. Returns the
/// names of the services that it has changed.
pub fn share_regained_volumes(state: &State, stack: &Stack, spec: &mut StackSpec) -> BTreeSet<String> {
    let containers = spec.services.values().map(|service| &service.template.container);
    let mounts = Vec::from_iter(containers.flat_map(ContainerSpec::directory_mounts).cloned());
    let by_source: BTreeMap<&str, &DirectoryMount> =
        mounts.iter().map(|mount| (mount.source.as_str(), mount)).collect();
    let mut changed = BTreeSet::new();
    for (name, declared) in &spec.volumes {
        let Some(directory) = declared.directory.as_deref() else { continue };
        // Each apply has given a volume that is in use, or has data, to all services that want it.
        let is_regained = mounts.iter().any(|mount| mount.volume == *name)
            && state.services_of(&stack.name).all(|service| !has_volume(&service.spec, name))
            && state.volume(name).is_none_or(|volume| !has_data(state, volume));
        if !is_regained {
            continue;
        }
        let mut arrangement = Arrangement::default();
        arrangement
            .volumes
            .insert(directory.path.clone(), PathVolume { name: name.clone(), spec: directory.clone() });
        for (reader, service) in &mut spec.services {
            // A volume on one node would take the other nodes from a global service.
            if has_volume(service, name)
                || (service.mode.is_global() && directory.binding != Binding::PerNode)
            {
                continue;
            }
            // A service that had only the project's files beside the volume has chosen that.
            let earlier = match find_change_since(stack, reader, name) {
                Some(change) => change.before.as_deref().cloned(),
                None => Some(service.clone()),
            };
            mount_volumes(&arrangement, &by_source, &mut service.template.container, |mount| {
                let MountKind::Project { source, .. } = &mount.kind else { return false };
                earlier
                    .as_ref()
                    .is_none_or(|spec| !mounts_only_project_files(&spec.template.container, source))
            });
            if has_volume(service, name) {
                changed.insert(reader.clone());
            }
        }
    }
    changed
}

fn has_volume(spec: &ServiceSpec, volume: &str) -> bool {
    spec.template.container.directory_mounts().any(|mount| mount.volume == volume)
}

/// Returns the first change of `service` since the stack last had a volume.
fn find_change_since<'a>(stack: &'a Stack, service: &'a str, volume: &str) -> Option<&'a ServiceChange> {
    let had_volume =
        |change: &ServiceChange| change.before.as_deref().is_some_and(|spec| has_volume(spec, volume));
    let parting = stack.releases.iter().rfind(|release| release.services.values().any(had_volume))?;
    let since = stack.list_changes(service).take_while(|(release, _)| release.number >= parting.number);
    since.last().map(|(_, change)| change)
}

/// Gives the `is_affected` mounts of a container the volumes of an arrangement. `current_mounts` are those of
/// the stack's services, by source.
fn mount_volumes(
    arrangement: &Arrangement,
    current_mounts: &BTreeMap<&str, &DirectoryMount>,
    older: &mut ContainerSpec,
    is_affected: impl Fn(&Mount) -> bool,
) {
    let mut targets: Vec<String> = older.mounts.iter().map(|mount| mount.target.clone()).collect();
    let mut added = Vec::new();
    for mount in older.mounts.iter_mut().filter(|mount| is_affected(mount)) {
        let (source, version, lineage) = match &mount.kind {
            MountKind::Directory(old) => (old.source.clone(), old.version.clone(), old.lineage.clone()),
            // This path had no volume in the older template. It takes over the lineage of the current mount.
            // Without one, its version begins a new lineage.
            MountKind::Project { source, version } => {
                let current_lineage = current_mounts
                    .get(source.as_str())
                    .map(|current_mount| &current_mount.lineage)
                    .filter(|lineage| !lineage.is_empty());
                (source.clone(), version.clone(), current_lineage.unwrap_or(version).clone())
            }
            _ => continue,
        };
        // Mount the current volume of the path, with the older version of the project's files.
        if let Some(mut directory) = arrangement.find_mount(&source) {
            // A volume that mounts a node's existing directory in place gets no files of the project.
            if !directory.is_in_place {
                directory.version = version;
                directory.lineage = lineage;
            }
            mount.kind = MountKind::Directory(directory);
        }
        // Add a mount for each volume within the path. The older template has no version of the files for
        // such a volume, so its current mount is used, if there is one.
        for (target, inner) in arrangement.list_inner_mounts(&source, &mount.target, &targets) {
            let directory = match current_mounts.get(inner.source.as_str()) {
                Some(current_mount) if current_mount.volume == inner.volume => (*current_mount).clone(),
                _ => inner,
            };
            added.push(Mount { kind: MountKind::Directory(directory), target, read_only: mount.read_only });
        }
        targets.extend(added.iter().map(|inner| inner.target.clone()));
    }
    older.mounts.extend(added);
}

/// Returns the volumes that the undo of `service` has made writable again, each with a service of the stack
/// that still mounts only the project's files of that path, such as a global one.
#[must_use]
pub fn list_unshared_volumes<'a>(state: &'a State, service: &Service) -> Vec<(&'a Volume, &'a Service)> {
    use RolloutState::{RollbackPaused, RolledBack, RollingBack};
    let rollout = service.rollout.as_ref();
    let rollback =
        rollout.filter(|rollout| matches!(rollout.state, RollingBack | RollbackPaused | RolledBack));
    let Some(undone) = rollback.and_then(|rollback| service.templates.get(&rollback.from)) else {
        return Vec::new();
    };
    let before = list_volume_names(&undone.spec.container);
    let after = list_volume_names(&service.spec.template.container);
    let mut hidden = Vec::new();
    for volume in after.difference(&before).filter_map(|name| state.volume(name)) {
        let Some(directory) = volume.spec.directory.as_deref() else { continue };
        for reader in state.services_of(&service.name.stack).filter(|reader| !reader.removing) {
            let container = &reader.spec.template.container;
            if has_project_files_at(container, &directory.path)
                && !list_volume_names(container).contains(&*volume.name)
            {
                hidden.push((&**volume, &**reader));
            }
        }
    }
    hidden
}

/// Returns a volume that the rollback of `service` hides from a global service, with that service. `stack` is
/// from before the rollback, and `after` the state with it.
pub fn find_hidden_volume<'a>(
    stack: &Stack,
    after: &'a State,
    service: &Service,
) -> Option<(&'a Volume, &'a Service)> {
    list_unshared_volumes(after, service).into_iter().find(|(volume, reader)| {
        // A service that had only the project's files beside the volume has chosen that.
        let is_new_reader =
            find_change_since(stack, &reader.name.service, &volume.name).is_some_and(|change| {
                let earlier = change.before.as_deref().zip(volume.spec.directory.as_deref());
                earlier.is_none_or(|(spec, directory)| {
                    !has_project_files_at(&spec.template.container, &directory.path)
                })
            });
        reader.spec.mode.is_global() && is_new_reader
    })
}

/// Returns whether a container mounts only the project's files of `path`, of a part of it, or of a parent.
fn has_project_files_at(container: &ContainerSpec, path: &str) -> bool {
    container.mounts.iter().any(|mount| {
        let MountKind::Project { source, .. } = &mount.kind else { return false };
        find_inner_path(source, path).is_some() || find_inner_path(path, source).is_some()
    })
}

fn list_volume_names(container: &ContainerSpec) -> BTreeSet<&str> {
    container.directory_mounts().map(|mount| mount.volume.as_str()).collect()
}

/// Returns the directory volumes of a stack that have data, or that other services mount.
fn find_needed_volumes(state: &State, stack: &str, volumes_of_others: &BTreeSet<&str>) -> Arrangement {
    let mut arrangement = Arrangement::default();
    for volume in state.list_directory_volumes(stack).filter(|volume| !volume.removing) {
        let is_needed = has_data(state, volume) || volumes_of_others.contains(&*volume.name);
        if is_needed && let Some(spec) = volume.spec.directory.as_deref() {
            arrangement
                .volumes
                .insert(spec.path.clone(), PathVolume { name: volume.name.to_string(), spec: spec.clone() });
        }
    }
    arrangement
}

/// Returns whether a container mounts only the project's files of a source, as `x-wharf-from: project`
/// demands.
fn mounts_only_project_files(container: &ContainerSpec, source: &str) -> bool {
    let has_files =
        |mount: &Mount| matches!(&mount.kind, MountKind::Project { source: own, .. } if own == source);
    container.mounts.iter().any(has_files)
        && container.directory_mounts().all(|mount| find_inner_path(source, &mount.source).is_none())
}

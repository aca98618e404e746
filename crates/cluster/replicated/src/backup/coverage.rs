//! Writes a hint for users that lists what has no backup: volumes, bind mounts, and the replicated state of
//! the cluster. A missing backup may be intended, so it is only a hint, and is not reported as a problem.

use super::{
    Coverage, assess_coverage, find_backup_policy, has_default_backups, list_omitted_paths, locate_repository,
};
use crate::{
    access::{Action, Rights, find_service_owner, find_volume_owner},
    state::State,
};
use std::{collections::BTreeSet, path::Path};
use wharf_model::{DirectoryEvidence, PREVIEW_MARK, Volume, ids::NodeId};

/// Largest number of volumes, and of bind mounts, that the text for the whole cluster names.
const MAX_NAMED: usize = 20;

/// Returns a line that names the data without a backup which a user may see, or `None` if there is none.
/// `stack` limits it to the data of one stack, unless it is empty.
#[must_use]
pub fn describe_data_without_backup(state: &State, rights: &Rights, stack: &str) -> Option<String> {
    // A preview is a temporary stack for a Git branch. It cannot have backups, so its data is left out.
    let is_shown = |owner: &str| {
        (stack.is_empty() || owner == stack)
            && !owner.contains(PREVIEW_MARK)
            && rights.allows(Action::Read, owner)
    };
    let (mut volumes, mut awaited) = (Vec::new(), Vec::new());
    for volume in state.volumes().filter(|volume| lacks_backup(volume) && is_shown(find_volume_owner(volume)))
    {
        match assess_coverage(state, volume) {
            // Its path is among the bind mounts.
            Coverage::Unconcerned if volume.backups.is_stand_in => {}
            Coverage::Unconcerned => volumes.push(volume.name.to_string()),
            Coverage::Covered => awaited.push(volume.name.to_string()),
            // It has a notice of its own, with the reason.
            Coverage::Omitted(_) => {}
        }
    }
    let elsewhere =
        state.volumes().filter(|volume| !volume.removing && !lacks_backup(volume)).filter(|volume| {
            find_backup_place(state, volume) == BackupPlace::AllElsewhere
                && is_shown(find_volume_owner(volume))
        });
    let elsewhere: Vec<String> = elsewhere.map(|volume| volume.name.to_string()).collect();
    // The cluster accepts a repository only together with a first backup of the state, so the state has a
    // backup if there is a repository. Only admins are told, and only in the hint for the whole cluster.
    let lacks_repository = state.cluster_repository().is_none() && rights.is_admin() && stack.is_empty();
    let limit = if stack.is_empty() { MAX_NAMED } else { usize::MAX };
    let parts = [
        lacks_repository.then(|| "the cluster's state".to_owned()),
        join_names("volume", &volumes, limit),
        join_names("volume", &awaited, limit).map(|names| format!("{names} before the first scheduled one")),
        join_names("volume", &elsewhere, limit).map(|names| format!("{names} in the present repository")),
        join_names("bind mount", &list_bind_mounts(state, &is_shown), limit),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    let command = if lacks_repository { "wharf backup" } else { "wharf volume backup" };
    (!parts.is_empty()).then(|| format!("no backup of {} (see {command} --help)", parts.join(", nor of ")))
}

fn join_names(noun: &str, names: &[String], limit: usize) -> Option<String> {
    match names {
        [] => None,
        [name] => Some(format!("{noun} {name}")),
        _ if names.len() <= limit => Some(format!("{noun}s {}", names.join(", "))),
        _ => Some(format!(
            "{noun}s {} and {} more, which wharf status STACK names",
            names[..limit].join(", "),
            names.len() - limit
        )),
    }
}

/// Returns whether a volume has lasting data of which Wharf has made no backup.
fn lacks_backup(volume: &Volume) -> bool {
    // The backups of a volume with data on several nodes can only be from before that.
    let has_backup = volume.backups.last_good.is_some() && volume.data.count_homes() <= 1;
    volume.spec.can_hold_data()
        && !volume.spec.declines_backups()
        && (volume.data.is_used() || volume.csi.is_some())
        && !volume.removing
        && !has_backup
}

/// Place of a volume's backups. A restore finds only those in the repository that the volume has now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupPlace {
    /// The last backup is in the present repository, or its place is unknown.
    Here,
    /// The last backup is in another repository, and earlier ones are in the present one.
    LastElsewhere,
    /// All backups are in other repositories.
    AllElsewhere,
}

/// Compares the repositories of a volume's backups with the one that it has now.
#[must_use]
pub fn find_backup_place(state: &State, volume: &Volume) -> BackupPlace {
    // The list is empty without a backup, and if the results have not named their repository.
    let Some(last) = volume.backups.repositories.first() else { return BackupPlace::Here };
    let policy = find_backup_policy(state, volume);
    match policy.and_then(|policy| locate_repository(state, &policy, &volume.name)) {
        Some(present) if !volume.had_backup_in(&present) => BackupPlace::AllElsewhere,
        Some(present) if present.trim_end_matches('/') != last.trim_end_matches('/') => {
            BackupPlace::LastElsewhere
        }
        _ => BackupPlace::Here,
    }
}

/// Returns the writable bind mounts with data of the stacks for which `is_shown` is true, unless the backups
/// of a volume contain them.
fn list_bind_mounts(state: &State, is_shown: &dyn Fn(&str) -> bool) -> Vec<String> {
    let saved = state.volumes().filter(|volume| {
        volume.backups.last_good.is_some()
            || (volume.backups.is_stand_in && has_default_backups(state, volume))
    });
    let saved: Vec<_> = saved.filter(|volume| volume.spec.find_node_path().is_some()).collect();
    let is_saved = |path: &str, node: NodeId| {
        let on_node = saved.iter().filter(|volume| volume.data.is_on(node));
        on_node
            .filter_map(|volume| volume.spec.find_node_path())
            .any(|outer| Path::new(path).starts_with(outer))
    };
    // These have notices of their own.
    let omitted = BTreeSet::from_iter(list_omitted_paths(state).into_iter().map(|(path, ..)| path));
    let mut found = BTreeSet::new();
    // For the slots of services, the nodes have reported which paths are directories on their own disks.
    for stack in state.stacks().filter(|stack| is_shown(stack.name.as_str())) {
        for key in state.directories_of_stack(&stack.name) {
            let is_mounted = state.service_named(&key.service).is_some_and(|service| {
                service
                    .spec
                    .template
                    .container
                    .list_writable_directories()
                    .any(|source| *source == *key.source)
            });
            let Some(directory) = state.directory(key) else { continue };
            let path = state.directory_path(directory);
            if is_mounted
                && directory.evidence != DirectoryEvidence::Placed
                && state.may_be_written(&wharf_model::DataId::parse(&path))
                && !is_saved(&path, directory.node)
                && !omitted.contains(wharf_model::DataId::parse(&path).as_str())
            {
                found.insert(format!("{path} on {}", state.node_name(directory.node)));
            }
        }
    }
    for service in state.services().filter(|service| service.is_run() || service.spec.mode.is_global()) {
        if !service.removing && is_shown(find_service_owner(&service.name, &service.spec)) {
            let sources = service.spec.template.container.data_directories();
            found.extend(sources.map(|source| format!("{source} of {}", service.name)));
        }
    }
    found.into_iter().collect()
}

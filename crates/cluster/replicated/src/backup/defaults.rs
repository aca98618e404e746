//! Decides which volumes get the cluster's *default backups*: those that nobody has asked for.
//!
//! They must not give a user or a node more than it has. So a volume needs the permits with which its file
//! could declare backups, unless an admin has deployed one of its writers, and it must be on a trusted node.
//! The backups of an admin's service outlast its later authors: they save no other volume or path, and a
//! user still needs the permit to make, list or restore one.

use super::{
    check_path_permit,
    host_paths::list_path_writers,
    older_backups::{covers_unwritten_paths, list_path_homes},
};
use crate::{
    access::{find_volume_owner, is_permitted, to_backup_privilege},
    state::State,
};
use std::{path::Path, sync::Arc};
use wharf_model::{
    BackupPolicy, DataId, DefaultBackups, PREVIEW_MARK, RUN_STACK, Schedule, Service, Volume,
    ids::{NodeId, Timestamp},
    is_program_directory, is_system_directory,
};

/// Usual times of the default backups, in UTC.
pub const NIGHTLY_SCHEDULE: &str = "0 3 * * *";
/// Numbers of default backups that are kept.
const KEPT: [(&str, u32); 2] = [("daily", 7), ("weekly", 4)];

/// Reason why written data gets no default backups, although its file does not decline them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Omission {
    /// It belongs to a plugin or to a mounted file system.
    Storage,
    /// It is a directory of the node, which may be far larger than the repository.
    NodePath,
    /// It is a host path that this node has found unfit, for the reason in its record.
    Measured(NodeId),
    /// It is a host path that ties no slot to a node of the cluster.
    NoHome,
    /// It is a path that its service only reads, or a single file.
    Unwritten,
    /// The agent of this node cannot measure a host path.
    OldAgent(NodeId),
    /// Another volume has the name of the stand-in of a host path.
    NameTaken,
    /// It has different data on several nodes.
    SeveralNodes,
    /// This node would get the password of the volume's backups.
    Untrusted(NodeId),
    /// Its stack may not use the cluster's repository.
    RepositoryPermit,
    /// Its stack may not read its directory.
    PathPermit,
}

/// What the default backups do with a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// They are off, the volume has nothing to save, or its file says otherwise.
    Unconcerned,
    /// They save the volume.
    Covered,
    /// They leave it out, for this reason.
    Omitted(Omission),
}

/// Returns the default backups after an admin has changed the settings of the cluster's repository. Without a
/// `choice`, a first repository gets nightly ones, and the setting of an earlier one stays.
#[must_use]
pub fn choose_default_backups(
    state: &State,
    choice: Option<DefaultBackups>,
    now: Timestamp,
) -> DefaultBackups {
    match (choice, state.cluster_repository()) {
        // The backups that were made so far keep expiring.
        (Some(DefaultBackups::On { schedule, .. }), _) => DefaultBackups::On {
            schedule,
            since: state.find_default_backups().map_or(now, |(_, since)| since),
        },
        (Some(choice), _) => choice,
        (None, Some(previous)) => previous.default_backups.clone(),
        (None, None) => {
            let schedule = Schedule { cron: NIGHTLY_SCHEDULE.to_owned(), ..Schedule::default() };
            DefaultBackups::On { schedule, since: now }
        }
    }
}

/// Returns the settings with which the cluster may back up a volume by itself: those of its file, completed
/// or replaced by the default. Returns `None` if it may not.
#[must_use]
pub fn find_backup_policy(state: &State, volume: &Volume) -> Option<Arc<BackupPolicy>> {
    let declared = state.active_backup_policy(volume).and(volume.spec.backup.as_ref());
    let Some((schedule, _)) = state.find_default_backups() else { return declared.cloned() };
    if !has_default_backups(state, volume) {
        return declared.cloned();
    }
    let mut policy = declared.map(|policy| BackupPolicy::clone(policy)).unwrap_or_default();
    policy.schedule = Some(schedule.clone());
    if policy.keep.is_empty() {
        policy.keep = KEPT.into_iter().map(|(rule, count)| (rule.to_owned(), count)).collect();
    }
    Some(Arc::new(policy))
}

/// Returns whether a volume is saved at the times of the cluster's default backups.
#[must_use]
pub fn has_default_backups(state: &State, volume: &Volume) -> bool {
    assess_coverage(state, volume) == Coverage::Covered
}

/// Returns the time before which a volume's default backups are not due, and delete nothing. Earlier backups
/// were made under rules that may have kept them for longer. Returns `None` if it has no default backups.
#[must_use]
pub fn find_default_start(state: &State, volume: &Volume) -> Option<Timestamp> {
    let (_, since) = state.find_default_backups()?;
    let start = since.max(volume.created).max(volume.backups.own_schedule_ended.unwrap_or_default());
    has_default_backups(state, volume).then_some(start)
}

/// Appends the other volumes with default backups in the stacks of those among `names` that have them. Only
/// the newest backup of a day is kept, so one of a single volume would end that day's common moment.
pub fn add_saved_together(state: &State, names: &mut Vec<Arc<str>>) {
    let named = names.iter().filter_map(|name| state.volume(name));
    let covered = named.filter(|volume| has_default_backups(state, volume));
    let stacks = Vec::from_iter(covered.map(|volume| find_group(volume)).filter(|stack| *stack != RUN_STACK));
    if stacks.is_empty() {
        return;
    }
    for volume in state.volumes().filter(|volume| stacks.contains(&find_group(volume))) {
        let is_possible = volume.can_be_saved_now() && !volume.backups.paused;
        if is_possible && !names.contains(&volume.name) && has_default_backups(state, volume) {
            names.push(volume.name.clone());
        }
    }
}

/// Returns the stack with whose volumes a volume is saved. An external volume goes with its last writer.
pub(super) fn find_group(volume: &Volume) -> &str {
    let writer = volume.data.find_last_writer().filter(|writer| !writer.is_run());
    let of_writer = writer.map(|writer| &*writer.service.stack);
    volume.stack.as_deref().or(of_writer).unwrap_or_else(|| find_volume_owner(volume))
}

/// Returns the volumes whose default backups still depend on `service`, if an admin has deployed it. They
/// need not have been written yet.
pub(crate) fn list_chosen_by_admin(state: &State, service: &Service) -> Vec<Arc<str>> {
    let spec = &*service.spec;
    if !spec.author.is_admin() {
        return Vec::new();
    }
    let stack = &*service.name.stack;
    let names = state.list_writable_data(&service.name, spec, &[spec]).into_keys().map(|data| match data {
        DataId::Volume(name) => name.to_string(),
        DataId::Path(path) => super::name_stand_in(stack, &path),
    });
    let volumes = names.filter_map(|name| state.volume(&name));
    let chosen = volumes.filter(|volume| {
        !volume.backups.is_chosen_by_admin
            && (volume.spec.backup.is_none() || has_default_backups(state, volume))
    });
    chosen.map(|volume| volume.name.clone()).collect()
}

fn has_admin_writer(state: &State, volume: &Volume) -> bool {
    list_writing_services(state, volume).iter().any(|service| service.spec.author.is_admin())
}

/// Returns whether the default backups save a volume.
pub fn assess_coverage(state: &State, volume: &Volume) -> Coverage {
    if state.find_default_backups().is_none() || !is_worth_saving(state, volume) {
        return Coverage::Unconcerned;
    }
    let is_declared = volume.spec.backup.is_some();
    let leaves_schedule_open =
        |policy: &BackupPolicy| policy.uses_cluster_repository() && policy.schedule.is_none();
    if is_declared && !state.active_backup_policy(volume).is_some_and(leaves_schedule_open) {
        return Coverage::Unconcerned;
    }
    // Like declared backups, the default ones end with the services.
    if list_writing_services(state, volume).is_empty() {
        return Coverage::Unconcerned;
    }
    let data = volume.find_represented_path().map(DataId::parse);
    let path = data.as_ref().and_then(|data| state.find_data(data));
    let homes = match &data {
        Some(data) => list_path_homes(state, find_volume_owner(volume), data.as_str()),
        None => volume.data.list_homes().collect(),
    };
    // A stand-in says nothing about a path that has gone to another node, until it has followed.
    if volume.backups.is_stand_in
        && (path.is_none() || !volume.data.list_homes().any(|id| homes.contains(&id)))
    {
        return Coverage::Unconcerned;
    }
    let is_unfit = |node: &NodeId| path.is_some_and(|record| record.find_backup_omission(*node).is_some());
    // The permits for declared backups were checked with the file.
    let is_allowed = is_declared || volume.backups.is_chosen_by_admin || has_admin_writer(state, volume);
    let is_untrusted = |node: &NodeId| state.node(*node).is_some_and(|node| !state.is_trusted(node));
    let privilege = to_backup_privilege(&BackupPolicy::default());
    let omission = if !volume.spec.can_be_copied() {
        Omission::Storage
    } else if let Some(node) = volume.data.list_homes().find(is_unfit) {
        Omission::Measured(node)
    } else if !is_declared
        && path.is_none()
        && volume.spec.find_node_path().is_some()
        && volume.find_origin().is_none()
    {
        Omission::NodePath
    } else if homes.len() > 1 {
        Omission::SeveralNodes
    } else if let Some(node) = volume.data.list_homes().find(is_untrusted) {
        Omission::Untrusted(node)
    } else if !is_allowed && !is_permitted(state, find_volume_owner(volume), &privilege) {
        Omission::RepositoryPermit
    } else if !is_allowed && check_path_permit(state, volume).is_err() {
        Omission::PathPermit
    } else {
        return Coverage::Covered;
    };
    if may_have_data(state, volume) { Coverage::Omitted(omission) } else { Coverage::Unconcerned }
}

/// Returns whether a volume is meant to last, and a restore of the cluster needs it. That includes a mounted
/// one that is still unwritten, because its services would wait for it.
fn is_worth_saving(state: &State, volume: &Volume) -> bool {
    let is_mounted = volume.data.is_used() && volume.spec.is_directory();
    let is_needed = is_mounted || volume.backups.last_good.is_some() || may_have_data(state, volume);
    let is_temporary = volume.spec.is_anonymous() || find_volume_owner(volume).contains(PREVIEW_MARK);
    is_needed && !is_temporary && !volume.removing
}

/// A directory of the node needs no write for that, because people put files there, too.
fn may_have_data(state: &State, volume: &Volume) -> bool {
    let is_mounted_path = volume.spec.directory.is_none()
        && volume.data.is_used()
        && volume
            .spec
            .find_node_path()
            .map(Path::new)
            .is_some_and(|path| !is_system_directory(path) || is_program_directory(path));
    state.may_be_written(&DataId::Volume(volume.name.clone()))
        || ((is_mounted_path || volume.backups.is_stand_in) && covers_unwritten_paths(state))
}

/// Returns the existing services that have written a volume. If there is none, as for an unwritten volume,
/// one from below feature level 9 or one whose service has a new name, those that mount it count.
fn list_writing_services<'a>(state: &'a State, volume: &Volume) -> Vec<&'a Arc<Service>> {
    if let Some(path) = volume.find_represented_path() {
        return list_path_writers(state, find_volume_owner(volume), path);
    }
    let writers = volume.data.list_writers();
    let recorded = Vec::from_iter(writers.iter().filter_map(|writer| state.service_named(&writer.service)));
    if recorded.is_empty() {
        return state
            .services_using_volume(&volume.name)
            .iter()
            .filter_map(|name| state.service_named(name))
            .collect();
    }
    recorded
}

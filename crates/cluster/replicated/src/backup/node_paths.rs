//! Decides who may copy and restore a volume that mounts a directory of its node. The agent does that as
//! root, so it needs the permit with which a container could read and write the directory.

use super::{StoredBackup, has_default_backups};
use crate::{
    access::{Privilege, Refusal, check_privilege, find_volume_owner, is_permitted, to_backup_privilege},
    state::State,
};
use std::path::Path;
use wharf_model::{Author, BackupPolicy, Task, Volume, ids::NodeId};

/// Checks that the non-admin users of a volume's stack may copy and restore it.
///
/// # Errors
/// When the volume mounts a directory of its node, for which the stack has no permit.
pub fn check_path_permit(state: &State, volume: &Volume) -> Result<(), Refusal> {
    let Some(path) = volume.spec.find_node_path() else { return Ok(()) };
    let purpose = format!("a copy of volume {}", volume.name);
    check_privilege(state, find_volume_owner(volume), &purpose, &Privilege::new("bind", path))
}

/// Checks that non-admin users may restore or delete a backup of the volume `name`. That volume may be gone,
/// or be another one by now, so the backup tells whether it has a directory of a node.
///
/// # Errors
/// Like [`check_path_permit`].
pub fn check_backup_permit(state: &State, backup: &StoredBackup, name: &str) -> Result<(), Refusal> {
    let path = backup.node_path.as_str();
    if path.is_empty() {
        return Ok(());
    }
    // Another stack may have adopted the volume since.
    let present = state.volume(name).filter(|volume| volume.spec.find_node_path() == Some(path));
    let stack = present.map_or(backup.stack.as_str(), |volume| find_volume_owner(volume));
    check_privilege(state, stack, &format!("a backup of volume {name}"), &Privilege::new("bind", path))
}

/// Checks that the cluster may back up a volume without a caller. The permit may be gone since a user wrote
/// the policy. An admin's policy needs none.
///
/// # Errors
/// Like [`check_path_permit`].
pub fn check_scheduled_path(state: &State, volume: &Volume) -> Result<(), Refusal> {
    check_path_permit(state, volume).or_else(|refusal| {
        let is_of_admin = volume.spec.backup.as_deref().is_some_and(|policy| match policy.author {
            Author::Admin => true,
            Author::User(_) => false,
            Author::Unrecorded => is_probably_of_admin(state, volume, policy),
        });
        // Without the permit, only a volume that an admin's service has written gets default backups.
        let is_default = volume.spec.backup.is_none() && has_default_backups(state, volume);
        if is_of_admin || is_default { Ok(()) } else { Err(refusal) }
    })
}

/// Decides about a policy from below feature level 9. An admin has written a service that uses the volume,
/// and the stack's users have no permit with which they could have chosen a repository of their own.
fn is_probably_of_admin(state: &State, volume: &Volume, policy: &BackupPolicy) -> bool {
    let stack = find_volume_owner(volume);
    let users = state.services_using_volume(&volume.name);
    let own = users.iter().filter(|name| *name.stack == *stack);
    own.filter_map(|name| state.service_named(name)).any(|service| service.spec.author.is_admin())
        && (policy.uses_cluster_repository() || !is_permitted(state, stack, &to_backup_privilege(policy)))
}

/// Returns whether a task on `node` can write into the directory of a volume through another mount, of a
/// path within it or around it. A restore only stops the tasks of the `restored` volumes, and would delete
/// what another task writes after the snapshot of the previous files.
#[must_use]
pub fn has_other_writer(state: &State, volume: &Volume, node: NodeId, restored: &[&str]) -> bool {
    let Some(path) = volume.spec.find_node_path() else { return false };
    let is_other_writer = |task: &Task| {
        let Some(template) = state.template_of(task) else { return false };
        let names = state.volumes_of(task);
        let devices = names.iter().filter_map(|name| state.volume(name)?.spec.find_node_path());
        let mut sources = template.container.list_writable_directories().chain(devices);
        let is_stopped = names.iter().any(|name| restored.iter().any(|other| **name == **other))
            || restored
                .iter()
                .filter_map(|name| state.volume(name))
                .any(|own| state.is_represented_by(task, own));
        let overlaps =
            |source: &str| Path::new(source).starts_with(path) || Path::new(path).starts_with(source);
        !is_stopped && sources.any(overlaps)
    };
    state.tasks().any(|task| task.node == Some(node) && !task.is_final() && is_other_writer(task))
}

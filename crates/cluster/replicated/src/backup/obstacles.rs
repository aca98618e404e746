//! Tells beforehand whether a user can back up a volume by hand, so that no client offers what is refused.

use super::{SET_REPOSITORY_COMMAND, check_path_permit};
use crate::{
    access::{Rights, check_backup_policy, find_volume_owner},
    state::State,
};
use wharf_model::{BackupPolicy, Volume};

/// Returns why a user who may deploy a volume's stack cannot back the volume up, and the next step.
#[must_use]
pub fn find_backup_obstacle(state: &State, rights: &Rights, volume: &Volume) -> Option<String> {
    if volume.csi.is_some() || !volume.spec.can_be_copied() {
        return Some(
            "its data is in other storage than the node's; use the backups of that storage".to_owned(),
        );
    }
    let is_declared = state.active_backup_policy(volume).is_some();
    let uses_cluster = volume.spec.find_wanted_backup().is_none_or(|policy| policy.uses_cluster_repository());
    if uses_cluster && state.cluster_repository().is_none() {
        return Some(format!(
            "the cluster has no repository; an admin sets one up: {SET_REPOSITORY_COMMAND}"
        ));
    }
    if !uses_cluster && !is_declared {
        return Some("no stack declares its repository; apply its stack again".to_owned());
    }
    if rights.is_admin() {
        return None;
    }
    // The permit for a declared repository was checked with the file.
    if !is_declared
        && let Err(refusal) =
            check_backup_policy(state, rights, find_volume_owner(volume), &BackupPolicy::default())
    {
        return Some(refusal.0);
    }
    check_path_permit(state, volume).err().map(|refusal| refusal.0)
}

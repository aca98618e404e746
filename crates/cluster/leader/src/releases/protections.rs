//! Brings back the backups and standbys that undone releases have ended. A rollback ends none, so one that
//! came later stays.

use super::targets::Scope;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{BackupPolicy, FileKind, Release, VolumeSpec, expand::has_placeholder};
use wharf_replicated::state::State;

/// Gives the declared `volumes` of a stack the backups and standbys that they had before the releases
/// `undone`.
pub(super) fn restore_protections(
    scope: Scope<'_>,
    undone: &BTreeSet<u64>,
    volumes: &mut BTreeMap<String, VolumeSpec>,
) {
    let Scope { state, stack, .. } = scope;
    // The oldest release comes first, so its settings count.
    let releases = undone.iter().filter_map(|number| stack.release(*number));
    for (name, earlier) in releases.flat_map(Release::list_replaced_volumes) {
        let volume = state.volume(name).filter(|volume| !volume.removing);
        let is_own = has_placeholder(name)
            || volume.is_some_and(|volume| volume.stack.as_deref() == Some(&*stack.name));
        if !is_own
            || earlier.external
            || (earlier.find_wanted_backup().is_none() && earlier.standby.is_none())
        {
            continue;
        }
        let bare = || VolumeSpec { backup: None, standby: None, ..earlier.clone() };
        let present = volumes.entry(name.clone()).or_insert_with(bare);
        if present.external {
            continue;
        }
        if let Some(backup) = earlier.find_wanted_backup().filter(|backup| can_back_up(state, backup))
            && present
                .find_wanted_backup()
                .is_none_or(|later| later.schedule.is_none() && backup.schedule.is_some())
        {
            present.backup = Some(backup.clone());
        }
        if present.standby.is_none() {
            present.standby.clone_from(&earlier.standby);
        }
    }
}

/// Returns false if a user has removed the repository of a backup, or one of its secrets.
fn can_back_up(state: &State, policy: &BackupPolicy) -> bool {
    (!policy.uses_cluster_repository() || state.cluster_repository().is_some())
        && policy.secrets.values().all(|secret| state.file(FileKind::Secret, secret).is_some())
}

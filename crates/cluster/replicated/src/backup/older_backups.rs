//! Backups of older feature levels. Below level 10, they do not name their volume, and a path has the same
//! homes for all stacks. Below level 6, they do not name their stack.

use super::StoredBackup;
use crate::{
    access::{Action, Rights},
    state::State,
};
use std::collections::BTreeSet;
use wharf_model::{DataId, DataRecord, RUN_STACK, Volume, find_volume_owner, ids::NodeId, level::Level};

/// Decides about a backup from before feature level 6, which does not name its stack. Volumes are named
/// `STACK_NAME`, so `shop_eu_data` may have belonged to `shop` or to `shop_eu`, and the user needs the role
/// in both. A name without an underscore belongs to `RUN_STACK`, the stack of all unowned objects.
pub(super) fn is_backup_allowed(rights: &Rights, action: Action, volume: &str) -> bool {
    let mut stacks = volume.match_indices('_').map(|(end, _)| &volume[..end]).peekable();
    match stacks.peek() {
        Some(_) => stacks.all(|stack| rights.allows(action, stack)),
        None => rights.allows(action, RUN_STACK),
    }
}

/// Returns whether a backup without an id, which is stored under `name`, is of this volume. The volume must
/// have had that name from the start, and have the same stack. Repositories store whole seconds.
pub(super) fn is_backup_of(backup: &StoredBackup, volume: &Volume, name: &str) -> bool {
    **volume.former_names.first().unwrap_or(&volume.name) == *name
        && (backup.stack.is_empty() || backup.stack == find_volume_owner(volume))
        && backup.at.0 / 1_000 >= volume.created.0 / 1_000
}

/// Returns the nodes on which the backups of `stack` look for a normalized path.
pub(super) fn list_path_homes(state: &State, stack: &str, path: &str) -> BTreeSet<NodeId> {
    if state.level() >= Level::DATA_IDENTITIES {
        return state.list_path_homes(stack, path);
    }
    state.find_data(&DataId::parse(path)).into_iter().flat_map(DataRecord::list_homes).collect()
}

/// Returns whether the default backups are concerned with paths of nodes that no container has written.
pub(super) fn covers_unwritten_paths(state: &State) -> bool {
    state.level() >= Level::UNWRITTEN_PATH_BACKUPS
}

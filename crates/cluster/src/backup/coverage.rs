//! Writes a hint for users that lists what has no backup: volumes, and the replicated state of the cluster. A
//! missing backup may be intended, so it is only a hint, and is not reported as a problem.

use super::has_data;
use crate::{
    access::{Action, Rights, Subject},
    model::{PREVIEW_MARK, RUN_STACK, Volume},
    state::State,
};

/// Largest number of volumes that the text names.
const MAX_NAMED: usize = 3;

/// Returns a line that names the data without a backup which a user may see, or `None` if there is none.
/// `stack` limits it to the volumes of one stack, unless it is empty.
#[must_use]
pub fn describe_data_without_backup(state: &State, rights: &Rights, stack: &str) -> Option<String> {
    let is_shown = |volume: &Volume| {
        // `RUN_STACK` owns everything that belongs to no other stack.
        let owner = Subject::Volume(&volume.name).find_owner(state).unwrap_or(RUN_STACK);
        // A preview is a temporary stack for a Git branch. It cannot have backups, so its volumes are left
        // out.
        let is_preview = owner.contains(PREVIEW_MARK);
        (stack.is_empty() || owner == stack) && !is_preview && rights.allows(Action::Read, owner)
    };
    let volumes = state.volumes().filter(|volume| lacks_backup(volume) && is_shown(volume));
    let names: Vec<&str> = volumes.map(|volume| &*volume.name).collect();
    let of_volumes = match names.len() {
        0 => None,
        1 => Some(format!("volume {}", names[0])),
        2..=MAX_NAMED => Some(format!("volumes {}", names.join(", "))),
        count => Some(format!("volumes {} and {} more", names[..MAX_NAMED].join(", "), count - MAX_NAMED)),
    };
    // The cluster accepts a repository only together with a first backup of the state, so the state has a
    // backup if there is a repository. Only admins are told, and only in the hint for the whole cluster.
    let lacks_repository = state.cluster_repository().is_none() && rights.is_admin() && stack.is_empty();
    match (lacks_repository, of_volumes) {
        (true, None) => Some("no backup of the cluster's state (see wharf backup --help)".to_owned()),
        (true, Some(volumes)) => {
            Some(format!("no backup of the cluster's state, nor of {volumes} (see wharf backup --help)"))
        }
        (false, Some(volumes)) => Some(format!("no backup of {volumes} (see wharf volume backup --help)")),
        (false, None) => None,
    }
}

/// Returns whether a volume has data of which Wharf could make a backup, and has made none.
fn lacks_backup(volume: &Volume) -> bool {
    let is_supported = volume.spec.is_directory() && volume.nodes.len() == 1;
    is_supported && has_data(volume) && !volume.removing && volume.backups.last_good.is_none()
}

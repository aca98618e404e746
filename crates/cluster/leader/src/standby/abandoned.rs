//! Finds the writes that a volume has left behind when it went back to its previous writer.

use wharf_model::{Failover, KEPT_PREFIX, Volume, find_former_epoch};
use wharf_replicated::state::{KnownCopy, State};

/// Returns the former copy with the writes since a failover, if the volume has gone back to the previous
/// writer without them. A copy that another failover has left is not meant.
#[must_use]
pub fn find_abandoned_writes<'a>(
    state: &'a State,
    volume: &'a Volume,
    failover: &Failover,
) -> Option<KnownCopy<'a>> {
    state.node_named(&failover.from).filter(|node| volume.data.is_on(node.id))?;
    let to = state.node_named(&failover.to)?.id;
    let before = find_former_epoch(&failover.snapshot)?;
    let failovers = &volume.standby_history.failovers;
    let later = state.list_copies(volume).into_iter().filter(|copy| {
        copy.node.id == to
            && copy.snapshot.starts_with(KEPT_PREFIX)
            && find_former_epoch(copy.snapshot).is_some_and(|epoch| epoch > before)
            && failovers.iter().all(|other| other.snapshot != copy.snapshot)
    });
    later.min_by_key(|copy| find_former_epoch(copy.snapshot))
}

//! Names of the snapshots in which nodes keep former copies of a volume. They are stored on the nodes' disks.

use super::standby::{KEPT_PREFIX, format_epoch, parse_epoch};

/// Beginning of the name under which a standby keeps a former copy.
const STANDBY_PREFIX: &str = "standby-";
/// Beginning of the name under which a promoted standby keeps other data of a volume.
const REPLACED_PREFIX: &str = "before-promotion-";

/// Returns the name of the snapshot in which a standby keeps a round that it has got in an epoch.
#[must_use]
pub fn format_standby_snapshot_name(epoch: u64, round: &str) -> String {
    let end = round.get(round.len().saturating_sub(6)..).unwrap_or_default();
    format!("{STANDBY_PREFIX}{}-{end}", format_epoch(epoch))
}

/// Returns the name of the snapshot in which a node keeps the plain data that it had under a volume's name
/// when it became the writer of `epoch`. It must differ from the name for what the node writes in that epoch.
#[must_use]
pub fn format_replaced_snapshot_name(epoch: u64) -> String {
    format!("{REPLACED_PREFIX}{}", format_epoch(epoch))
}

/// Returns the epoch of a snapshot that a former writer or standby has kept, or `None` for other snapshots.
/// It is 0 for data of unknown origin.
#[must_use]
pub fn find_former_epoch(snapshot: &str) -> Option<u64> {
    if let Some(rest) = snapshot.strip_prefix(REPLACED_PREFIX) {
        return parse_epoch(rest).and(Some(0));
    }
    if let Some(rest) = snapshot.strip_prefix(STANDBY_PREFIX) {
        return parse_epoch(rest.split_once('-')?.0);
    }
    parse_epoch(snapshot.strip_prefix(KEPT_PREFIX)?)
}

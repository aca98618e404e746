//! The rules by which a node decides whether its copy may go. Agents call these pure functions.
//!
//! A *round* is a snapshot that a writer sends to its standby. Its name has the time at which it was made.
//! The *ancestors* of a volume's data are rounds from which that data has developed. They are stored with the
//! data, so they follow it to other nodes, and are reverted together with it.
//!
//! A standby's copy goes only for a round that builds on it, or if it is an ancestor of the volume's present
//! data. In all other cases it becomes a *former* copy, which stays until a user removes it.

use crate::{
    ids::Timestamp,
    model::{Failover, KEPT_PREFIX, Volume, format_epoch, parse_epoch},
    planted_bugs::{self, Bug},
    state::{KnownCopy, State},
};

/// Largest number of recorded ancestors. A copy that is older than these stays until a user removes it.
pub const MAX_ANCESTORS: usize = 16;
/// Beginning of the names that have a time. Older agents have chosen random names.
const TIME_MARK: &str = "0000";
/// Number of the hexadecimal digits of that time.
const TIME_DIGITS: usize = 12;
/// Beginning of the name under which a standby keeps a former copy. It is stored on the disks of nodes.
const STANDBY_PREFIX: &str = "standby-";
/// Beginning of the name under which a promoted standby keeps other data of a volume. It is stored, too.
const REPLACED_PREFIX: &str = "before-promotion-";

/// Returns the time at which a round was made, if its name has one.
#[must_use]
pub fn find_round_time(round: &str) -> Option<Timestamp> {
    u64::from_str_radix(round.strip_prefix(TIME_MARK)?.get(..TIME_DIGITS)?, 16).ok().map(Timestamp)
}

fn find_latest_time(rounds: &[String]) -> Option<Timestamp> {
    rounds.iter().filter_map(|round| find_round_time(round)).max()
}

/// Returns the name of a new round. Its time is after that of the `earlier` ones, even if a clock is wrong.
#[must_use]
pub fn name_round(now: Timestamp, earlier: &[String], random: u64) -> String {
    let time = find_latest_time(earlier).map_or(now, |latest| now.max(latest.plus_millis(1)));
    format!("{TIME_MARK}{:0TIME_DIGITS$x}{random:016x}", time.0.min((1 << (4 * TIME_DIGITS)) - 1))
}

/// Returns whether a writer that has the rounds `own` has lost data which its standby has. `offered` is the
/// standby's copy, which must be from this writer. An unknown earlier round means that the standby has the
/// older disk.
#[must_use]
pub fn is_writer_outdated(own: &[String], offered: &str) -> bool {
    find_round_time(offered) > find_latest_time(own) && !planted_bugs::is_active(Bug::OlderDiskUnnoticed)
}

/// Returns whether a writer has an older disk than the round of the time `known`, which a standby has had.
/// `own` are the rounds in its store, and their `ancestors`. The names of older agents cannot be compared.
#[must_use]
pub fn lacks_round(own: &[String], ancestors: &[String], known: Timestamp) -> bool {
    own.iter().all(|round| find_round_time(round).is_some())
        && find_latest_time(own).max(find_latest_time(ancestors)) < Some(known)
        && !planted_bugs::is_active(Bug::OlderDiskUnnoticed)
}

/// Adds rounds to the ancestors of some data, and forgets the oldest ones.
pub fn add_ancestors(ancestors: &mut Vec<String>, rounds: &[String]) {
    for round in rounds {
        if !ancestors.contains(round) {
            ancestors.push(round.clone());
        }
    }
    ancestors.drain(..ancestors.len().saturating_sub(MAX_ANCESTORS));
}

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

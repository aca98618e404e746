//! The rules by which a node decides whether its copy may go.
//!
//! A *round* is a snapshot that a writer sends to its standby. Its name has the time at which it was made.
//! The *ancestors* of a volume's data are rounds from which that data has developed. They are stored with the
//! data, so they follow it to other nodes, and are reverted together with it.
//!
//! A standby's copy goes only for a round that builds on it, or if it is an ancestor of the volume's present
//! data. In all other cases it becomes a *former* copy, which stays until a user removes it.

use wharf_model::{
    fencing::MAX_ANCESTORS,
    ids::Timestamp,
    planted_bugs::{self, Bug},
};

/// Beginning of the names that have a time. Old stored rounds have random names.
const TIME_MARK: &str = "0000";
/// Number of the hexadecimal digits of that time.
const TIME_DIGITS: usize = 12;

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
/// `own` are the rounds in its store, and their `ancestors`. Random names cannot be compared.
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

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::{find_former_epoch, format_standby_snapshot_name};

    #[test]
    fn the_names_of_rounds_tell_which_node_has_the_older_disk() {
        let first = name_round(Timestamp(5_000), &[], 7);
        // The clock has been set back.
        let second = name_round(Timestamp(1_000), std::slice::from_ref(&first), 3);
        assert_eq!((second.len(), find_round_time(&second)), (32, Some(Timestamp(5_001))));
        assert!(is_writer_outdated(std::slice::from_ref(&first), &second));
        for offered in [first.as_str(), second.as_str(), "", "ffffffffffffffffffffffffffffffff"] {
            assert!(!is_writer_outdated(std::slice::from_ref(&second), offered), "{offered}");
        }
        let names =
            [format_standby_snapshot_name(9, &first), "before-failover-8".to_owned(), "nightly-7".to_owned()];
        assert_eq!(names.map(|name| find_former_epoch(&name)), [Some(9), Some(8), None]);
    }
}

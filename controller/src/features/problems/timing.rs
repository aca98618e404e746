//! Collects the facts for problems with time: the controllers' clocks, and the length of the *outage* before
//! this term, during which the cluster had no leader.
//!
//! Each controller reports its last period without a leader as a pair: its length, and its age (the time
//! since it ended). Both are in milliseconds.

use std::time::Duration;

use crate::{base::clock::millis, core::Core};
use wharf_problems::Timing;

/// A controller's period without a leader counts only if it ended within this time of the term's start.
/// Otherwise, only that controller was disconnected.
const ELECTION_TIME: Duration = Duration::from_secs(10);
/// Largest error of a reported age.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// Updates `timing` for a new round. `timing.outage` only grows, because a controller forgets its own outage
/// when it restarts.
pub(super) fn update_timing(timing: &mut Timing, core: &Core, term_age: Duration) {
    timing.term_age = term_age;
    timing.clocks = core.proposer.read_clocks();
    // The reports of the others are needed too, because this leader may have just been started.
    let own_outage =
        core.leader_timeout.find_last_outage().map(|(length, age)| (millis(length), millis(age)));
    let peer_outages = core.peer_statuses.latest().into_values().map(|report| {
        let age = report.status.leaderless_age.saturating_add(millis(report.received_at.elapsed()));
        (report.status.leaderless_time, age)
    });
    let outage = find_outage(millis(term_age), own_outage, peer_outages);
    timing.outage = timing.outage.max(Duration::from_millis(outage));
}

/// Returns the length of the longest reported period that has ended with the election of this leader.
fn find_outage(term_age: u64, own: Option<(u64, u64)>, peers: impl Iterator<Item = (u64, u64)>) -> u64 {
    // An outage that ended when this term began has the same age as the term.
    let is_near_election = |(_, age): &(u64, u64)| age.abs_diff(term_age) <= millis(ELECTION_TIME);
    // The leader's own period has ended with its election, which can be a while before it began to work.
    let election_age = own.filter(is_near_election).map_or(term_age, |(_, age)| age);
    // A controller whose period has ended earlier has found the previous leader, so only it was cut off.
    let periods = peers.chain(own).filter(is_near_election);
    let periods = periods.filter(|(_, age)| *age <= election_age.saturating_add(millis(REPORT_DELAY)));
    periods.map(|(length, _)| length).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_that_returned_to_the_previous_leader_shows_no_outage() {
        let find = |peer| find_outage(1000, Some((700, 1200)), [peer].into_iter());
        assert_eq!(find((40_000, 9000)), 700);
        assert_eq!(find((40_000, 1100)), 40_000);
    }
}

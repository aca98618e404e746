//! Collects the facts about time: the controllers' clocks, and for how long the cluster had no leader before
//! this term.

use std::time::Duration;

use crate::{base::clock::millis, core::Core};
use wharf_problems::Timing;

/// Largest distance between the end of a controller's time without a leader and the start of the term. A
/// controller that finds the leader at another time was only disconnected itself.
const ELECTION_TIME: Duration = Duration::from_secs(10);

/// Updates the timing. It keeps the longest outage, because a controller forgets its own when it stops.
pub(super) fn update_timing(timing: &mut Timing, core: &Core, term_age: Duration) {
    timing.term_age = millis(term_age);
    timing.clocks = core.proposer.read_clocks().map(|time| time.0);
    // The leader itself may have just been started.
    let own = core.leader_timeout.find_last_outage().map(|(time, age)| (millis(time), millis(age)));
    let others = core.peer_statuses.latest().into_values().map(|report| {
        let age = report.status.leaderless_age.saturating_add(millis(report.received_at.elapsed()));
        (report.status.leaderless_time, age)
    });
    let before_term = others
        .chain(own)
        .filter(|(_, age)| Duration::from_millis(age.abs_diff(timing.term_age)) <= ELECTION_TIME);
    timing.outage = before_term.map(|(time, _)| time).fold(timing.outage, u64::max);
}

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
    // An outage that ended when this term began has the same age as the term.
    let before_term = peer_outages
        .chain(own_outage)
        .filter(|(_, age)| Duration::from_millis(age.abs_diff(millis(term_age))) <= ELECTION_TIME);
    timing.outage =
        before_term.map(|(length, _)| Duration::from_millis(length)).fold(timing.outage, Duration::max);
}

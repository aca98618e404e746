//! Counts the healthy writers that leases of several lengths would kill.
//!
//! Each run has one trouble of 1 to 20 seconds, which ends by itself. Renewals do not depend on the length of
//! the lease, so a run measures their longest gap, and each lease up to that length kills the writer.

use super::{LEADER, Run, TICK};
use crate::checks::Violation;
use std::{ops::Range, time::Duration};

/// Lengths of a lease that are compared, in seconds.
pub const LENGTHS: [u64; 4] = [8, 10, 12, 15];
/// Longest trouble, and time for the recovery from it, in milliseconds.
const MAX_TROUBLE: u64 = 20_000;
const RECOVERY_TIME: u64 = 3_000;

/// Fault after which the writer could go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The writer's agent restarts, or gets no processor time.
    AgentStalls,
    /// The same happens to the standby's agent, while there is no leader.
    StandbyStallsWithoutLeader,
    /// The writer reaches no other machine.
    LinkIsCut,
    /// The writer's machine stands still, but its clock does not.
    MachineFreezes,
    /// The machine with the leader and the standby is away, and there is no arbiter.
    LeaderAndStandbyAreAway,
}

impl Trouble {
    /// All troubles.
    pub const ALL: [Trouble; 5] = [
        Trouble::AgentStalls,
        Trouble::StandbyStallsWithoutLeader,
        Trouble::LinkIsCut,
        Trouble::MachineFreezes,
        Trouble::LeaderAndStandbyAreAway,
    ];
}

/// Part of a node that asks for leases, and grants them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewer {
    /// The agent, as in the product.
    Agent,
    /// The best that a separate process could be: neither a restart nor a busy machine delays it.
    Ideal,
}

/// Returns the greatest age that the writer's lease reaches in a run.
fn measure_gap(seed: u64, trouble: Trouble, renewer: Renewer) -> Result<Duration, Violation> {
    let mut run = Run::start(seed, /* has_arbiters */ false)?;
    let offset = run.rng.range(0..=2_000);
    run.advance(offset)?;
    let standby = run.find_standby().expect("the cluster has settled");
    let until = run.now + run.rng.range(1_000..=MAX_TROUBLE);
    let stalled_until = if renewer == Renewer::Ideal { 0 } else { until };
    match trouble {
        Trouble::AgentStalls => run.nodes[0].paused_until = stalled_until,
        Trouble::StandbyStallsWithoutLeader => run.nodes[standby].paused_until = stalled_until,
        Trouble::LinkIsCut => {
            for other in [standby, LEADER] {
                (run.cut_until[0][other], run.cut_until[other][0]) = (until, until);
            }
        }
        Trouble::MachineFreezes => run.nodes[0].paused_until = until,
        Trouble::LeaderAndStandbyAreAway => run.nodes[standby].off_until = until,
    }
    if matches!(trouble, Trouble::StandbyStallsWithoutLeader | Trouble::LeaderAndStandbyAreAway) {
        (run.planner, run.leaderless_until) = (None, until);
    }
    let mut longest = Duration::ZERO;
    while run.now < until + RECOVERY_TIME {
        run.advance(TICK)?;
        let writer = &run.nodes[0];
        longest = longest.max(writer.read_clock(run.now).saturating_sub(writer.granted.unwrap_or_default()));
    }
    Ok(longest)
}

/// Returns the number of runs in which the writer is killed, for each of [`LENGTHS`].
///
/// # Errors
/// If a run has two writers, or loses more than it reports.
pub fn count_kills(seeds: Range<u64>, trouble: Trouble, renewer: Renewer) -> Result<[usize; 4], Violation> {
    let gaps = seeds.map(|seed| measure_gap(seed, trouble, renewer)).collect::<Result<Vec<_>, _>>()?;
    Ok(LENGTHS.map(|length| gaps.iter().filter(|gap| gap.as_secs() >= length).count()))
}

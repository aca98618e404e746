//! Decides when a node takes the floating address (a virtual IP that fails over between nodes), and when it
//! gives it up. The holder announces the address by ARP at a fixed interval. The other candidates listen, and
//! take the address if the holder falls silent. A *conflict* means that two machines hold the address.
//!
//! All times are numbers of ticks. An agent that was not scheduled for a while has sent no probes meanwhile,
//! so that time must not count as silence.
//!
//! ```text
//! listening --the holder is silent--> probing --silent for this node's timeout--> holding
//!     ^                                  |                                           |
//!     +------ another machine answers ---+                                           |
//!     +------ a conflict lasts, or occurs while this node has no session ------------+
//! ```
//!
//! The timeout grows with the node's rank, so that nodes do not take the address at the same time.

use std::time::Duration;

/// Interval at which [`Claim::tick`] is called.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// Interval at which the holder renews and announces the address.
const RENEWAL_TICKS: u32 = 5;
/// Silence after which the node with the rank 0 takes the address.
const SILENCE_TICKS: u32 = 12;
/// Additional silence for each further rank. It gives the node time to hear the announcement of a node with a
/// lower rank, which takes the address first.
const RANK_TICKS: u32 = 2;
/// Additional silence for a node without a session. Its view of the tasks may be old, so it comes after all
/// others.
const DISCONNECTED_TICKS: u32 = 7;
/// Duration of a conflict after which the holder with the rank 0 yields. Holders with other ranks yield
/// sooner.
const CONFLICT_TICKS: u32 = 20;

/// Circumstances of a tick.
#[derive(Clone, Copy, Debug)]
pub(super) struct TickInput {
    /// True if another machine has used the address since the last tick.
    pub(super) has_heard_other: bool,
    /// True if the agent has a session with the leader.
    pub(super) is_connected: bool,
    pub(super) rank: u32,
}

/// Work of a tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Wait,
    /// Asks who has the address. A kernel also answers while its agent restarts.
    Probe,
    /// Adds or renews the address, and announces it.
    Hold,
    Release,
}

/// Relation of this node to the address.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Claim {
    /// Time since this node took the address; `None` if it does not hold the address.
    held: Option<u32>,
    /// Time since another machine was heard.
    silence: u32,
    /// Time for which another machine has had the address, too.
    conflict: u32,
}

impl Claim {
    /// Creates the claim of a node that has the address, or takes it at the next tick.
    pub(super) fn take() -> Self {
        // The silence starts at `RENEWAL_TICKS`, because a shorter one would count as a conflict.
        Claim { held: Some(0), silence: RENEWAL_TICKS, conflict: 0 }
    }

    pub(super) fn is_held(&self) -> bool {
        self.held.is_some()
    }

    /// Advances the state by one tick, and returns what the node has to do.
    pub(super) fn tick(&mut self, input: TickInput) -> Action {
        self.silence = if input.has_heard_other { 0 } else { self.silence.saturating_add(1) };
        match self.held {
            None => self.tick_as_candidate(input),
            Some(held) => self.tick_as_holder(held, input),
        }
    }

    /// Takes the address if its holder has been silent for this node's timeout. Before that, probes as soon
    /// as an announcement is overdue.
    fn tick_as_candidate(&mut self, TickInput { is_connected, rank, .. }: TickInput) -> Action {
        let extra_delay = rank.saturating_mul(RANK_TICKS) + if is_connected { 0 } else { DISCONNECTED_TICKS };
        if self.silence.saturating_sub(SILENCE_TICKS) > extra_delay {
            // This tick already announces the address, so it counts as the first tick of holding.
            *self = Claim { held: Some(1), ..Claim::take() };
            Action::Hold
        } else if self.silence > RENEWAL_TICKS {
            Action::Probe
        } else {
            Action::Wait
        }
    }

    /// Releases the address if this node loses a conflict. Otherwise, renews the address every
    /// `RENEWAL_TICKS`, and probes in between while there is a conflict. `held` is the time since this node
    /// took the address.
    fn tick_as_holder(
        &mut self,
        held: u32,
        TickInput { has_heard_other, is_connected, rank }: TickInput,
    ) -> Action {
        // A conflict lasts while another machine was heard within its interval of announcements.
        self.conflict = if self.silence < RENEWAL_TICKS { self.conflict + 1 } else { 0 };
        // A single packet may be the last one of the previous holder, so a node with a session yields only if
        // the conflict lasts. The higher its rank, the sooner it yields. A node without a session yields at
        // once.
        let conflict_timeout = CONFLICT_TICKS.saturating_sub(rank.saturating_mul(RENEWAL_TICKS));
        if has_heard_other && (!is_connected || self.conflict > conflict_timeout) {
            *self = Claim::default();
            return Action::Release;
        }
        self.held = Some(held.wrapping_add(1));
        if held.is_multiple_of(RENEWAL_TICKS) {
            Action::Hold
        } else if self.conflict > 0 {
            Action::Probe
        } else {
            Action::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes in one network, by their ranks: the claim of each, and whether it has a session.
    type Nodes = Vec<(Claim, bool)>;

    /// Runs the nodes for five seconds, and returns the ranks of the holders after each tick. `has_stranger`
    /// adds a machine that has the address, and only answers probes.
    fn simulate(nodes: &mut Nodes, has_stranger: bool) -> Vec<Vec<usize>> {
        let mut heard = vec![false; nodes.len()];
        let list_holders =
            |nodes: &Nodes| Vec::from_iter((0..nodes.len()).filter(|at| nodes[*at].0.is_held()));
        let run_tick = |_| {
            let mut next = vec![false; nodes.len()];
            for rank in 0..nodes.len() {
                let (claim, is_connected) = &mut nodes[rank];
                let has_heard_other = heard[rank];
                let is_connected = *is_connected;
                match claim.tick(TickInput { has_heard_other, is_connected, rank: rank as u32 }) {
                    Action::Hold => (0..next.len()).for_each(|other| next[other] |= other != rank),
                    Action::Probe => {
                        next[rank] |= has_stranger || list_holders(nodes).iter().any(|other| *other != rank);
                    }
                    Action::Wait | Action::Release => {}
                }
            }
            heard = next;
            list_holders(nodes)
        };
        (0..50).map(run_tick).collect()
    }

    #[test]
    fn one_node_takes_a_free_address_within_three_seconds_and_connected_ones_first() {
        for (sessions, holder) in [([true; 3], 0), ([false, false, true], 2), ([false; 3], 0)] {
            let holders = simulate(&mut sessions.map(|session| (Claim::default(), session)).to_vec(), false);
            assert!(holders.iter().all(|all| all.len() < 2), "{holders:?}");
            assert!(holders[29..].iter().all(|all| *all == [holder]), "{holders:?}");
        }
    }

    #[test]
    fn a_holder_keeps_the_address_whatever_its_rank_and_session() {
        let mut nodes = vec![(Claim::default(), true), (Claim::default(), true), (Claim::take(), false)];
        assert!(simulate(&mut nodes, false).iter().all(|all| *all == [2]));
    }

    #[test]
    fn two_holders_become_one_without_a_gap() {
        for (sessions, holder) in [([true, true], 0), ([false, true], 1)] {
            let holders = simulate(&mut sessions.map(|session| (Claim::take(), session)).to_vec(), false);
            assert!(holders.iter().all(|all| all.contains(&holder)), "{holders:?}");
            assert!(holders[20..].iter().all(|all| *all == [holder]), "{holders:?}");
        }
    }

    #[test]
    fn the_address_of_another_machine_is_left_alone() {
        assert!(simulate(&mut vec![(Claim::default(), true); 3], true).iter().all(Vec::is_empty));
    }
}

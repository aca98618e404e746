//! Checks of failure detection: a leader declares a node down only after its timeout, and waits longer if
//! many nodes fail together.

use super::{Check, Checked, ensure};
use crate::time::{Micros, SECOND};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use wharf_model::{NodeState, ids::NodeId};
use wharf_replicated::{command::Command, state::State};

/// Shortest time without messages before a node may be declared down: its timeout of 5 s minus 4 %, because
/// the clock of the leader may be fast.
const MIN_SILENCE: Micros = 4_800 * SECOND / 1_000;
/// The same for a node whose machine has sent no packets: 3 s minus 4 %.
const MIN_MACHINE_SILENCE: Micros = 2_880 * SECOND / 1_000;
/// Losses within this time after the last message of a lost node count as simultaneous. The leader uses twice
/// the timeout of 5 s. The check uses less, because the clock of the leader may be fast.
const MASS_LOSS_WINDOW: Micros = 9 * SECOND;

/// Times of leadership starts and of messages from nodes.
#[derive(Debug, Default)]
pub struct FailureDetection {
    /// Shortest time without messages after which nodes that failed together may be declared down.
    mass_loss_silence: Micros,
    /// Start of the leadership in each term.
    term_starts: BTreeMap<u64, Micros>,
    /// Time of the last message that the leader of a term received from a node.
    last_messages: BTreeMap<(u64, NodeId), Micros>,
    /// Nodes that the leader of each term has declared down by itself.
    lost: BTreeMap<u64, BTreeSet<NodeId>>,
}

impl FailureDetection {
    /// Creates the check for this additional timeout of mass failures.
    #[must_use]
    pub fn new(mass_loss_timeout: Duration) -> Self {
        // On a leader with a fast clock, this time passes up to 4 % earlier.
        let mass_loss_silence = u64::try_from(mass_loss_timeout.as_micros()).unwrap_or(u64::MAX) / 100 * 96;
        FailureDetection { mass_loss_silence, ..FailureDetection::default() }
    }

    /// Records the start of a leadership.
    pub fn start_term(&mut self, term: u64, now: Micros) {
        self.term_starts.insert(term, now);
        self.lost.remove(&term);
    }

    /// Records a message from a node.
    pub fn record_message(&mut self, term: u64, node: NodeId, now: Micros) {
        self.last_messages.insert((term, node), now);
        self.lost.entry(term).or_default().remove(&node);
    }

    /// Returns the time for which the leader of a term has not received a message from a node.
    fn measure_silence(&self, term: u64, node: NodeId, now: Micros) -> Micros {
        let since = self.term_starts.get(&term).max(self.last_messages.get(&(term, node))).copied();
        now.saturating_sub(since.unwrap_or_default())
    }

    /// Checks a command that the leader of a term proposes, based on `state`. `last_packet` returns when the
    /// leader's machine last got a packet of a node's session.
    ///
    /// # Errors
    /// If it declares nodes down too soon.
    pub fn check_proposal(
        &mut self,
        term: u64,
        command: &Command,
        state: &State,
        now: Micros,
        last_packet: impl Fn(NodeId) -> Option<Micros>,
    ) -> Checked {
        let Command::SetNodeStates { nodes } = command else { return Ok(()) };
        let declared_down =
            nodes.iter().filter(|(_, to, _)| *to == NodeState::Down).map(|(node, _, _)| *node);
        for node in declared_down.clone() {
            let silence = self.measure_silence(term, node, now);
            let is_unreachable = last_packet(node).is_some_and(|time| now >= time + MIN_MACHINE_SILENCE);
            ensure(silence >= MIN_SILENCE || is_unreachable, Check::DeclaredDownTooSoon, || {
                format!("node {node} is declared down in term {term} after {} ms", silence / 1_000)
            })?;
        }
        // Nodes that never connected do not count as failed.
        let has_connected =
            |node: &NodeId| state.node(*node).is_some_and(|node| !node.awaits_first_session());
        let recently_lost = declared_down
            .filter(has_connected)
            .filter(|node| self.measure_silence(term, *node, now) < self.mass_loss_silence);
        let mut lost: BTreeSet<NodeId> = recently_lost.collect();
        let has_recently_lost = !lost.is_empty();
        let lost_before = self.lost.get(&term).into_iter().flatten().copied();
        // Nodes that an operator has removed after their loss do not count either.
        let lost_before = lost_before.filter(|node| state.node(*node).is_some());
        lost.extend(lost_before.filter(|node| {
            self.measure_silence(term, *node, now) < MASS_LOSS_WINDOW.min(self.mass_loss_silence)
        }));
        let present =
            state.nodes().filter(|node| node.status.state != NodeState::Down && !node.awaits_first_session());
        let all: BTreeSet<NodeId> = present.map(|node| node.id).chain(lost.iter().copied()).collect();
        // Like the leader, the check treats the loss of more than a third of the nodes as a mass failure, but
        // never the loss of a single node.
        let is_mass_loss = lost.len() >= 2 && lost.len() * 3 > all.len();
        ensure(!has_recently_lost || !is_mass_loss, Check::MassLossDeclaredDown, || {
            format!("{lost:?} of {} nodes are declared down in term {term}", all.len())
        })?;
        self.lost.insert(term, lost);
        Ok(())
    }
}

//! Expected history of a simulated cluster. Each command of the Raft log is executed once here, and every
//! replica is compared with the result.

use super::{Check, Checked, ensure};
use crate::recording;
use std::{
    collections::{BTreeMap, BTreeSet, hash_map::DefaultHasher},
    hash::{Hash, Hasher},
};
use wharf_codec::decode_command;
use wharf_model::{ids::RequestId, level::Level};
use wharf_replicated::{
    event::Event,
    state::{Outcome, State},
};

/// Interval of indexes at which whole states are compared. At other indexes, only parts of the
/// states are compared.
const FULL_COMPARISON_INTERVAL: u64 = 16;

/// Applied command.
#[derive(Debug)]
struct AppliedCommand {
    term: u64,
    command_hash: u64,
    outcome: Outcome,
}

/// Expected history of the replicated log.
#[derive(Debug, Default)]
pub struct ExpectedHistory {
    /// Applied commands by log index.
    applied: BTreeMap<u64, AppliedCommand>,
    /// Log index of each command, with the state after the command.
    states: Vec<(u64, State)>,
    /// First result of each request, with its log index.
    requests: BTreeMap<RequestId, (u64, Outcome)>,
    /// Log indexes of the writes that were acknowledged to clients.
    acknowledged: BTreeSet<u64>,
    /// Raft id of the leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// Number of commands.
    pub commands: u64,
}

impl ExpectedHistory {
    /// Returns a reference to the latest state, or `None` before the first command.
    #[must_use]
    pub fn latest_state(&self) -> Option<&State> {
        self.states.last().map(|(_, state)| state)
    }

    /// Returns the index of the last command.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.states.last().map_or(0, |(index, _)| *index)
    }

    /// Returns the state that reflects the log up to `index`.
    #[must_use]
    pub fn state_at(&self, index: u64) -> Option<&State> {
        let count = self.states.partition_point(|(at, _)| *at <= index);
        count.checked_sub(1).map(|last| &self.states[last].1)
    }

    /// Returns the first result of a request with its index.
    #[must_use]
    pub fn outcome_of(&self, request: RequestId) -> Option<&(u64, Outcome)> {
        self.requests.get(&request)
    }

    /// Records that a client received an acknowledgement for `index`.
    pub fn acknowledge(&mut self, index: u64) {
        self.acknowledged.insert(index);
    }

    /// Returns the highest acknowledged index.
    #[must_use]
    pub fn last_acknowledged(&self) -> u64 {
        self.acknowledged.last().copied().unwrap_or(0)
    }

    /// Checks the leader of a term.
    ///
    /// # Errors
    /// If the term has another leader.
    pub fn check_leader(&mut self, term: u64, id: u64) -> Checked {
        let known = *self.leaders.entry(term).or_insert(id);
        ensure(known == id, Check::TwoLeaders, || format!("controllers {known} and {id} lead term {term}"))
    }

    /// Checks a command that the replica of the controller `by` applied. For the first replica that applies
    /// it, executes the command and returns its events.
    ///
    /// # Errors
    /// If another replica applied a different command or got a different result.
    pub fn check_applied(
        &mut self,
        by: u64,
        index: u64,
        term: u64,
        command: &[u8],
        outcome: &Outcome,
    ) -> Result<Option<Vec<Event>>, super::Violation> {
        let mut hasher = DefaultHasher::new();
        command.hash(&mut hasher);
        let hash = hasher.finish();
        // If the command at this index was acknowledged to a client, another command there means that it was
        // lost.
        let check =
            if self.acknowledged.contains(&index) { Check::AcknowledgedLost } else { Check::ReplicasDiffer };
        if let Some(previous) = self.applied.get(&index) {
            let same = previous.term == term && previous.command_hash == hash;
            ensure(same, check, || {
                format!(
                    "controller {by} applies another entry at index {index}: of term {term}, not {}",
                    previous.term
                )
            })?;
            ensure(previous.outcome == *outcome, Check::ReplicasDiffer, || {
                format!("controller {by} gets {outcome:?} at index {index}, not {:?}", previous.outcome)
            })?;
            return Ok(None);
        }
        let last = self.last_index();
        ensure(index > last, check, || {
            format!("controller {by} applies a command at index {index}, where others have none")
        })?;
        let Ok(envelope) = decode_command(command, Level::NEWEST) else {
            return Err(super::Violation {
                check: Check::ReplicasDiffer,
                detail: format!("the command at index {index} cannot be decoded"),
            });
        };
        let mut state = self.latest_state().cloned().unwrap_or_default();
        let (expected, events) = recording::execute(&mut state, &envelope);
        if let Some(request) = envelope.request {
            if let Some((first, response)) = self.requests.get(&request) {
                // `Joins` reports a second registration, and would never see one if this check came first.
                let is_join = events.iter().any(|event| matches!(event, Event::NodeRegistered { .. }));
                ensure(is_join || (events.is_empty() && *response == expected), Check::AppliedTwice, || {
                    format!(
                        "request {request:?} of index {first} did {events:?} again at {index}: {response:?}, {expected:?}"
                    )
                })?;
            } else {
                self.requests.insert(request, (index, expected.clone()));
            }
        }
        ensure(expected == *outcome, Check::ReplicasDiffer, || {
            format!("controller {by} gets {outcome:?} at index {index}, not {expected:?}")
        })?;
        if index.is_multiple_of(FULL_COMPARISON_INTERVAL) {
            state.check_invariants().map_err(|broken| super::Violation {
                check: Check::StateInconsistent,
                detail: format!("at index {index}, {broken}"),
            })?;
        }
        self.commands += 1;
        self.applied.insert(index, AppliedCommand { term, command_hash: hash, outcome: expected });
        self.states.push((index, state));
        Ok(Some(events))
    }

    /// Checks a state that the controller `by` published. `compare_all` requests a full comparison.
    ///
    /// # Errors
    /// If it differs from the expected state.
    pub fn check_published(&self, by: u64, index: u64, state: &State, compare_all: bool) -> Checked {
        let Some(expected) = self.state_at(index) else { return Ok(()) };
        // These parts are quick to compare.
        let parts = |state: &State| {
            let last = state.history().last().map(|record| record.sequence);
            (state.now(), state.task_count(), last, state.services().count(), state.nodes().count())
        };
        ensure(parts(expected) == parts(state), Check::ReplicasDiffer, || {
            format!("controller {by} at index {index}: {:?}, not {:?}", parts(state), parts(expected))
        })?;
        if compare_all || index.is_multiple_of(FULL_COMPARISON_INTERVAL) {
            ensure(expected == state, Check::ReplicasDiffer, || {
                format!("controller {by} has a different state at index {index}")
            })?;
        }
        Ok(())
    }
}

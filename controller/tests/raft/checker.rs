//! Checks invariants of the whole cluster after every step of a test.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};

use wharf_controller::raft::{
    ApplyError, ConfState, MemberChange, MemberChangeKind, RestoreError, SnapshotDecoder, SnapshotEncoder,
    StateMachine,
};

/// Observations of all replicas since the start of a test.
#[derive(Default)]
pub struct Observations {
    /// Term and command that the first replica applied at each index.
    pub applied: BTreeMap<u64, (u64, Vec<u8>)>,
    /// Index of each applied command. Tests propose every command only once.
    pub applied_at: HashMap<Vec<u8>, u64>,
    /// Commands whose proposers received a success, by index.
    pub acknowledged: BTreeMap<u64, Vec<u8>>,
    /// Commands whose proposers received an error that rules out that they are applied.
    pub rejected: HashSet<Vec<u8>>,
    /// Leader of each term.
    pub leaders: HashMap<u64, u64>,
    /// Voters and learners after the change at each index.
    pub memberships: BTreeMap<u64, (BTreeSet<u64>, BTreeSet<u64>)>,
    /// Number of successful reads.
    pub reads: usize,
    /// Cost of a snapshot that all state machines report, in bytes of entries.
    pub snapshot_cost: u64,
}

impl Observations {
    /// Returns the highest index that a proposer received.
    pub fn acknowledged_index(&self) -> u64 {
        self.acknowledged.keys().next_back().copied().unwrap_or(0)
    }

    fn apply(&mut self, index: u64, term: u64, command: &[u8]) {
        let entry = (term, command.to_vec());
        let recorded = self.applied.entry(index).or_insert_with(|| entry.clone());
        assert_eq!(*recorded, entry, "two replicas differ at index {index}");
        let position = *self.applied_at.entry(entry.1.clone()).or_insert(index);
        assert_eq!(position, index, "a command was applied twice");
        assert!(
            !self.rejected.contains(command),
            "a command was applied after its proposer received a definite error"
        );
    }

    pub fn acknowledge(&mut self, index: u64, command: Vec<u8>) {
        assert_eq!(self.applied.get(&index).map(|(_, recorded)| recorded), Some(&command));
        self.acknowledged.insert(index, command);
    }

    pub fn reject(&mut self, command: Vec<u8>) {
        assert!(
            !self.applied_at.contains_key(&command),
            "a command with a definite error was already applied"
        );
        self.rejected.insert(command);
    }

    pub fn record_leader(&mut self, term: u64, id: u64) {
        let recorded = *self.leaders.entry(term).or_insert(id);
        assert_eq!(recorded, id, "two leaders in term {term}");
    }
}

/// Observations that are shared by all replicas of a test.
#[derive(Clone, Default)]
pub struct Checker(Arc<Mutex<Observations>>);

impl Checker {
    pub fn observations(&self) -> MutexGuard<'_, Observations> {
        // A failed assertion poisons the lock. Ignore that, so that only the first failure is reported.
        self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Contents of a snapshot.
#[derive(Default)]
pub struct Restored {
    applied_commands: Vec<(u64, u64, Vec<u8>)>,
    contexts: BTreeMap<u64, Vec<u8>>,
}

/// State machine that records all applied commands and reports them to the checker.
pub struct Machine {
    checker: Checker,
    /// Log index, term and contents of each applied command.
    pub applied_commands: Vec<(u64, u64, Vec<u8>)>,
    /// Data that was proposed with each member, such as its address in a real cluster.
    pub contexts: BTreeMap<u64, Vec<u8>>,
    /// Last log index that was published to readers.
    pub published: u64,
}

impl Machine {
    pub fn new(checker: Checker) -> Self {
        Self { checker, applied_commands: Vec::new(), contexts: BTreeMap::new(), published: 0 }
    }
}

impl StateMachine for Machine {
    type Output = usize;
    type Restored = Restored;

    fn apply(&mut self, index: u64, term: u64, command: &[u8]) -> Result<usize, ApplyError> {
        assert!(self.applied_commands.last().is_none_or(|(last, ..)| *last < index), "indexes go backwards");
        self.checker.observations().apply(index, term, command);
        self.applied_commands.push((index, term, command.to_vec()));
        Ok(self.applied_commands.len())
    }

    fn applied_batch(&mut self, applied: u64) {
        assert!(applied >= self.published);
        self.published = applied;
    }

    fn membership_changed(&mut self, index: u64, members: &ConfState, changed: &[MemberChange]) {
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<_>>();
        let now = (set(&members.voters), set(&members.learners));
        let mut observations = self.checker.observations();
        let recorded = observations.memberships.entry(index).or_insert_with(|| now.clone());
        assert_eq!(*recorded, now, "two replicas differ in members at index {index}");
        for change in changed {
            match change.kind {
                MemberChangeKind::Removed => drop(self.contexts.remove(&change.id)),
                _ if change.context.is_empty() => {}
                _ => drop(self.contexts.insert(change.id, change.context.clone())),
            }
        }
    }

    fn estimate_snapshot_cost(&self) -> u64 {
        self.checker.observations().snapshot_cost
    }

    fn snapshot(&self) -> SnapshotEncoder {
        let applied_commands = self.applied_commands.clone();
        let contexts = self.contexts.clone();
        Box::new(move |to| {
            // Each record has two numbers, the length of its payload, and the payload.
            let mut put = |numbers: [u64; 2], payload: &[u8]| {
                for number in numbers.into_iter().chain([payload.len() as u64]) {
                    to.write_all(&number.to_le_bytes())?;
                }
                to.write_all(payload)
            };
            // Log indexes start at 1, so 0 marks the context of a member.
            for (id, context) in &contexts {
                put([0, *id], context)?;
            }
            for (index, term, command) in &applied_commands {
                put([*index, *term], command)?;
            }
            Ok(())
        })
    }

    fn decoder(&self) -> SnapshotDecoder<Restored> {
        Box::new(|from| {
            let mut bytes = Vec::new();
            from.read_to_end(&mut bytes).map_err(|error| RestoreError(error.to_string()))?;
            let mut rest = &bytes[..];
            let mut restored = Restored::default();
            let take = |rest: &mut &[u8], len: usize| {
                let (head, tail) = rest.split_at_checked(len).ok_or(RestoreError("too short".into()))?;
                *rest = tail;
                Ok(head.to_vec())
            };
            while !rest.is_empty() {
                let mut number = || Ok(u64::from_le_bytes(take(&mut rest, 8)?.try_into().unwrap()));
                let first = number()?;
                let second = number()?;
                let len = number()?;
                let payload = take(&mut rest, len as usize)?;
                if first == 0 {
                    restored.contexts.insert(second, payload);
                } else {
                    restored.applied_commands.push((first, second, payload));
                }
            }
            Ok(restored)
        })
    }

    fn restore(&mut self, index: u64, state: Restored) {
        let Restored { applied_commands, contexts } = state;
        let mut observations = self.checker.observations();
        for (index, term, command) in &applied_commands {
            observations.apply(*index, *term, command);
        }
        assert!(applied_commands.last().is_none_or(|(last, ..)| *last <= index));
        let recorded = observations.applied.range(..=index).count();
        assert_eq!(recorded, applied_commands.len(), "a snapshot lacks something that was applied");
        drop(observations);
        self.applied_commands = applied_commands;
        self.contexts = contexts;
    }
}

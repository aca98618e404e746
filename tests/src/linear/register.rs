//! Specification of a register: its behaviour when operations happen one after another. The library
//! stateright searches for an order of the concurrent operations in a recorded history that agrees with it.

use stateright::semantics::SequentialSpec;
use std::{
    collections::HashSet,
    hash::{Hash, Hasher},
    panic::resume_unwind,
    sync::{Arc, Mutex, PoisonError},
};

use super::history::{Call, Outcome};

/// Operation with what the checker knows about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// Index in the register's history.
    pub(super) id: usize,
    pub(super) call: Call,
    /// Version that it created, if any client observed it.
    pub(super) version: Option<u64>,
}

/// Value of a register, with a growing version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Value {
    value: Option<u64>,
    /// `None` after a write whose version no client observed.
    version: Option<u64>,
    /// Latest version that a client has observed. The next one is greater.
    observed_version: u64,
}

impl Value {
    /// Sets the value. Returns false if `version` is not greater than the latest observed one.
    fn set(&mut self, value: u64, version: Option<u64>) -> bool {
        if version.is_some_and(|version| version <= self.observed_version) {
            return false;
        }
        self.value = Some(value);
        self.version = version;
        self.observed_version = version.unwrap_or(self.observed_version);
        true
    }

    /// Returns whether `step` can have the result `outcome` now, and applies it in that case.
    fn apply(&mut self, step: &Step, outcome: &Outcome) -> bool {
        match (step.call, outcome) {
            (Call::Read, Outcome::Read { value, version }) => {
                *value == self.value && Some(*version) == self.version
            }
            (Call::Write { value }, Outcome::Done { version }) => self.set(value, Some(*version)),
            (Call::Cas { expected, value }, Outcome::Done { version }) => {
                self.version == Some(expected) && self.set(value, Some(*version))
            }
            (Call::Cas { expected, .. }, Outcome::Conflict) => self.version != Some(expected),
            _ => false,
        }
    }
}

/// Panic payload that ends a search at its maximum number of steps. stateright has no other way to stop a
/// search.
pub(super) struct StepLimitReached;

/// State shared by all branches of the search.
#[derive(Debug, Default)]
struct SearchState {
    /// Configurations that the search has reached: the applied operations as in [`Register`], and the value.
    visited: HashSet<(Vec<u64>, Value)>,
    steps: u64,
    max_steps: u64,
}

/// Register during one search. The search skips configurations that it has visited before: the operations
/// that have happened and the register's value determine everything that can follow. stateright does not
/// remember them itself and would need exponential time for an incorrect history.
#[derive(Clone, Debug)]
pub(super) struct Register {
    value: Value,
    /// Set of the operations that have happened, with one bit for the `id` of each.
    applied: Vec<u64>,
    search: Arc<Mutex<SearchState>>,
}

impl Register {
    /// Creates a register that was never set, for a search of at most `max_steps` steps.
    pub(super) fn new(max_steps: u64) -> Self {
        let value = Value { version: Some(0), ..Value::default() };
        let search = SearchState { max_steps, ..SearchState::default() };
        Register { value, applied: Vec::new(), search: Arc::new(Mutex::new(search)) }
    }

    fn mark_applied(&mut self, id: usize) {
        let word = id / 64;
        if self.applied.len() <= word {
            self.applied.resize(word + 1, 0);
        }
        self.applied[word] |= 1 << (id % 64);
    }

    /// Counts a step of the search, and ends the search after the last allowed one.
    fn count_step(&self) {
        let mut search = self.search.lock().unwrap_or_else(PoisonError::into_inner);
        search.steps += 1;
        if search.steps > search.max_steps {
            drop(search);
            resume_unwind(Box::new(StepLimitReached));
        }
    }
}

impl PartialEq for Register {
    fn eq(&self, other: &Self) -> bool {
        self.value == other.value && self.applied == other.applied
    }
}

impl Eq for Register {}

impl Hash for Register {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.value.hash(state);
        self.applied.hash(state);
    }
}

impl SequentialSpec for Register {
    type Op = Step;
    type Ret = Outcome;

    /// Applies an operation with an unknown result.
    fn invoke(&mut self, step: &Step) -> Outcome {
        self.count_step();
        self.mark_applied(step.id);
        match step.call {
            Call::Read => Outcome::Read {
                value: self.value.value,
                version: self.value.version.unwrap_or(self.value.observed_version),
            },
            Call::Cas { expected, .. } if self.value.version != Some(expected) => Outcome::Conflict,
            Call::Write { value } | Call::Cas { value, .. } => {
                // This fails if a later version was observed before. Then no read can find the version of
                // this operation any more, and the search rejects the order when it gets to such a read.
                self.value.set(value, step.version);
                Outcome::Unknown
            }
        }
    }

    /// Applies an operation with a known result. Returns false if it cannot have this result now, or if the
    /// search has reached the same configuration before.
    fn is_valid_step(&mut self, step: &Step, outcome: &Outcome) -> bool {
        self.count_step();
        if !self.value.apply(step, outcome) {
            return false;
        }
        self.mark_applied(step.id);
        let configuration = (self.applied.clone(), self.value.clone());
        self.search.lock().unwrap_or_else(PoisonError::into_inner).visited.insert(configuration)
    }
}

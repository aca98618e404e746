//! Checks histories for linearizability. A history contains the operations of test clients on registers,
//! which are objects of a cluster. Registers are checked separately, because a history is linearizable if the
//! history of every register is.

mod prepare;

use super::{
    history::{History, Operation},
    register::{Register, Step, StepLimitReached},
};
use prepare::{ObservedOperation, PreparedHistory, prepare_history};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester};
use std::{
    collections::BTreeMap,
    fmt::Write,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    thread,
};

/// Maximum number of steps of one search. A correct history of a few hundred operations needs a few thousand.
const MAX_STEPS: u64 = 2_000_000;
/// Stack size of the search thread. stateright's search adds one level of recursion per operation.
const STACK_SIZE: usize = 256 << 20;

/// Result of checking a register's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// An order of the operations explains all results.
    Linearizable,
    /// No order explains the results. Contains the reason, or the operations up to the first contradiction.
    Violated(String),
    /// The search exceeded its maximum number of steps.
    Undecided,
}

impl PreparedHistory {
    fn check(&self) -> Verdict {
        // The first search assumes that writes without a known result did not happen. A second search
        // considers them if the first one finds no order.
        match search_order(&self.completed, &[]) {
            Verdict::Violated(_) if !self.uncertain_writes.is_empty() => {
                search_order(&self.completed, &self.uncertain_writes)
            }
            verdict => verdict,
        }
    }

    /// Returns the shortest prefix that is already wrong, which is easier to read than the whole history.
    fn shortest_violation(&self) -> PreparedHistory {
        let mut ends: Vec<u64> = self.completed.iter().map(|(operation, _)| operation.end).collect();
        ends.sort_unstable();
        // A prefix of a correct history is correct, so a binary search finds the first wrong one.
        let valid = ends.partition_point(|end| !matches!(self.up_to(*end).check(), Verdict::Violated(_)));
        self.up_to(ends.get(valid).or(ends.last()).copied().unwrap_or(0))
    }
}

/// Checks the history of one register.
///
/// # Panics
/// If the search itself fails.
#[must_use]
pub fn check_register(operations: &[&Operation]) -> Verdict {
    let prepared = match prepare_history(operations) {
        Ok(prepared) => prepared,
        Err(reason) => return Verdict::Violated(reason),
    };
    match prepared.check() {
        Verdict::Violated(_) => Verdict::Violated(format_violation(&prepared.shortest_violation())),
        verdict => verdict,
    }
}

/// Checks every register of a history.
///
/// # Errors
/// Describes all registers that are not linearizable or could not be decided.
pub fn check_history(history: &History) -> Result<(), String> {
    let mut violations = String::new();
    for (key, operations) in history.by_key() {
        match check_register(&operations) {
            Verdict::Linearizable => {}
            Verdict::Violated(reason) => {
                let _ = writeln!(violations, "register {key} is not linearizable:\n{reason}");
            }
            Verdict::Undecided => {
                let _ = writeln!(
                    violations,
                    "register {key}: no result within {MAX_STEPS} steps ({} operations); use fewer operations per register",
                    operations.len()
                );
            }
        }
    }
    if violations.is_empty() { Ok(()) } else { Err(violations) }
}

/// Searches for an order that explains the results, on a thread with a large stack.
fn search_order(completed: &[ObservedOperation], uncertain_writes: &[ObservedOperation]) -> Verdict {
    thread::scope(|scope| {
        let search = || {
            let tester = create_tester(completed, uncertain_writes);
            let found = catch_unwind(AssertUnwindSafe(|| tester.serialized_history().is_some()));
            match found {
                Ok(true) => Verdict::Linearizable,
                Ok(false) => Verdict::Violated(String::new()),
                Err(panic) if panic.is::<StepLimitReached>() => Verdict::Undecided,
                Err(panic) => resume_unwind(panic),
            }
        };
        let thread = thread::Builder::new().stack_size(STACK_SIZE).spawn_scoped(scope, search);
        thread.expect("a thread can be started").join().expect("the search thread does not panic")
    })
}

/// Start or end of an operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Edge {
    Call,
    Return,
}

/// Creates stateright's tester from calls and returns, ordered by time. With each operation comes the version
/// that it created, if a client has seen that version.
fn create_tester(
    completed: &[ObservedOperation],
    uncertain_writes: &[ObservedOperation],
) -> LinearizabilityTester<usize, Register> {
    let mut edges: Vec<(u64, Edge, usize)> = Vec::new();
    for (id, (operation, _)) in completed.iter().enumerate() {
        edges.push((operation.start, Edge::Call, id));
        edges.push((operation.end, Edge::Return, id));
    }
    for (index, (operation, _)) in uncertain_writes.iter().enumerate() {
        edges.push((operation.start, Edge::Call, completed.len() + index));
    }
    // With equal times the order is unknown. Calls sort before returns, so the operations count as
    // concurrent, which allows more orders.
    edges.sort_unstable();
    let mut tester = LinearizabilityTester::new(Register::new(MAX_STEPS));
    // `prepare_history` can set the end of an uncertain write to a time at which its client had already
    // continued. So operations get new thread numbers.
    let mut threads: BTreeMap<usize, usize> = BTreeMap::new();
    let mut idle: Vec<usize> = Vec::new();
    let mut next = 0;
    for (_, edge, id) in edges {
        match edge {
            Edge::Call => {
                let thread = idle.pop().unwrap_or_else(|| {
                    next += 1;
                    next
                });
                threads.insert(id, thread);
                let (operation, version) =
                    completed.get(id).unwrap_or_else(|| &uncertain_writes[id - completed.len()]);
                let call = operation.call;
                let version = *version;
                tester.on_invoke(thread, Step { id, call, version }).expect("a thread calls when it is idle");
            }
            Edge::Return => {
                let thread = threads[&id];
                let outcome = completed[id].0.outcome;
                tester.on_return(thread, outcome).expect("a thread returns after its call");
                idle.push(thread);
            }
        }
    }
    tester
}

fn format_violation(history: &PreparedHistory) -> String {
    /// Maximum number of printed operations. The exported history contains all operations.
    const MAX_PRINTED: usize = 25;
    let mut all: Vec<&Operation> =
        history.completed.iter().chain(&history.uncertain_writes).map(|(operation, _)| operation).collect();
    all.sort_by_key(|operation| operation.start);
    let lines: Vec<String> = all[all.len().saturating_sub(MAX_PRINTED)..]
        .iter()
        .map(|operation| format_operation(operation))
        .collect();
    format!("contradiction after {} operations, the last of them:\n{}", all.len(), lines.join("\n"))
}

#[expect(clippy::cast_precision_loss, reason = "times are only printed")]
fn format_operation(operation: &Operation) -> String {
    let milliseconds = |nanoseconds: u64| nanoseconds as f64 / 1e6;
    format!(
        "  {:>10.3} ms to {:>10.3} ms  client {:>3} at c{}  {:?} -> {:?}",
        milliseconds(operation.start),
        milliseconds(operation.end),
        operation.client,
        operation.controller + 1,
        operation.call,
        operation.outcome
    )
}

#[cfg(test)]
mod tests;

//! Linearizability tests on real processes. Clients use objects of a cluster as registers while faults occur,
//! and stateright's tester checks the recorded history.
//!
//! A register is a stack, and its value is a label of the volume that the stack declares. One read returns
//! the value and the stack's version, `ApplyStack` sets the value, and `ApplyStack` with an expected version
//! is a compare-and-set.

mod check;
mod client;
mod fault;
mod history;
mod nemesis;
mod register;
mod workload;

pub use check::{Verdict, check_history, check_register};
pub use client::{Client, Consistency, Route};
pub use fault::Fault;
pub use history::{Call, History, Operation, Outcome, RunClock};
pub use nemesis::Nemesis;
pub use workload::{Workload, admin_context};

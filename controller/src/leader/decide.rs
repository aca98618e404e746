//! Decisions of the leader, without clock, threads or network: they take the time and the state as arguments
//! and return commands and messages. The controller's loops and the simulation run the same code.
//!
//! Each decider is created when this controller becomes the leader. Its caller passes in every applied event,
//! or calls `resync` if events may have been missed. It proposes the returned commands, and calls the decider
//! again once they are applied.
//!
//! * [`dispatcher`]: messages to the agents, and the states of their nodes
//! * `orchestrator`: which tasks are created, replaced and stopped; `scheduler`: on which nodes they run
//! * [`membership`]: which controllers vote, and the feature level that all of them support
//! * `reachability`: whether another controller should lead, because more agents reach it

pub mod dispatcher;
pub mod membership;
mod monitor_ends;
mod orchestrator;
mod reachability;
mod scheduler;

pub use orchestrator::Orchestrator;
pub use reachability::Reachability;
pub use scheduler::Scheduler;

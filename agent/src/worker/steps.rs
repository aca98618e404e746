//! Steps that a task goes through on its node, in their order: `prepare`, `start`, `monitor`, `drain` (before
//! a stop), `cleanup`.
//!
//! * `pre_start`: runs containers that have to succeed before the start
//! * `hooks`: runs a service's commands after the start and before the stop
//! * `command`: starts a task that is only a command in another task's container
//! * `listening`: observes when a program is ready for the clients that a release holds back
//! * `own_files`: passes the root filesystem of an ended task to its restart
//! * `postpone`: checks a task that cannot be prepared before its start
//! * `at_most_once`: keeps a task that must not be restarted from starting twice
//! * `fixed_address`: lets other nodes learn of a task with a fixed address before it starts

mod at_most_once;
pub(super) mod cleanup;
mod command;
pub(super) mod drain;
mod fixed_address;
pub(super) mod hooks;
mod listening;
pub(super) mod monitor;
mod own_files;
mod postpone;
pub(super) mod pre_start;
pub(super) mod prepare;
pub(super) mod start;

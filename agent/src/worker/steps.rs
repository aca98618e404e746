//! Steps of all tasks, in their order: `prepare`, `start`, `monitor`, `drain` (before a stop), `cleanup`.
//! `hooks` runs a service's commands after the start and before the stop. `command` starts a task that is
//! only a command in another task's container.

mod at_most_once;
pub(super) mod cleanup;
mod command;
pub(super) mod drain;
pub(super) mod hooks;
pub(super) mod monitor;
pub(super) mod prepare;
pub(super) mod start;

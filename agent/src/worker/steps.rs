//! Steps of all tasks, in their order: `prepare`, `start`, `monitor`, `drain` (before a stop), `cleanup`. `hooks` runs the commands
//! of a service around them. `prepared` is the record of a prepared container, and `exit` describes how it has ended.
//! `command` starts a task that is only a command in the container of another one.

pub(super) mod cleanup;
mod command;
pub(super) mod drain;
pub(super) mod exit;
pub(super) mod hooks;
pub(super) mod monitor;
pub(super) mod prepare;
pub(super) mod prepared;
mod single_start;
pub(super) mod start;

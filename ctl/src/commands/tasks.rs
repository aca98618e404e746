//! Commands that run a task, or act on running ones.

pub(super) mod attach;
pub(super) mod commit;
pub(super) mod connection;
pub(super) mod cp;
pub(super) mod diff;
pub(super) mod exec;
pub(super) mod export;
pub(super) mod kill;
pub(super) mod logs;
pub(super) mod moves;
pub(super) mod pause;
pub(super) mod port_forward;
pub(super) mod run;
pub(super) mod stats;
pub(super) mod top;
pub(super) mod wait;

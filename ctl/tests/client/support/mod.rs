//! Test support: clusters with fake controllers, and execution of `wharf`.

mod cluster;
mod lists;
mod objects;
mod problems;
mod run;
mod service;

pub(crate) use cluster::Cluster;
pub(crate) use objects::{controller, controller_at, event, network, node, plan, service, stack, task};
pub(crate) use run::{SHORT_TIMEOUT, command, run_in};
pub(crate) use service::{Objects, Script};

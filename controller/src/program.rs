//! The program `wharf-controller`: its command line, and its start in a new or an existing cluster.

pub(crate) mod bootstrap;
pub(crate) mod cli;
pub(crate) mod entry;
pub(crate) mod join;
pub(crate) mod start;

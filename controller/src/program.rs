//! The program `wharf-controller`: its command line, settings and data directory, and its start in a new or an existing cluster.

pub(crate) mod bootstrap;
pub(crate) mod cli;
pub(crate) mod data_dir;
pub(crate) mod entry;
pub(crate) mod join;
pub mod settings;
pub(crate) mod start;

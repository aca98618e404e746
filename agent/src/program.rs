//! The program `wharf-agent`: its command line, its start, its identity, and its removal.

pub mod cli;
pub mod entry;
pub mod node;
pub mod node_identity;
pub mod reset;
pub(crate) mod run;

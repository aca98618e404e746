//! `wharf machine`, `wharf upgrade` and `wharf doctor`: the work on machines through SSH.
//!
//! The module `shell` runs the functions of the script `actions.sh` on a machine. Each command first reads
//! the machine's state (module `facts`), and derives its steps from that. So running it again continues after
//! an interruption.

// Its macros replace `eprint!` and `eprintln!`.
#[macro_use]
extern crate wharf_ctl_base;

pub mod account_rules;
pub mod add;
mod address_change;
mod checks;
pub mod cluster_steps;
pub mod doctor;
mod facts;
mod firewall;
pub mod join_command;
mod members;
mod open_ports;
pub mod options;
mod probe;
mod programs;
mod proof;
pub mod reboot;
pub mod redundancy;
pub mod registry;
mod release;
pub mod remove;
mod selection;
mod shell;
mod stability;
mod steps;
mod sudo;
pub mod uninstalls;
pub mod upgrade;

use wharf_client::contexts;
use wharf_ctl_base::{
    client, client_addresses, docker_contexts, failure, login, operations, output, prompts, registries,
};

//! The parts of the client `wharf` that both its commands and its work on machines use: the connection of a
//! context, failures with exit codes, prompts and output. They know nothing about the command line.

/// Replaces the macro of the standard library, which panics when the reader has left, as after
/// `wharf build 2>&1 | head`. It is for text that its caller has cleaned and laid out.
#[macro_export]
macro_rules! eprint {
    ($($argument:tt)*) => {
        drop(std::io::Write::write_fmt(&mut std::io::stderr(), format_args!($($argument)*)))
    };
}

/// Like [`eprint!`], but also cleans its message, which may contain any user's text.
#[macro_export]
macro_rules! eprintln {
    () => {
        eprint!("\n")
    };
    ($($argument:tt)*) => {
        eprint!("{}\n", wharf_units::text::clean_message($crate::output::note_commands(&format!($($argument)*))))
    };
}

pub mod browser;
mod certificate_renewal;
pub mod client;
pub mod client_addresses;
pub mod context_updates;
pub mod docker_contexts;
pub mod failure;
pub mod login;
pub mod operations;
pub mod output;
pub mod prompts;
pub mod registries;
mod registry_tunnel;
pub mod trace;
pub mod tunnel;
pub mod variables;

use wharf_client::contexts;

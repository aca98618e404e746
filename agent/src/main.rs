//! The program `wharf-agent`.

use std::process::ExitCode;
use wharf_units::text::clean_message;

fn main() -> ExitCode {
    let version = option_env!("WHARF_BUILD_VERSION").unwrap_or(env!("CARGO_PKG_VERSION"));
    let Err(error) = wharf_agent::program::entry::run_program(version) else { return ExitCode::SUCCESS };
    eprintln!("Error: {}", clean_message(&format!("{error:?}")));
    ExitCode::FAILURE
}

//! The program `wharf-registry`.

fn main() -> std::process::ExitCode {
    wharf_registry::run_program(option_env!("WHARF_BUILD_VERSION").unwrap_or(env!("CARGO_PKG_VERSION")))
}

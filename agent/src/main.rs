//! The program `wharf-agent`.

fn main() -> anyhow::Result<()> {
    wharf_agent::program::entry::run_program(
        option_env!("WHARF_BUILD_VERSION").unwrap_or(env!("CARGO_PKG_VERSION")),
    )
}

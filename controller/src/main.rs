//! The program `wharf-controller`.

/// Under many writes, the allocator of the C library would take a sixth of the controller's processor time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    wharf_controller::run_program(option_env!("WHARF_BUILD_VERSION").unwrap_or(env!("CARGO_PKG_VERSION")))
}

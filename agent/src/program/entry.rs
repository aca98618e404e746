//! Entry point of `wharf-agent`.

use std::time::Duration;

use anyhow::Context;
use clap::{CommandFactory, FromArgMatches};
use tracing_subscriber::EnvFilter;

use crate::network::wireguard;
use crate::program::cli::{Cli, Command};
use crate::{dns, rootless};

/// Number of threads for blocking disk and kernel calls. Each of them uses some memory.
const BLOCKING_THREADS: usize = 64;
/// Size of each thread's stack. It also suits builds without optimization. Unused pages cost no memory.
const STACK_BYTES: usize = 2 << 20;
/// Time for threads to finish their current work when the agent exits.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which freed memory is returned to the machine: short enough for other programs that need the
/// memory, and long enough to cost little time.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// Runs the program with the arguments of the process. `version` is the text for `--version`.
///
/// This function is in the library and not in `main.rs`, because the body of an `async fn` is compiled in the
/// crate that polls it. The agent's code is thus compiled in the library.
///
/// # Errors
/// If the command fails.
pub fn run_program(version: &'static str) -> anyhow::Result<()> {
    let matches = Cli::command().version(version).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let filter = EnvFilter::try_new(&cli.log).with_context(|| format!("--log {}", cli.log))?;
    wharf_logging::start_log(filter);
    limit_arenas();
    // The agent starts its background processes by running this program with one of these hidden commands.
    match &cli.command {
        Some(Command::Hold(args)) => return rootless::holder::hold(args),
        Some(Command::Encrypt(args)) => return wireguard::process::run_wireguard(args),
        Some(Command::Names(args)) => return dns::process::run_dns_server(args),
        Some(Command::Reset { .. }) | None => {}
    }
    let settings = cli.settings()?;
    // Each exec and health check would fail once somebody deletes the directory of the start.
    std::env::set_current_dir("/").context("cannot change to the directory /")?;
    // This must happen before the first thread is started: a process with several threads cannot change its
    // user namespace.
    let namespaces = if cli.rootless { Some(rootless::enter(&settings)?) } else { None };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .max_blocking_threads(BLOCKING_THREADS)
        .thread_stack_size(STACK_BYTES)
        .enable_all()
        .build()
        .context("cannot start the runtime's threads")?;
    runtime.spawn(trim_memory());
    let result = runtime.block_on(cli.action().run(&settings, namespaces.as_ref()));
    // The next agent finds unfinished work, and completes or removes it.
    runtime.shutdown_timeout(EXIT_TIMEOUT);
    result
}

/// Returns freed memory to the machine. Without this, the C library would keep the memory of a past peak,
/// such as the start of many tasks at once.
async fn trim_memory() {
    loop {
        tokio::time::sleep(TRIM_INTERVAL).await;
        #[cfg(target_env = "gnu")]
        // SAFETY: the allocator only returns pages on which nothing is allocated.
        unsafe {
            libc::malloc_trim(0);
        }
    }
}

/// Limits the number of heaps. The C library creates up to eight for each processor, and keeps freed memory
/// in each.
fn limit_arenas() {
    #[cfg(target_env = "gnu")]
    // SAFETY: only sets a number that the allocator reads when it creates its next arena.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 2);
    }
}

//! Entry point of `wharf-controller`: parses the command line, sets up logging and the tokio runtime, and
//! then runs the controller or one of the commands for a stopped controller.

use std::{
    io::{BufWriter, stdout},
    process::ExitCode,
};
use wharf_units::text::clean_message;

use anyhow::Context;
use clap::{CommandFactory, FromArgMatches};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use crate::{
    base::settings::Settings,
    features::disaster::{inspect, recover},
    program::{
        cli::Cli,
        start::{Controller, StopReason, find_exit_code},
    },
};
use wharf_proto::display::format_error;

/// Runs the program with the arguments of the process. `version` is the text for `--version`.
///
/// This function is in the library and not in `main.rs`, because the body of an `async fn` is compiled in the
/// crate that polls it. The binary would otherwise compile much of the controller again.
#[must_use]
pub fn run_program(version: &'static str) -> ExitCode {
    let matches = Cli::command().version(version).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    // The specific exit codes are meant for the supervisor of a running controller, such as systemd.
    // `inspect` and `--recover` are run by hand, so they fail with 1.
    let is_offline = cli.inspect_options().is_some() || cli.recover_options().is_some();
    let Err(error) = execute(cli) else { return ExitCode::SUCCESS };
    eprintln!("Error: {}", clean_message(&format_error(error.as_ref())));
    ExitCode::from(if is_offline { 1 } else { find_exit_code(&error) })
}

fn execute(cli: Cli) -> anyhow::Result<()> {
    // The controller starts its own program again to parse users' files in a process with limited memory.
    if cli.is_parser() {
        return Ok(wharf_console::run_parser()?);
    }
    if cli.is_source_parser() {
        return Ok(crate::features::sources::run_source_parser()?);
    }
    let filter = EnvFilter::try_new(&cli.log).with_context(|| format!("--log {}", cli.log))?;
    wharf_logging::start_log(filter);
    // Two threads are enough: Raft and its disk writer have threads of their own, and expensive decisions run
    // in the blocking pool.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .max_blocking_threads(16)
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    if let Some(options) = cli.inspect_options() {
        return inspect::run(options, &mut BufWriter::new(stdout().lock()));
    }
    if let Some(options) = cli.recover_options() {
        return runtime.block_on(recover::run(&options.data_dir, options.skip_confirmation, &mut stdout()));
    }
    let settings = cli.into_settings()?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
        let stop = async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            tracing::info!("stopping");
        };
        run(settings, stop).await
    })
}

/// Runs the controller until `stop` completes. Starts it again after its cluster was replaced by a restored
/// one.
async fn run(settings: Settings, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
    tokio::pin!(stop);
    loop {
        let controller = tokio::select! {
            started = Controller::start(settings.clone()) => started?,
            // Joining a cluster can take long, so it can be interrupted.
            () = &mut stop => return Ok(()),
        };
        match controller.run_until(&mut stop).await? {
            StopReason::Stopped => return Ok(()),
            StopReason::ClusterReplaced => tracing::info!("starting again to serve the restored cluster"),
        }
    }
}

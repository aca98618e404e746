//! `wharf`: the command line client of a cluster. Runs one command and exits with a code that scripts can
//! check.

// Its macros replace `eprint!` and `eprintln!`.
#[macro_use]
extern crate wharf_ctl_base;

mod cli;
mod commands;
mod completion;
mod decryption;
mod interact;
#[cfg(test)]
mod manual;
mod names;
mod output;
mod project;
mod steps;
mod stored_files;
mod suggestions;
mod usage;
mod version;

use clap::{
    FromArgMatches,
    error::{ContextKind, ContextValue, ErrorKind},
};
use std::{ffi::OsString, process::ExitCode};
use version::get_version;
use wharf_client::{contexts, watch};
use wharf_ctl_base::{
    browser, client, client_addresses, context_updates, docker_contexts, failure, login, operations, prompts,
    registries, trace, tunnel, variables,
};
use wharf_units::text::escape_value;

fn main() -> ExitCode {
    let (cli, command_name) = match parse_arguments() {
        Ok(parsed) => parsed,
        Err(error) => return print_usage_error(&error),
    };
    if let Some(context) = &cli.context {
        output::set_advice_context(context);
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: cannot start the async runtime: {error}");
            return ExitCode::from(failure::FAILED);
        }
    };
    // Commands that forward signals to the cluster handle Ctrl+C themselves.
    let forwards_signals = cli.command.forwards_signals();
    let trace = trace::CommandTrace::begin(&command_name);
    let result = runtime.block_on(async {
        tokio::select! {
            result = commands::run(cli) => result,
            _ = tokio::signal::ctrl_c(), if !forwards_signals => {
                Err(failure::Failure::interrupted(context_updates::has_written()))
            }
        }
    });
    // Only commands that have changed something are traced.
    if let Some(trace) = trace
        && context_updates::has_written()
    {
        runtime.block_on(trace.finish(&result));
    }
    // Threads that still read from a terminal or a file must not delay the exit.
    runtime.shutdown_background();
    let exit_code = match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // Without a message, only the exit code counts, such as the exit code of a program in a
            // container.
            if !failure.message.is_empty() {
                eprintln!("error: {}", output::describe_failure(&failure));
            }
            ExitCode::from(failure.exit_code)
        }
    };
    output::print_context_reminder();
    exit_code
}

/// Returns the parsed command line, and the name of its subcommand.
fn parse_arguments() -> Result<(cli::Cli, String), clap::Error> {
    let parser = cli::build_parser().version(get_version());
    let mut matches = match parser.try_get_matches() {
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => {
            usage::parse_for_project().ok_or(error)?
        }
        Err(error) if error.kind() == ErrorKind::TooManyValues => usage::parse_with_switch_values(error)?,
        matches => matches?,
    };
    let name = matches.subcommand_name().unwrap_or_default().to_owned();
    let cli = cli::Cli::from_arg_matches_mut(&mut matches)
        .map_err(|error| error.format(&mut cli::build_parser()))?;
    Ok((cli, name))
}

/// Prints help, or the error in the command line. For commands of other tools, the error suggests an
/// alternative.
fn print_usage_error(error: &clap::Error) -> ExitCode {
    if let Some(message) = usage::explain_compose_argument(error) {
        eprintln!("error: {message}");
        return ExitCode::from(usage::choose_exit_code(error));
    }
    let first_argument = std::env::args().nth(1);
    if let (ErrorKind::InvalidSubcommand, Some(ContextValue::String(command))) =
        (error.kind(), error.get(ContextKind::InvalidSubcommand))
        // The command may also be an unknown subcommand, for which clap prints suggestions.
        && first_argument.as_ref() == Some(command)
        && let Some(hint) = cli::suggest_alternative(command)
    {
        eprintln!("error: unknown command {command}; {hint}");
        return ExitCode::from(failure::USAGE);
    }
    if error.kind() == ErrorKind::MissingSubcommand && usage::wants_all_commands() {
        return cli::build_full_parser().print_long_help().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    // Without a subcommand, print the help. clap only does that if there is no argument at all, and it counts
    // a variable such as WHARF_CONTEXT as one. So the line is parsed again with `-h`.
    if error.kind() == ErrorKind::MissingSubcommand
        && let Err(help) = cli::build_parser().try_get_matches_from(std::env::args_os().chain(["-h".into()]))
        && help.kind() == ErrorKind::DisplayHelp
    {
        eprint!("{help}");
        return ExitCode::from(failure::USAGE);
    }
    // clap repeats a wrong argument as it is, so such a message is cleaned like all other errors.
    let has_invisible = |argument: OsString| {
        let argument = argument.to_string_lossy();
        escape_value(&argument) != argument
    };
    if error.use_stderr() && std::env::args_os().any(has_invisible) {
        eprintln!("{error}");
    } else {
        // Ignore a closed output, because the exit code also reports the error.
        let _ = error.print();
    }
    ExitCode::from(usage::choose_exit_code(error))
}

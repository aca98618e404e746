//! Command lines that do not parse, but would mean something to Docker Compose.

use crate::{
    cli::{self, compose::explain_refusal},
    failure::{FAILED, USAGE},
    output::advise,
    project::has_local_project,
};
use clap::{
    ArgMatches,
    error::{ContextKind, ContextValue, ErrorKind},
};
use std::ffi::OsString;
use wharf_units::CommandLine;

const COMPOSE: &str = "compose";
/// Commands that need an image, a directory or a task. Without one, they concern the project.
const PROJECT_COMMANDS: [&str; 3] = ["build", "pull", "top"];

/// Returns the name of the command, although its arguments are wrong.
fn find_command() -> Option<String> {
    let matches = cli::build_parser().ignore_errors(true).try_get_matches().ok()?;
    matches.subcommand_name().map(str::to_owned)
}

/// Returns whether a line without a command asks for the list of all commands.
pub fn wants_all_commands() -> bool {
    let matches = cli::build_parser().subcommand_required(false).try_get_matches();
    matches.is_ok_and(|matches| matches.get_flag(cli::HELP_ALL))
}

/// Returns the name of the command of `wharf compose`, although its arguments are wrong.
fn find_verb() -> Option<String> {
    let matches = cli::build_parser().ignore_errors(true).try_get_matches().ok()?;
    matches.subcommand_matches(COMPOSE)?.subcommand_name().map(str::to_owned)
}

/// Parses a line of `wharf compose` that has failed with `error`, because a switch has a value: Docker
/// Compose accepts `--wait=false`.
pub fn parse_with_switch_values(mut error: clap::Error) -> Result<ArgMatches, clap::Error> {
    if find_command().as_deref() != Some(COMPOSE) {
        return Err(error);
    }
    let mut words: Vec<OsString> = std::env::args_os().collect();
    while let Some((position, replacement)) = translate_switch(&error, &words) {
        words.splice(position..=position, replacement);
        match cli::build_parser().try_get_matches_from(&words) {
            Ok(matches) => return Ok(matches),
            Err(next) => error = next,
        }
    }
    Err(error)
}

/// Returns the position of the switch whose value `error` refuses, and the word that means the same, if one
/// is needed.
fn translate_switch(error: &clap::Error, words: &[OsString]) -> Option<(usize, Option<OsString>)> {
    let (ErrorKind::TooManyValues, Some(ContextValue::String(switch)), Some(ContextValue::String(value))) =
        (error.kind(), error.get(ContextKind::InvalidArg), error.get(ContextKind::InvalidValue))
    else {
        return None;
    };
    let written = OsString::from(format!("{switch}={value}"));
    let position = words.iter().position(|word| *word == written)?;
    let replacement = match value.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Some(switch.as_str()),
        // A terminal is the default.
        "false" | "f" | "0" => (switch == "--tty").then_some("--no-tty"),
        _ => return None,
    };
    Some((position, replacement.map(OsString::from)))
}

/// Returns this process's command line for `wharf compose`, if it is valid there.
fn parse_as_compose() -> Option<(CommandLine, ArgMatches)> {
    let words: Option<Vec<String>> =
        std::env::args_os().skip(1).map(|word| word.into_string().ok()).collect();
    let line = CommandLine::wharf([COMPOSE]).args(words?);
    let matches = cli::build_parser().try_get_matches_from(line.words()).ok()?;
    Some((line, matches))
}

/// Takes a command that lacks its argument for that of `wharf compose`, in the directory of a project.
pub fn parse_for_project() -> Option<ArgMatches> {
    if !PROJECT_COMMANDS.contains(&find_command()?.as_str()) || !has_local_project() {
        return None;
    }
    Some(parse_as_compose()?.1)
}

/// Returns the error for an argument that only `wharf compose` has, or only Docker Compose.
pub fn explain_compose_argument(error: &clap::Error) -> Option<String> {
    let context = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => return None,
    };
    let Some(ContextValue::String(word)) = error.get(context) else { return None };
    let command = find_command()?;
    if command == COMPOSE {
        let equivalent = explain_refusal(find_verb().as_deref(), word);
        return equivalent.map(|equivalent| format!("{word} is not supported; {equivalent}"));
    }
    let (line, _) = parse_as_compose()?;
    Some(format!("unexpected argument '{word}'; for the arguments of Docker Compose, use: {}", advise(&line)))
}

/// Returns the exit code for an error of the parser, or for its help.
pub fn choose_exit_code(error: &clap::Error) -> u8 {
    if !error.use_stderr() {
        0
    } else if find_command().as_deref() == Some(COMPOSE) {
        FAILED
    } else {
        USAGE
    }
}

//! Shell completion. The scripts for bash, zsh and fish run `wharf __complete`, which also finds the names of
//! objects in the cluster. The scripts for other shells only complete commands and options.

mod line;
mod names;

use crate::{cli::Cli, failure::Result};
use clap::CommandFactory;
use clap_complete::Shell;
use line::Candidates;
use std::io::{Write, stdout};

/// Completion script of bash.
const BASH: &str = include_str!("completion/wharf.bash");
/// Completion script of zsh.
const ZSH: &str = include_str!("completion/wharf.zsh");
/// Completion script of fish.
const FISH: &str = include_str!("completion/wharf.fish");

/// Prints the completion script of a shell.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_script(shell: Shell) -> Result<()> {
    let mut script = Vec::new();
    match shell {
        Shell::Bash => script.extend(BASH.bytes()),
        Shell::Zsh => script.extend(ZSH.bytes()),
        Shell::Fish => script.extend(FISH.bytes()),
        other => clap_complete::generate(other, &mut Cli::command(), "wharf", &mut script),
    }
    Ok(stdout().lock().write_all(&script)?)
}

/// Prints the possible completions of the last word, one per line, each followed by a tab and its
/// description.
///
/// # Errors
/// If standard output cannot be written.
pub(crate) async fn complete(words: Vec<String>) -> Result<()> {
    let mut command = Cli::command();
    command.build();
    let candidates = Candidates::find(&command, &words);
    let mut found = candidates.words;
    if let Some(wanted) = candidates.names {
        let names = names::find(&wanted, candidates.context, candidates.controllers).await;
        found.extend(names.into_iter().map(|name| (name, String::new())));
    }
    found.retain(|(word, _)| word.starts_with(&candidates.incomplete));
    let mut out = stdout().lock();
    // The prefix is an option in the same word, such as `--node=`.
    for (word, description) in found {
        writeln!(out, "{}{word}\t{description}", candidates.prefix)?;
    }
    Ok(())
}

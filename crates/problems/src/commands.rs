//! Commands within the sentences of a problem. They are sent as values beside the text, so that a client can
//! add `--context` to them without changing a program's output in the same sentence.

use wharf_proto::v1::{CommandWords, Problem};
use wharf_units::CommandLine;

use crate::legacy::list_stored_commands;

/// Returns the command of `wharf` with these arguments, and records that a sentence of the problem names it.
pub(crate) fn name_command(problem: &mut Problem, arguments: &[&str]) -> CommandLine {
    let command = CommandLine::wharf(arguments.iter().copied());
    let named = CommandWords { words: command.words().to_vec() };
    if !problem.commands.contains(&named) {
        problem.commands.push(named);
    }
    command
}

/// Returns the commands that the reason of a problem and the texts of its remedies can name.
#[must_use]
pub fn list_named_commands(problem: &Problem) -> Vec<CommandLine> {
    let named = problem.commands.iter().map(|command| CommandLine::new(command.words.clone()));
    named.chain(list_stored_commands(problem)).collect()
}

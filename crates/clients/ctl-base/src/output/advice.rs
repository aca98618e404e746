//! Formats the commands that the client advises. They name the context of the running command, so that
//! pasting them does not change another cluster, such as the original of a drill.
//!
//! Remedies, the commands of refusals and the client's own advice are a [`CommandLine`], which gets the
//! option. Other commands are part of a sentence, such as the stored message of a task. A sentence may quote
//! a program or a value, so it is never changed: one line at the end names the context instead.

use crate::{contexts::Contexts, failure::Failure};
use std::{
    ops::Range,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};
use wharf_units::{CommandLine, text::quote_word};

const CLIENT: &str = "wharf ";
const CLIENT_WITH_CONTEXT: &str = "wharf --context ";

/// True if the output has what looks like a command without the context.
static NEEDS_REMINDER: AtomicBool = AtomicBool::new(false);

/// The context that the command line names, unless it is the current one.
static CONTEXT: OnceLock<String> = OnceLock::new();

/// The options with which the running command has chosen its Compose files and their stack.
static PROJECT_OPTIONS: OnceLock<Vec<String>> = OnceLock::new();

/// Remembers the value of `--context` for all advice of this process.
pub fn set_advice_context(name: &str) {
    let from_environment = std::env::var("WHARF_CONTEXT").ok();
    let current = Contexts::open().and_then(|contexts| contexts.select(from_environment.as_deref()));
    if !current.is_ok_and(|current| current == name) {
        CONTEXT.get_or_init(|| name.to_owned());
    }
}

/// Remembers the options with which this process has chosen its project.
pub fn set_project_options(options: Vec<String>) {
    PROJECT_OPTIONS.get_or_init(|| options);
}

/// Returns the command that applies the project of this process again, with further `options`.
pub fn advise_apply(options: &[&str]) -> String {
    let project = PROJECT_OPTIONS.get().into_iter().flatten().map(String::as_str);
    advise(&CommandLine::wharf(["apply"]).args(options.iter().copied()).args(project))
}

/// Returns the context that an advised command must name.
pub fn find_advice_context() -> Option<&'static str> {
    CONTEXT.get().map(String::as_str)
}

/// Returns a command as the user can paste it into a shell.
pub fn advise(command: &CommandLine) -> String {
    command.format(find_advice_context())
}

/// Returns the client's command with these arguments, like [`advise`].
pub fn advise_wharf<const N: usize>(arguments: [&str; N]) -> String {
    advise(&CommandLine::wharf(arguments))
}

/// Returns the message of a failure, with the context in each command that the cluster has sent with it.
pub fn describe_failure(failure: &Failure) -> String {
    let commands = failure.cause.commands.iter().map(|command| CommandLine::new(&command.words));
    commands.fold(failure.message.clone(), |message, command| {
        message.replace(&command.to_string(), &advise(&command))
    })
}

/// Notes whether a text has a command without the context, and returns the text. The functions that print for
/// people call this, so that no caller can forget it.
pub fn note_commands(text: &str) -> &str {
    if find_advice_context().is_some()
        && find_commands(text).any(|command| !text[command].starts_with(CLIENT_WITH_CONTEXT))
    {
        NEEDS_REMINDER.store(true, Ordering::Relaxed);
    }
    text
}

/// Names the context on standard error, if a printed command lacks it.
pub fn print_context_reminder() {
    if let Some(context) = find_advice_context().filter(|_| NEEDS_REMINDER.load(Ordering::Relaxed)) {
        eprintln!("note: to run a command above in this cluster, add --context {}", quote_word(context));
    }
}

/// Returns the places in a text that look like commands of the client. A wrong guess costs only a reminder,
/// or a line that is not wrapped.
pub(super) fn find_commands(text: &str) -> impl Iterator<Item = Range<usize>> {
    text.match_indices(CLIENT)
        .map(|(start, _)| start)
        .filter(move |&start| !text[..start].ends_with(|c: char| c.is_alphanumeric() || "/-_.=:".contains(c)))
        .filter(move |&start| {
            text[start + CLIENT.len()..].starts_with(|c: char| c.is_ascii_lowercase() || c == '-')
        })
        .map(move |start| start..start + measure_command(&text[start..]))
}

/// Returns the length of a command within a sentence: up to the first punctuation outside of quotes.
fn measure_command(text: &str) -> usize {
    let mut quote = None;
    let mut is_escaped = false;
    for (index, c) in text.char_indices() {
        match quote {
            _ if is_escaped => is_escaped = false,
            Some(open) if c == open => quote = None,
            Some(_) => {}
            None if c == '\\' => is_escaped = true,
            None if matches!(c, '\'' | '"') => quote = Some(c),
            None if matches!(c, ';' | ')' | '`' | '\n') => return index,
            None if matches!(c, ',' | '.') && text[index + 1..].starts_with(' ') => return index,
            None => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_or_a_name_is_no_command() {
        assert_eq!(find_commands("/var/lib/wharf is full; my-wharf has wharf 0.1").count(), 0);
    }

    #[test]
    fn a_command_ends_outside_of_its_quotes() {
        let command = r"wharf --context a node label a1 'zone=it'\''s; (b)' c.d=e,f";
        for end in ["", "; or wait", ") now", ". Then wait"] {
            let text = format!("try {command}{end}");
            assert_eq!(Vec::from_iter(find_commands(&text).map(|place| &text[place])), [command]);
        }
    }
}

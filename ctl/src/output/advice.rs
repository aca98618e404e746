//! Formats the commands that the client advises. They name the context of the running command, so that
//! pasting them does not change another cluster, such as the original of a drill.

use crate::contexts::Contexts;
use std::sync::OnceLock;
use wharf_units::CommandLine;

/// The context that the command line names, unless it is the current one.
static CONTEXT: OnceLock<String> = OnceLock::new();

/// Remembers the value of `--context` for all advice of this process.
pub fn set_advice_context(name: &str) {
    let from_environment = std::env::var("WHARF_CONTEXT").ok();
    let current = Contexts::open().and_then(|contexts| contexts.select(from_environment.as_deref()));
    if !current.is_ok_and(|current| current == name) {
        CONTEXT.get_or_init(|| name.to_owned());
    }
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

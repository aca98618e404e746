//! Commands that we advise a user to run.

use crate::text::quote_word;
use serde::{Deserialize, Serialize};
use std::fmt;

const CLIENT: &str = "wharf";
const CONTEXT_OPTION: &str = "--context";

/// Command as a list of words. Pasting its text into a shell gives exactly these words, whoever chose them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CommandLine {
    words: Vec<String>,
}

impl CommandLine {
    /// Returns the command with these words. The first is the program.
    pub fn new(words: impl IntoIterator<Item = impl Into<String>>) -> Self {
        CommandLine::default().args(words)
    }

    /// Returns the command that runs the client with these arguments.
    pub fn wharf(arguments: impl IntoIterator<Item = impl Into<String>>) -> Self {
        CommandLine::new([CLIENT]).args(arguments)
    }

    /// Appends a word.
    #[must_use]
    pub fn arg(mut self, word: impl Into<String>) -> Self {
        self.words.push(word.into());
        self
    }

    /// Appends several words.
    #[must_use]
    pub fn args(mut self, words: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.words.extend(words.into_iter().map(Into::into));
        self
    }

    /// Returns the program and its arguments.
    #[must_use]
    pub fn words(&self) -> &[String] {
        &self.words
    }

    /// Returns the text for a shell. A command of the client that names no context gets `context`, so that
    /// it does not change another cluster when it is pasted.
    #[must_use]
    pub fn format(&self, context: Option<&str>) -> String {
        let mut words: Vec<&str> = self.words.iter().map(String::as_str).collect();
        if let Some(context) = context
            && words.first() == Some(&CLIENT)
            && words.get(1) != Some(&CONTEXT_OPTION)
        {
            words.splice(1..1, [CONTEXT_OPTION, context]);
        }
        words.into_iter().map(quote_word).collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Display for CommandLine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.format(/* context */ None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_client_gets_a_context() {
        let label = CommandLine::wharf(["node", "label", "a1"]).arg("zone=wharf eu;touch marker");
        assert_eq!(label.to_string(), "wharf node label a1 'zone=wharf eu;touch marker'");
        assert_eq!(
            label.format(Some("my drill")),
            "wharf --context 'my drill' node label a1 'zone=wharf eu;touch marker'"
        );
        assert_eq!(
            CommandLine::new(["systemctl", "stop", "wharf"]).format(Some("a")),
            "systemctl stop wharf"
        );
        assert_eq!(
            CommandLine::wharf(["--context", "b", "status"]).format(Some("a")),
            "wharf --context b status"
        );
    }
}

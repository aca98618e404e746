//! Variables that are visible to an instruction.

use std::collections::BTreeMap;

use crate::dockerfile::{DockerfileError, DockerfileResult};
use crate::expand::Expander;

/// Predefined proxy arguments, which need no `ARG` and do not affect the cache key.
pub(crate) const PROXIES: [&str; 10] = [
    "HTTP_PROXY",
    "http_proxy",
    "HTTPS_PROXY",
    "https_proxy",
    "FTP_PROXY",
    "ftp_proxy",
    "NO_PROXY",
    "no_proxy",
    "ALL_PROXY",
    "all_proxy",
];

/// Variables that an instruction can use.
pub(crate) struct Scope<'a> {
    /// Escape character of the Dockerfile: a backslash or a backquote.
    pub escape: char,
    pub variables: &'a BTreeMap<String, String>,
}

impl Scope<'_> {
    /// Replaces the variables in a word, and removes its quotes.
    pub(crate) fn expand_word(&self, word: &str, line: usize) -> DockerfileResult<String> {
        let lookup = |name: &str| self.variables.get(name).cloned();
        let expander = Expander { escape: self.escape, lookup: &lookup };
        expander
            .expand_word(word)
            .map_err(|message| DockerfileError::new(line, format!("{word:.80}: {message}")))
    }

    /// Replaces the variables in a heredoc. Its escape character is always a backslash, as in BuildKit.
    pub(crate) fn expand_heredoc(&self, text: &str, line: usize) -> DockerfileResult<String> {
        let lookup = |name: &str| self.variables.get(name).cloned();
        let expander = Expander { escape: '\\', lookup: &lookup };
        expander.expand_heredoc(text).map_err(|message| DockerfileError::new(line, message))
    }
}

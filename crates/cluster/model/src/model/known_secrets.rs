//! Masks secret values in the output of programs that Wharf quotes. Errors, problems and notifications reach
//! more readers than a log does.

use super::{ContainerSpec, MASK, has_secret_word};
use std::{cmp::Reverse, collections::BTreeSet};

/// Shorter values occur in ordinary text.
const MIN_LENGTH: usize = 4;
/// Longest value of lowercase letters that counts as an ordinary word, such as `postgres`. Its mask would
/// garble a message, and its place would give it away.
const MAX_WORD_LENGTH: usize = 8;
/// Shortest value that counts as secret only because it looks generated.
const MIN_GENERATED_LENGTH: usize = 12;
/// Largest number of values, which bounds the work for a line.
const MAX_VALUES: usize = 2000;

/// Secret values that containers have got. It has no `Debug`, so that it cannot be logged.
#[derive(Clone, Default)]
pub struct KnownSecrets {
    /// The longest comes first, because one value may contain another.
    values: BTreeSet<(Reverse<usize>, String)>,
}

impl KnownSecrets {
    /// Adds the content of a secret. Output is quoted in lines, so each line counts by itself.
    pub fn add_secret(&mut self, content: &str) {
        for line in content.lines().map(str::trim) {
            let is_word = line.len() <= MAX_WORD_LENGTH && line.bytes().all(|byte| byte.is_ascii_lowercase());
            if line.len() >= MIN_LENGTH && !is_word && self.values.len() < MAX_VALUES {
                self.values.insert((Reverse(line.len()), line.to_owned()));
            }
        }
    }

    /// Adds the variables and arguments of a container and its hooks that are named like a secret, look
    /// generated, or are the password in a URL.
    pub fn add_container(&mut self, container: &ContainerSpec) {
        let hooks = &container.hooks;
        let hooks = hooks.pre_start.iter().chain(&hooks.post_start).chain(&hooks.pre_stop);
        for (name, value) in hooks.clone().flat_map(|hook| &hook.environment).chain(&container.environment) {
            self.add_setting(name, value);
        }
        let commands = container.entrypoint.iter().chain(&container.command);
        let arguments = commands.chain(hooks.map(|hook| &hook.command)).flatten();
        let mut option = "";
        for word in arguments.flat_map(|argument| argument.split_whitespace()) {
            let assignment = word.split_once('=').filter(|(name, _)| !name.contains(':'));
            match assignment {
                Some((name, value)) => self.add_setting(name, value.trim_matches(['"', '\''])),
                None if word.starts_with('-') => {}
                None => self.add_setting(option, word.trim_matches(['"', '\''])),
            }
            option = if word.starts_with('-') && assignment.is_none() { word } else { "" };
        }
    }

    fn add_setting(&mut self, name: &str, value: &str) {
        // A variable such as `PASSWORD_FILE` only says where the secret is.
        let is_path = value.starts_with('/') && !looks_generated(value);
        if (has_secret_word(name) && !is_path) || (looks_generated(value) && !value.starts_with('/')) {
            self.add_secret(value);
        }
        let login = value.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
        if let Some((_, password)) = login.and_then(|(login, _)| login.split_once(':')) {
            self.add_secret(password);
        }
    }

    /// Returns a text with a mask in place of each known value.
    #[must_use]
    pub fn mask(&self, text: &str) -> String {
        let mut masked = String::with_capacity(text.len());
        let found = Vec::from_iter(self.values.iter().filter(|(_, value)| text.contains(value.as_str())));
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            if let Some(after) = found.iter().find_map(|(_, value)| rest.strip_prefix(value.as_str())) {
                masked.push_str(MASK);
                rest = after;
            } else {
                masked.push(first);
                rest = &rest[first.len_utf8()..];
            }
        }
        masked
    }
}

/// Returns whether a value looks like a key in hexadecimal digits or base64, and not like an address.
fn looks_generated(value: &str) -> bool {
    value.len() >= MIN_GENERATED_LENGTH
        && value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_+/=".contains(&byte))
        && value.bytes().any(|byte| byte.is_ascii_digit())
        && value.bytes().any(|byte| byte.is_ascii_alphabetic())
}

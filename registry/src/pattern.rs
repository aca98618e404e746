//! Patterns for names of repositories and tags, such as `shop/*`, in the settings of the registry.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use wharf_units::matches_pattern;

/// Maximum length of a pattern, the same as of a repository name.
const MAX_PATTERN_LENGTH: usize = 255;

/// Pattern in which `*` stands for any number of characters, including `/`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern(String);

/// Reason why a pattern is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a pattern: use at most {MAX_PATTERN_LENGTH} letters, digits and the characters . _ - / *, for \
     example shop/*"
)]
pub struct PatternError(String);

impl Pattern {
    /// Returns whether the entire name matches.
    pub fn matches(&self, name: &str) -> bool {
        matches_pattern(&self.0, name)
    }
}

impl FromStr for Pattern {
    type Err = PatternError;

    fn from_str(text: &str) -> Result<Self, PatternError> {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-' | b'/' | b'*');
        if !text.is_empty() && text.len() <= MAX_PATTERN_LENGTH && text.bytes().all(is_allowed) {
            Ok(Pattern(text.to_owned()))
        } else {
            Err(PatternError(text.chars().take(MAX_PATTERN_LENGTH).collect()))
        }
    }
}

impl TryFrom<String> for Pattern {
    type Error = PatternError;

    fn try_from(text: String) -> Result<Self, PatternError> {
        text.parse()
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> String {
        pattern.0
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_contain_only_characters_of_names() {
        for bad in ["", "a b", "a?", "[a]", "é", "a\n", &"a".repeat(256)] {
            assert!(bad.parse::<Pattern>().is_err(), "{bad:?}");
        }
    }
}

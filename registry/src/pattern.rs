//! Patterns for names of repositories and tags, such as `shop/*`, in the settings of the registry.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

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
        // For `a*b*c*d`, `start` is `a`, `middle` is `b*c`, and `end` is `d`.
        let Some((start, rest)) = self.0.split_once('*') else { return self.0 == name };
        let Some(mut remaining) = name.strip_prefix(start) else { return false };
        let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
        // The first occurrence of each part leaves the most characters for the next parts.
        for part in middle.split('*') {
            let Some(index) = remaining.find(part) else { return false };
            remaining = &remaining[index + part.len()..];
        }
        remaining.ends_with(end)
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
    fn a_star_stands_for_any_characters() {
        for (pattern, matching, other) in [
            ("shop/web", &["shop/web"][..], &["shop/web2", "shop", "a/shop/web"][..]),
            ("*", &["a", "a/b/c"], &[]),
            ("shop/*", &["shop/web", "shop/a/b"], &["shop", "shopping/a", "my/shop/a"]),
            ("*/web", &["shop/web", "a/b/web"], &["web", "shop/web2"]),
            ("a*b*c", &["abc", "a-b-b-c", "abcbc"], &["ab", "acb", "abcd"]),
            ("ab*ba", &["abba", "ab-ba"], &["aba"]),
            ("v**", &["v1", "v"], &["1v"]),
        ] {
            let parsed: Pattern = pattern.parse().unwrap();
            assert!(matching.iter().all(|name| parsed.matches(name)), "{pattern}");
            assert!(!other.iter().any(|name| parsed.matches(name)), "{pattern}");
        }
    }

    #[test]
    fn patterns_contain_only_characters_of_names() {
        for bad in ["", "a b", "a?", "[a]", "é", "a\n", &"a".repeat(256)] {
            assert!(bad.parse::<Pattern>().is_err(), "{bad:?}");
        }
    }
}

//! Repository names, tags and references, checked against the grammar of the distribution specification.
//!
//! Valid names are safe as paths in the store: no component is empty or begins with a dot or an underscore.
//! Only tags may begin with an underscore; they are stored in a separate directory.

use std::fmt;
use std::str::FromStr;

use wharf_image::formats::digest::Digest;
use wharf_image::formats::reference::is_valid_component;

/// Maximum length of a repository name, the same as in other registries. Clients and file systems have this
/// limit too.
pub const MAX_NAME_LENGTH: usize = 255;
/// Maximum length of a tag, from the specification.
pub const MAX_TAG_LENGTH: usize = 128;

/// Errors in a repository name, tag or reference.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum NameError {
    /// The repository name is invalid.
    #[error(
        "a repository name is at most {MAX_NAME_LENGTH} characters of lower-case letters, digits and the \
         separators . _ __ - inside components, which are divided by /"
    )]
    Repository,
    /// The reference is neither a tag nor a digest.
    #[error(
        "a reference is a digest, or a tag of at most {MAX_TAG_LENGTH} letters, digits, and . _ - which does \
         not begin with . or -"
    )]
    Reference,
}

/// Valid repository name, such as `library/busybox`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RepoName(String);

impl RepoName {
    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for RepoName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        if text.len() <= MAX_NAME_LENGTH && text.split('/').all(is_valid_component) {
            Ok(RepoName(text.to_owned()))
        } else {
            Err(NameError::Repository)
        }
    }
}

impl fmt::Display for RepoName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Valid tag.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tag(String);

impl Tag {
    /// Returns the tag as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Tag {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let word = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
        let starts_correctly = text.bytes().next().is_some_and(word);
        if starts_correctly
            && text.len() <= MAX_TAG_LENGTH
            && text.bytes().all(|b| word(b) || b == b'.' || b == b'-')
        {
            Ok(Tag(text.to_owned()))
        } else {
            Err(NameError::Reference)
        }
    }
}

/// Reference to a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reference {
    /// Name that can be moved to another manifest.
    Tag(Tag),
    /// Digest of the manifest.
    Digest(Digest),
}

impl FromStr for Reference {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        if text.contains(':') {
            text.parse().map(Reference::Digest).map_err(|_| NameError::Reference)
        } else {
            text.parse().map(Reference::Tag)
        }
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reference::Tag(tag) => f.write_str(tag.as_str()),
            Reference::Digest(digest) => digest.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repository_names_follow_the_grammar() {
        let long = "a".repeat(MAX_NAME_LENGTH);
        for good in ["a", "library/busybox", "a.b/c_d/e__f/g---h", "0/1", long.as_str()] {
            assert!(good.parse::<RepoName>().is_ok(), "{good}");
        }
        let too_long = "a".repeat(MAX_NAME_LENGTH + 1);
        for bad in [
            "",
            "/",
            "a/",
            "/a",
            "a//b",
            "A",
            "a/..",
            "..",
            ".",
            "_a",
            "a_",
            "-a",
            "a.",
            "a..b",
            "a___b",
            "a.-b",
            "a b",
            "a%2fb",
            "é",
            "a\0b",
            "a\n",
            too_long.as_str(),
        ] {
            assert_eq!(bad.parse::<RepoName>(), Err(NameError::Repository), "{bad:?}");
        }
    }

    #[test]
    fn references_are_tags_or_digests() {
        let long = "t".repeat(MAX_TAG_LENGTH);
        for good in ["latest", "_x", "V1.2-rc_3", long.as_str()] {
            assert!(matches!(good.parse(), Ok(Reference::Tag(_))), "{good}");
        }
        let digest = format!("sha256:{}", "0".repeat(64));
        assert!(matches!(digest.parse(), Ok(Reference::Digest(_))));
        let too_long = "t".repeat(MAX_TAG_LENGTH + 1);
        for bad in ["", ".x", "-x", "a/b", "a b", "sha256:0", "ü", too_long.as_str()] {
            assert_eq!(bad.parse::<Reference>(), Err(NameError::Reference), "{bad:?}");
        }
    }
}

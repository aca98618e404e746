//! Parses image names, with the same defaults as Docker: `nginx` means `docker.io/library/nginx:latest`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thiserror::Error;

use crate::formats::digest::{Digest, DigestError};

const DEFAULT_REGISTRY: &str = "docker.io";
/// Maximum length of a registry and of a repository, in characters.
const MAX_NAME_LENGTH: usize = 255;
/// Maximum length of a tag, in characters.
const MAX_TAG_LENGTH: usize = 128;
/// Maximum length of a complete name: registry, repository and tag, and 140 characters for the longest digest
/// (`sha512:` and 128 digits) and the separators.
const MAX_TOTAL_LENGTH: usize = 2 * MAX_NAME_LENGTH + MAX_TAG_LENGTH + 140;

/// Complete image name: registry, repository, and a tag, a digest or both.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ImageName {
    registry: String,
    repository: String,
    tag: Option<String>,
    digest: Option<Digest>,
    /// Set if `registry` is a pull-through cache: the original registry, from which the cache has to get the
    /// image. It is not part of the name as text.
    upstream: Option<String>,
}

/// Errors in an image name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ImageNameError {
    /// The name is empty.
    #[error("the image name is empty")]
    Empty,
    /// The name is longer than registries allow.
    #[error("the image name is too long: the maximum is {MAX_NAME_LENGTH} characters")]
    TooLong,
    /// The part before the first slash is not a valid host.
    #[error("{0:?} is not a valid registry: use HOST or HOST:PORT")]
    BadRegistry(String),
    /// The repository contains upper-case letters, as in `Nginx`.
    #[error("the repository name {0:?} must be lower case")]
    UpperCase(String),
    /// The repository contains other invalid characters.
    #[error(
        "{0:?} is not a valid repository name: use lower-case letters and digits, separated by '.', '_', '-' or '/'"
    )]
    BadRepository(String),
    /// The part after the colon is not a valid tag.
    #[error(
        "{0:?} is not a valid tag: use up to {MAX_TAG_LENGTH} letters, digits, '_', '.' and '-', starting with a letter, a digit or '_'"
    )]
    BadTag(String),
    /// The part after the at sign is not a valid digest.
    #[error("invalid digest in the image name: {0}")]
    BadDigest(DigestError),
}

impl ImageName {
    /// Parses a name. If it contains no registry, uses `default`.
    pub fn parse_with_default(text: &str, default: &str) -> Result<Self, ImageNameError> {
        let (explicit_registry, _) = split_registry(text);
        // An empty text is parsed as it is, so that it gives the error `Empty`.
        if text.is_empty() || default == DEFAULT_REGISTRY || explicit_registry.is_some() {
            text.parse()
        } else {
            format!("{default}/{text}").parse()
        }
    }

    /// Returns the registry: `docker.io`, `registry.example.com`, `10.0.0.1:5000`, `[::1]:5000`.
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// Returns the repository: `library/nginx`, `team/app`.
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// Returns whether both names refer to the same repository, with any tags and digests.
    #[must_use]
    pub fn is_same_repository(&self, other: &ImageName) -> bool {
        self.registry() == other.registry() && self.repository() == other.repository()
    }

    /// Returns the tag, if there is one. A name without tag and digest gets the tag `latest` when it is
    /// parsed.
    pub fn tag(&self) -> Option<&str> {
        self.tag.as_deref()
    }

    /// Returns the digest, if there is one.
    pub fn digest(&self) -> Option<&Digest> {
        self.digest.as_ref()
    }

    /// Returns the reference after `/manifests/` in a registry's URL: the digest if there is one, otherwise
    /// the tag.
    pub fn manifest_reference(&self) -> String {
        match (&self.digest, &self.tag) {
            (Some(digest), _) => digest.to_string(),
            (None, Some(tag)) => tag.clone(),
            (None, None) => "latest".to_owned(),
        }
    }

    /// Returns the name with this digest. The tag is kept for display.
    #[must_use]
    pub fn with_digest(&self, digest: Digest) -> Self {
        ImageName { digest: Some(digest), ..self.clone() }
    }

    /// Returns the name with another tag and no digest.
    pub fn with_tag(&self, tag: &str) -> Result<Self, ImageNameError> {
        Ok(ImageName { tag: Some(check_tag(tag)?.to_owned()), digest: None, ..self.clone() })
    }

    /// Returns the name without its tag, if it has a digest.
    #[must_use]
    pub fn without_tag(&self) -> Self {
        let tag = if self.digest.is_some() { None } else { self.tag.clone() };
        ImageName { tag, ..self.clone() }
    }

    /// Returns the name without its digest, if it has a tag.
    #[must_use]
    pub fn without_digest(&self) -> Self {
        let digest = if self.tag.is_some() { None } else { self.digest };
        ImageName { digest, ..self.clone() }
    }

    /// Returns the name in another registry.
    pub fn in_registry(&self, registry: &str) -> Result<Self, ImageNameError> {
        Ok(ImageName { registry: check_registry(registry)?.to_owned(), ..self.clone() })
    }

    /// Returns the name for requesting the image from the pull-through cache with the host `cache`.
    pub(crate) fn through_cache(&self, cache: &str) -> Result<Self, ImageNameError> {
        Ok(ImageName { upstream: Some(self.registry.clone()), ..self.in_registry(cache)? })
    }

    /// Returns the registry that a cache has to ask for the image, if the name's registry is a cache.
    pub(crate) fn upstream(&self) -> Option<&str> {
        self.upstream.as_deref()
    }

    /// Returns the short form that Docker displays: without `docker.io/library/`, unless that would name
    /// another image.
    pub fn familiar(&self) -> String {
        let full = self.to_string();
        let Some(rest) = full.strip_prefix("docker.io/") else { return full };
        let short = rest.strip_prefix("library/").unwrap_or(rest);
        // The short form is used only if it parses to the same name. `docker.io/a.b/c` keeps its prefix,
        // because `a.b/c` means the repository `c` in the registry `a.b`.
        if short.parse().is_ok_and(|named: ImageName| named == *self) { short.to_owned() } else { full }
    }
}

impl fmt::Display for ImageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.registry, self.repository)?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(f, "@{digest}")?;
        }
        Ok(())
    }
}

impl FromStr for ImageName {
    type Err = ImageNameError;

    fn from_str(text: &str) -> Result<Self, ImageNameError> {
        if text.is_empty() {
            return Err(ImageNameError::Empty);
        }
        if text.len() > MAX_TOTAL_LENGTH {
            return Err(ImageNameError::TooLong);
        }
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest.parse().map_err(ImageNameError::BadDigest)?)),
            None => (text, None),
        };
        // A colon after the last slash starts the tag, and a colon before it belongs to a port:
        // `host:5000/app:v1` has the name `host:5000/app` and the tag `v1`.
        let last_part_start = rest.rfind('/').map_or(0, |slash| slash + 1);
        let (name, tag) = match rest[last_part_start..].split_once(':') {
            Some((last_part, tag)) => {
                (&rest[..last_part_start + last_part.len()], Some(check_tag(tag)?.to_owned()))
            }
            None => (rest, None),
        };
        let (registry, path) = split_registry(name);
        let registry = match registry {
            Some(host) => check_registry(host)?,
            None => DEFAULT_REGISTRY,
        };
        check_repository(path)?;
        let repository = if registry == DEFAULT_REGISTRY && !path.contains('/') {
            format!("library/{path}")
        } else {
            path.to_owned()
        };
        if repository.len() > MAX_NAME_LENGTH || registry.len() > MAX_NAME_LENGTH {
            return Err(ImageNameError::TooLong);
        }
        let tag = if tag.is_none() && digest.is_none() { Some("latest".to_owned()) } else { tag };
        Ok(ImageName { registry: registry.to_owned(), repository, tag, digest, upstream: None })
    }
}

/// Returns the registry, if the name has one, and the rest of the name. As in Docker, the part before the
/// first slash is a registry if it is `localhost`, or contains a dot, a colon or an upper-case letter.
fn split_registry(name: &str) -> (Option<&str>, &str) {
    let registry = wharf_units::explicit_registry(name);
    (registry, registry.map_or(name, |host| &name[host.len() + 1..]))
}

/// Checks a registry's host and optional port. Returns them, or `docker.io` for the other names of Docker
/// Hub.
fn check_registry(host: &str) -> Result<&str, ImageNameError> {
    if host == "index.docker.io" || host == "registry-1.docker.io" {
        return Ok(DEFAULT_REGISTRY);
    }
    if is_valid_registry(host) { Ok(host) } else { Err(ImageNameError::BadRegistry(host.to_owned())) }
}

/// Returns whether the text has the form `HOST`, `HOST:PORT`, `[IPV6]` or `[IPV6]:PORT`.
fn is_valid_registry(registry: &str) -> bool {
    if let Some(rest) = registry.strip_prefix('[') {
        let Some((address, suffix)) = rest.split_once(']') else { return false };
        return address.parse::<std::net::Ipv6Addr>().is_ok()
            && (suffix.is_empty() || suffix.strip_prefix(':').is_some_and(is_valid_port));
    }
    match registry.split_once(':') {
        Some((host, port)) => is_valid_host_name(host) && is_valid_port(port),
        None => is_valid_host_name(registry),
    }
}

fn is_valid_port(port: &str) -> bool {
    // `parse` alone would also accept a leading `+`.
    port.bytes().all(|b| b.is_ascii_digit()) && matches!(port.parse::<u16>(), Ok(1..))
}

fn is_valid_host_name(host: &str) -> bool {
    host.split('.').all(|label| {
        !label.is_empty()
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    })
}

/// Checks a repository name against the grammar of the distribution specification.
pub fn check_repository(path: &str) -> Result<(), ImageNameError> {
    if path.bytes().any(|b| b.is_ascii_uppercase()) {
        return Err(ImageNameError::UpperCase(path.to_owned()));
    }
    if path.len() > MAX_NAME_LENGTH {
        return Err(ImageNameError::TooLong);
    }
    if path.split('/').all(is_valid_component) {
        Ok(())
    } else {
        Err(ImageNameError::BadRepository(path.to_owned()))
    }
}

/// Checks one component: runs of letters and digits, separated by one `.`, one or two `_`, or any number of
/// `-`.
pub fn is_valid_component(component: &str) -> bool {
    let alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let bytes = component.as_bytes();
    let has_valid_edges =
        matches!((bytes.first(), bytes.last()), (Some(&a), Some(&b)) if alphanumeric(a) && alphanumeric(b));
    // Splitting at letters and digits leaves the separators, and empty slices between adjacent letters.
    let mut separators = bytes.split(|&b| alphanumeric(b));
    has_valid_edges
        && separators.all(|run| matches!(run, b"" | b"." | b"_" | b"__") || run.iter().all(|&b| b == b'-'))
}

/// Checks a tag against the grammar of the distribution specification.
pub fn check_tag(tag: &str) -> Result<&str, ImageNameError> {
    let is_word_character = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    let is_valid = matches!(tag.bytes().next(), Some(first) if is_word_character(first))
        && tag.len() <= MAX_TAG_LENGTH
        && tag.bytes().all(|b| is_word_character(b) || b == b'.' || b == b'-');
    if is_valid {
        Ok(tag)
    } else {
        Err(ImageNameError::BadTag(tag.chars().take(MAX_TAG_LENGTH + 1).collect()))
    }
}

impl Serialize for ImageName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ImageName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn parses_names_like_docker() {
        let digest = format!("sha256:{}", "ab".repeat(32));
        for (text, full) in [
            ("nginx", "docker.io/library/nginx:latest".to_owned()),
            ("nginx:1.25", "docker.io/library/nginx:1.25".to_owned()),
            ("team/app", "docker.io/team/app:latest".to_owned()),
            ("index.docker.io/nginx", "docker.io/library/nginx:latest".to_owned()),
            ("localhost/app", "localhost/app:latest".to_owned()),
            ("localhost:5000/app:v1", "localhost:5000/app:v1".to_owned()),
            ("10.0.0.1:5000/a/b/c", "10.0.0.1:5000/a/b/c:latest".to_owned()),
            ("[::1]:5000/app", "[::1]:5000/app:latest".to_owned()),
            // Without a slash, the part after the colon is a tag and not a port.
            ("test.com:5000", "docker.io/library/test.com:5000".to_owned()),
            ("a--b__c.d", "docker.io/library/a--b__c.d:latest".to_owned()),
            (&format!("app@{digest}"), format!("docker.io/library/app@{digest}")),
            (&format!("r.io/app:v1@{digest}"), format!("r.io/app:v1@{digest}")),
        ] {
            let name: ImageName = text.parse().unwrap_or_else(|e| panic!("{text}: {e}"));
            assert_eq!(name.to_string(), full, "{text}");
            assert_eq!(full.parse::<ImageName>().unwrap(), name, "{text} reads back");
        }
    }

    #[test]
    fn names_without_a_registry_get_the_default_one() {
        let read = |text: &str, default: &str| {
            ImageName::parse_with_default(text, default).map(|name| name.to_string())
        };
        assert_eq!(read("nginx", "r:5000").unwrap(), "r:5000/nginx:latest");
        assert_eq!(read("team/app:1", "r:5000").unwrap(), "r:5000/team/app:1");
        assert_eq!(read("r.io/app", "r:5000").unwrap(), "r.io/app:latest");
        assert_eq!(read("nginx", "docker.io").unwrap(), "docker.io/library/nginx:latest");
        assert_eq!(read("", "r:5000"), Err(ImageNameError::Empty));
    }

    #[test]
    fn reports_the_error_in_an_invalid_name() {
        use ImageNameError as E;
        let err = |text: &str| text.parse::<ImageName>().unwrap_err();
        assert_eq!(err(""), E::Empty);
        assert!(matches!(err("Nginx"), E::UpperCase(_)));
        assert!(matches!(err("nginx:"), E::BadTag(_)));
        assert!(matches!(err("nginx:-x"), E::BadTag(_)));
        assert!(matches!(err("nginx:tüv"), E::BadTag(_)));
        assert!(matches!(err("nginx@sha256:12"), E::BadDigest(_)));
        assert!(matches!(err("a..b"), E::BadRepository(_)));
        // The first component contains a dot, so it counts as a registry.
        assert!(matches!(err("../etc/passwd"), E::BadRegistry(_)));
        assert!(matches!(err("r.io/../x"), E::BadRepository(_)));
        assert!(matches!(err("r.io:99999/x"), E::BadRegistry(_)));
        assert!(matches!(err("r.io//x"), E::BadRepository(_)));
        assert_eq!(err(&"a".repeat(300)), E::TooLong);
    }

    #[test]
    fn shortens_names_like_docker() {
        let familiar = |text: &str| text.parse::<ImageName>().unwrap().familiar();
        assert_eq!(familiar("nginx"), "nginx:latest");
        assert_eq!(familiar("team/app:1"), "team/app:1");
        assert_eq!(familiar("r.io/app"), "r.io/app:latest");
        for long in ["docker.io/docker.io/app:1", "docker.io/localhost/app:1", "docker.io/library/team/app:1"]
        {
            assert_eq!(familiar(long), long);
        }
    }

    proptest! {
        #[test]
        fn any_text_is_parsed_or_rejected(text in "\\PC{0,80}") {
            if let Ok(name) = text.parse::<ImageName>() {
                prop_assert_eq!(name.to_string().parse::<ImageName>(), Ok(name));
            }
        }

        #[test]
        fn valid_names_are_parsed_back(text in "([a-z0-9.:-]{1,8}/){0,3}[a-z0-9._-]{1,8}(:[a-z.-]{1,5})?") {
            if let Ok(name) = text.parse::<ImageName>() {
                prop_assert_eq!(name.to_string().parse::<ImageName>(), Ok(name));
            }
        }
    }
}

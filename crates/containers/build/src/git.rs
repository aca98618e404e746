//! Parses the addresses of Git repositories in `ADD`, by the rules of BuildKit. Examples:
//! `https://host/app.git#v1:docs`, `https://host/app.git?tag=v1&subdir=docs` and `git@host:app.git`.

use anyhow::{Context, Result, anyhow, bail};

use crate::graph::evaluate::resolve_path;

/// Git repository to copy from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GitSource {
    /// Address without fragment and query, as `git` accepts it.
    pub remote: String,
    /// Branch, tag or complete commit ID. If absent, the default branch is used.
    pub reference: Option<String>,
    /// Path of the directory to copy, without a leading `/`. Empty for the whole repository.
    pub directory: String,
    /// Start of the expected commit ID.
    pub checksum: Option<String>,
    /// Copy the directory `.git`, too.
    pub keep_git_dir: bool,
    /// Download submodules.
    pub submodules: bool,
}

impl GitSource {
    /// Parses a source of `ADD`. Returns `None` if it is not the address of a Git repository: an HTTP address
    /// whose path ends in `.git`, an address with the scheme `git` or `ssh`, or `USER@HOST:PATH`.
    ///
    /// # Errors
    /// If the fragment (`#REFERENCE:DIRECTORY`) or the query is invalid.
    pub fn parse(text: &str) -> Result<Option<Self>> {
        let (address, fragment) = text.split_once('#').unwrap_or((text, ""));
        let (remote, query) = address.split_once('?').unwrap_or((address, ""));
        let is_repository = match remote.split_once("://") {
            Some((scheme, path)) => match scheme.to_ascii_lowercase().as_str() {
                "http" | "https" => path.split_once('/').is_some_and(|(_, path)| path.ends_with(".git")),
                "git" | "ssh" => true,
                _ => false,
            },
            None => is_scp_address(remote),
        };
        if !is_repository {
            return Ok(None);
        }
        let (reference, directory) = fragment.split_once(':').unwrap_or((fragment, ""));
        let mut source = GitSource {
            remote: remote.to_owned(),
            reference: (!reference.is_empty()).then(|| reference.to_owned()),
            directory: directory.to_owned(),
            checksum: None,
            keep_git_dir: false,
            submodules: true,
        };
        source.apply_query(query)?;
        // Normalizes the directory, and removes its leading `/`: `a/../docs/` becomes `docs`.
        source.directory = resolve_path("/", &source.directory).split_off(1);
        if let Some(reference) = &source.reference
            && !is_valid_reference(reference)
        {
            bail!("{reference:.100?} is not the name of a branch, tag or commit");
        }
        Ok(Some(source))
    }

    /// Applies the parameters of a query, such as `?tag=v1&subdir=docs`.
    fn apply_query(&mut self, query: &str) -> Result<()> {
        // The parser needs a complete URL, but only its query is used.
        let url = reqwest::Url::parse(&format!("git://host/?{query}")).with_context(|| query.to_owned())?;
        for (name, value) in url.query_pairs() {
            let invalid = || format!("{name}={value} is not valid in the address of a Git repository");
            let flag = match &*value {
                "" | "true" | "1" => Some(true),
                "false" | "0" => Some(false),
                _ => None,
            };
            match (&*name, &*value) {
                ("keep-git-dir", _) => self.keep_git_dir = flag.with_context(invalid)?,
                ("submodules", _) => self.submodules = flag.with_context(invalid)?,
                // All other parameters need a value.
                (_, "") => bail!(invalid()),
                ("ref", reference) => self.set_reference(reference)?,
                ("branch", branch) => self.set_reference(&add_prefix("refs/heads/", branch))?,
                ("tag", tag) => self.set_reference(&add_prefix("refs/tags/", tag))?,
                ("subdir", directory) => {
                    if !self.directory.is_empty() && self.directory != directory {
                        bail!("the address names the directories {} and {directory}", self.directory);
                    }
                    self.directory = directory.to_owned();
                }
                ("checksum" | "commit", checksum) => self.set_checksum(checksum)?,
                _ => bail!(invalid()),
            }
        }
        Ok(())
    }

    /// Sets the reference. Fails if the address has already named a different one.
    fn set_reference(&mut self, reference: &str) -> Result<()> {
        match self.reference.replace(reference.to_owned()) {
            Some(other) if other != reference => {
                Err(anyhow!("the address names the references {other} and {reference}"))
            }
            _ => Ok(()),
        }
    }

    /// Sets the start of the expected commit ID.
    ///
    /// # Errors
    /// If the checksum is not hexadecimal, or the address contains another checksum.
    pub fn set_checksum(&mut self, checksum: &str) -> Result<()> {
        let checksum = checksum.to_ascii_lowercase();
        if checksum.is_empty() || !checksum.bytes().all(|b| b.is_ascii_hexdigit()) {
            bail!("the checksum of a Git repository must be a commit ID, not {checksum:.100?}");
        }
        match self.checksum.replace(checksum.clone()) {
            Some(other) if other != checksum => {
                Err(anyhow!("the checksum {checksum} differs from {other} in the address"))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the repository is accessed with SSH, as at every address without a scheme
    /// (`USER@HOST:PATH`).
    pub fn uses_ssh(&self) -> bool {
        self.remote.split_once("://").is_none_or(|(scheme, _)| scheme.eq_ignore_ascii_case("ssh"))
    }

    /// Returns the scheme, and the host with its port, of an HTTP address.
    pub fn http_host(&self) -> Option<(&str, &str)> {
        let (scheme, rest) = self.remote.split_once("://")?;
        let host = rest.split('/').next()?;
        let host = host.rsplit_once('@').map_or(host, |(_, host)| host);
        matches!(scheme.to_ascii_lowercase().as_str(), "http" | "https").then_some((scheme, host))
    }

    /// Returns the address for messages and for `.git`. An HTTP address loses its user name and password.
    /// Other addresses are returned unchanged.
    pub fn public_remote(&self) -> String {
        match (self.remote.split_once("://"), self.http_host()) {
            (Some((scheme, rest)), Some((_, host))) => {
                let path = rest.split_once('/').map_or("", |(_, path)| path);
                format!("{scheme}://{host}/{path}")
            }
            _ => self.remote.clone(),
        }
    }
}

/// Returns whether a text has the form `USER@HOST:PATH`, as for `scp`.
fn is_scp_address(text: &str) -> bool {
    let is_name = |name: &str, punctuation: &[u8]| {
        name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
            && name.bytes().all(|b| b.is_ascii_alphanumeric() || punctuation.contains(&b))
    };
    let Some((user, host_and_path)) = text.split_once('@') else { return false };
    let Some((host, _path)) = host_and_path.split_once(':') else { return false };
    is_name(user, b"-_") && is_name(host, b"-.")
}

/// Returns whether a text can be a reference. Other texts could be read as options or patterns by `git`.
fn is_valid_reference(text: &str) -> bool {
    !text.starts_with('-')
        && !text.contains("..")
        && !text.contains(|c: char| c.is_control() || c.is_whitespace() || "~^:?*[\\".contains(c))
}

/// Returns whether a reference is a complete commit ID: 40 (SHA-1) or 64 (SHA-256) hexadecimal digits in
/// lower case.
pub(crate) fn is_commit_id(reference: &str) -> bool {
    matches!(reference.len(), 40 | 64)
        && reference.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
}

fn add_prefix(prefix: &str, name: &str) -> String {
    if name.starts_with(prefix) { name.to_owned() } else { format!("{prefix}{name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_repositories_are_recognised() {
        for (text, remote, reference, directory) in [
            ("https://example.com/x/y.git", "https://example.com/x/y.git", None, ""),
            ("https://example.com/y.git#v1.2", "https://example.com/y.git", Some("v1.2"), ""),
            (
                "http://a@example.com/y.git#release/1:a/../b/",
                "http://a@example.com/y.git",
                Some("release/1"),
                "b",
            ),
            ("https://example.com/y.git#:docs", "https://example.com/y.git", None, "docs"),
            (
                "https://example.com/y.git?tag=v1&subdir=/d",
                "https://example.com/y.git",
                Some("refs/tags/v1"),
                "d",
            ),
            ("git@example.com:x/y.git#main:d", "git@example.com:x/y.git", Some("main"), "d"),
            ("git@example.com:x/y?branch=main", "git@example.com:x/y", Some("refs/heads/main"), ""),
            ("ssh://git@example.com:2222/~/y", "ssh://git@example.com:2222/~/y", None, ""),
            ("git://example.com/y", "git://example.com/y", None, ""),
        ] {
            let source = GitSource::parse(text).unwrap().unwrap_or_else(|| panic!("{text} is a repository"));
            assert_eq!(
                (source.remote.as_str(), source.reference.as_deref(), source.directory.as_str()),
                (remote, reference, directory),
                "{text}"
            );
        }
        for other in [
            "https://example.com/",
            "https://example.com/x",
            "https://example.com/x.git/",
            "https://x.git",
            "local.git",
            "./git@example.com:x",
            "-oProxyCommand=x@example.com:x",
            "file:///x.git",
            "a b@c:d",
        ] {
            assert_eq!(GitSource::parse(other).unwrap(), None, "{other}");
        }
    }

    #[test]
    fn contradictions_and_unsafe_references_are_rejected() {
        for bad in [
            "?ref=a#b",
            "?ref=a&tag=a",
            "?tag=a&branch=a",
            "?subdir=a#:b",
            "?unknown=1",
            "?ref=",
            "?submodules=maybe",
            "?checksum=xyz",
            "#--upload-pack=x",
            "#a..b",
            "?ref=a:b",
        ] {
            assert!(GitSource::parse(&format!("https://example.com/y.git{bad}")).is_err(), "{bad}");
        }
        let parsed = GitSource::parse("https://example.com/y.git?checksum=AB12&keep-git-dir&submodules=0");
        let mut source = parsed.unwrap().unwrap();
        assert!(source.keep_git_dir && !source.submodules && source.set_checksum("ab12").is_ok());
        assert!(source.set_checksum("cd").is_err());
    }

    #[test]
    fn credentials_are_removed_from_addresses() {
        let source = GitSource::parse("https://me:secret@example.com:8443/x.git").unwrap().unwrap();
        assert_eq!(source.public_remote(), "https://example.com:8443/x.git");
        assert_eq!(source.http_host(), Some(("https", "example.com:8443")));
        assert!(!source.uses_ssh());
        let source = GitSource::parse("git@example.com:x.git").unwrap().unwrap();
        assert!(source.uses_ssh() && source.http_host().is_none());
    }
}

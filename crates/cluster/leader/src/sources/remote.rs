//! Parses and checks the addresses of Git repositories.
//!
//! `git` never gets the user's text, but an address that is rebuilt from the checked parts. So `git` cannot
//! find another server in the address than the one that was checked.

use std::{fmt, net::Ipv6Addr};
use wharf_model::error::InvalidValue;

/// Longest address in bytes.
const MAX_LENGTH: usize = 1000;

/// Protocol of a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// Git over SSH.
    Ssh,
    /// HTTP without TLS.
    Http,
    /// HTTP with TLS.
    Https,
}

impl Scheme {
    fn name(self) -> &'static str {
        match self {
            Scheme::Ssh => "ssh",
            Scheme::Http => "http",
            Scheme::Https => "https",
        }
    }

    fn default_port(self) -> u16 {
        match self {
            Scheme::Ssh => 22,
            Scheme::Http => 80,
            Scheme::Https => 443,
        }
    }
}

/// Address of a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remote {
    /// Protocol with which the repository is reached.
    pub scheme: Scheme,
    /// User for SSH; empty for HTTP.
    pub user: String,
    /// Name or address of the server, in lower case and without brackets.
    pub host: String,
    /// Port of the server.
    pub port: u16,
    /// Path. For SSH, one without a leading slash begins in the user's home directory.
    pub path: String,
}

/// Returns whether a user or host name is safe to pass to `git` and `ssh`. For example, it cannot begin like
/// an option.
fn is_plain_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

/// Returns the host of `HOST[:PORT]` or `[ADDRESS][:PORT]`, and its port.
fn parse_server(text: &str, default_port: u16) -> Option<(String, u16)> {
    let (host, rest) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']').filter(|(address, _)| address.parse::<Ipv6Addr>().is_ok())?,
        None => Some(text.split_at(text.find(':').unwrap_or(text.len())))
            .filter(|(host, _)| is_plain_name(host))?,
    };
    let port = match rest {
        "" => default_port,
        rest => rest.strip_prefix(':')?.parse().ok().filter(|port| *port != 0)?,
    };
    Some((host.to_ascii_lowercase(), port))
}

/// Removes the user from a submodule's address `https://USER@HOST/PATH`. That user is whoever has added the
/// submodule, and the cluster logs in with its own credentials. Other addresses, including those with a
/// password, are returned unchanged.
fn remove_http_user(address: &str) -> String {
    let remove = || {
        let (scheme, rest) =
            address.split_once("://").filter(|(scheme, _)| matches!(*scheme, "http" | "https"))?;
        let (_, rest) = rest.split_once('@').filter(|(user, _)| !user.contains([':', '/']))?;
        Some(format!("{scheme}://{rest}"))
    };
    remove().unwrap_or_else(|| address.to_owned())
}

impl Remote {
    /// Parses `https://HOST/PATH`, `http://HOST/PATH`, `ssh://USER@HOST/PATH` or `USER@HOST:PATH`. Errors do
    /// not repeat the text, which may contain a password.
    ///
    /// # Errors
    /// If the text is anything else, such as a directory.
    pub fn parse(text: &str) -> Result<Self, InvalidValue> {
        let invalid = || {
            InvalidValue(
                "this is no address of a repository; write git@HOST:PATH, ssh://git@HOST:PORT/PATH or https://HOST/PATH"
                    .to_owned(),
            )
        };
        let (scheme, authority, path) = match text.split_once("://") {
            Some((name, rest)) => {
                let is_named = |scheme: &Scheme| scheme.name().eq_ignore_ascii_case(name);
                let scheme = [Scheme::Ssh, Scheme::Http, Scheme::Https].into_iter().find(is_named);
                let (authority, path) = rest.split_at(rest.find('/').ok_or_else(invalid)?);
                (scheme.ok_or_else(invalid)?, authority, path)
            }
            None => {
                let (authority, path) = text.split_once(':').ok_or_else(invalid)?;
                (Scheme::Ssh, authority, path)
            }
        };
        let (user, server) = authority.rsplit_once('@').unwrap_or(("", authority));
        if scheme != Scheme::Ssh && authority.contains('@') {
            return Err(InvalidValue(
                "the address must not contain a user or a password; give them separately, as user and token"
                    .to_owned(),
            ));
        }
        let (host, port) = parse_server(server, scheme.default_port()).ok_or_else(invalid)?;
        // For SSH, `git` decodes percent escapes before it looks for the server, so an escape could change
        // the server. `%` is therefore only allowed for HTTP.
        let is_allowed = |c: char| {
            c.is_ascii_alphanumeric() || "-_./~+".contains(c) || (c == '%' && scheme != Scheme::Ssh)
        };
        let is_valid = text.len() <= MAX_LENGTH
            && (scheme != Scheme::Ssh || is_plain_name(user))
            && path.chars().all(is_allowed)
            && !path.starts_with('-')
            && !path.trim_matches('/').is_empty();
        if !is_valid {
            return Err(invalid());
        }
        Ok(Remote { scheme, user: user.to_owned(), host, port, path: path.to_owned() })
    }

    /// Returns the address of a submodule. As in Git, one that begins with `./` or `../` is relative to this
    /// one.
    ///
    /// # Errors
    /// If the result is not a valid address.
    pub fn join(&self, submodule: &str) -> Result<Self, InvalidValue> {
        if !submodule.starts_with("./") && !submodule.starts_with("../") {
            return Remote::parse(&remove_http_user(submodule));
        }
        let mut parts: Vec<&str> = self.path.split('/').filter(|part| !part.is_empty()).collect();
        for part in submodule.split('/') {
            match part {
                "" | "." => {}
                ".." => {
                    parts
                        .pop()
                        .ok_or_else(|| InvalidValue("the address leads out of the server".to_owned()))?;
                }
                part => parts.push(part),
            }
        }
        let root = if self.path.starts_with('/') { "/" } else { "" };
        Remote::parse(&Remote { path: format!("{root}{}", parts.join("/")), ..self.clone() }.to_string())
    }

    /// Converts the SSH address `other` to an address on this HTTP server. Returns `None` unless both have
    /// the same host. Git hosting services use the same path for both protocols.
    #[must_use]
    pub fn convert_ssh_address(&self, other: &Remote) -> Option<Remote> {
        let path = format!("/{}", other.path.trim_start_matches('/'));
        (self.scheme != Scheme::Ssh && other.scheme == Scheme::Ssh && self.host == other.host)
            .then(|| Remote { path, ..self.clone() })
    }

    /// Returns whether both addresses have the same protocol, host and port, so that credentials for one may
    /// go to the other.
    #[must_use]
    pub fn has_same_server(&self, other: &Remote) -> bool {
        (self.scheme, &self.host, self.port) == (other.scheme, &other.host, other.port)
    }

    /// Returns the name of the server in `known_hosts`.
    #[must_use]
    pub fn format_known_host(&self) -> String {
        let Remote { host, port, .. } = self;
        if *port == Scheme::Ssh.default_port() { host.clone() } else { format!("[{host}]:{port}") }
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Remote { scheme, user, host, port, path } = self;
        let name = scheme.name();
        let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
        let port = if *port == scheme.default_port() { String::new() } else { format!(":{port}") };
        match scheme {
            Scheme::Ssh if !path.starts_with('/') => write!(f, "{user}@{host}:{path}"),
            Scheme::Ssh => write!(f, "{name}://{user}@{host}{port}{path}"),
            Scheme::Http | Scheme::Https => write!(f, "{name}://{host}{port}{path}"),
        }
    }
}

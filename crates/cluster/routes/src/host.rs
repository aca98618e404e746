//! Parses and compares the host names of routes and certificates, including wildcards such as
//! `*.example.org`.

use std::net::IpAddr;

use anyhow::{Result, bail, ensure};

/// Endings of names for which no public authority issues certificates.
const INTERNAL_DOMAINS: [&str; 15] = [
    "localhost",
    "local",
    "localdomain",
    "internal",
    "intranet",
    "lan",
    "home",
    "home.arpa",
    "corp",
    "test",
    "invalid",
    "example",
    "example.com",
    "example.net",
    "example.org",
];

/// End of the name of a certificate that `wharf adopt` has taken from another proxy. Nobody renews such a
/// certificate by hand, so the cluster obtains its successor in time.
pub const ADOPTED_SUFFIX: &str = ".adopted";

/// Returns a host name, an IP address or a wildcard (`*.example.org`) in the form in which requests are
/// compared with it.
///
/// # Errors
/// If the text is none of these.
pub fn parse_host(text: &str) -> Result<String> {
    let host = text.trim().trim_end_matches('.').to_ascii_lowercase();
    if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    ensure!(host.is_ascii(), "{text:.80?} has characters beyond ASCII, so it needs its form with xn--");
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if host.len() > 253 || !host.strip_prefix("*.").unwrap_or(&host).split('.').all(is_label) {
        bail!("{text:.80?} is no host name");
    }
    Ok(host)
}

/// Returns whether a name or wildcard matches `host`. The star matches exactly one label: `*.example.org`
/// covers `a.example.org`, but neither `example.org` nor `a.b.example.org`.
#[must_use]
pub fn covers(pattern: &str, host: &str) -> bool {
    pattern == host
        || pattern
            .strip_prefix("*.")
            .is_some_and(|domain| host.split_once('.').is_some_and(|(_, rest)| rest == domain))
}

/// Returns whether `host` is `domain` or a name below it.
#[must_use]
pub fn is_within(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Returns whether a name is one for which public CAs issue no certificates.
#[must_use]
pub fn is_internal(host: &str) -> bool {
    !host.contains('.')
        || host.contains('_')
        || host.parse::<IpAddr>().is_ok()
        || INTERNAL_DOMAINS.iter().any(|domain| is_within(host, domain))
}

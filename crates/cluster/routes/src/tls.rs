//! Settings for TLS handshakes, like Traefik's `tls.options`. They belong to hosts instead of routes, because
//! a proxy must choose them by the host name in the handshake (SNI), before it sees a request.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Name of the options for the hosts that have no others.
pub const DEFAULT_OPTIONS: &str = "default";

/// Settings for the handshakes of all hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Handshakes {
    /// Options by their names.
    pub options: BTreeMap<String, TlsOptions>,
    /// Name of the options for each host name or wildcard that has its own.
    pub hosts: BTreeMap<String, String>,
}

/// Settings for a handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TlsOptions {
    /// The only version that clients may use; `None` for both.
    pub only_version: Option<TlsVersion>,
    /// Check of the certificates of clients.
    pub client_auth: Option<ClientAuth>,
}

/// Version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TlsVersion {
    /// Version 1.2.
    Tls12,
    /// Version 1.3.
    Tls13,
}

/// Check of the certificates of clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientAuth {
    /// Certificates of the authorities, as PEM.
    pub authorities: String,
    /// True if a client without a certificate is refused.
    pub is_required: bool,
}

impl Handshakes {
    /// Returns whether no options are declared, so that all hosts use the proxy's defaults.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.options.is_empty()
    }

    /// Returns the name of the options for a host.
    #[must_use]
    pub fn find_name(&self, host: &str) -> &str {
        let of_wildcard = || self.hosts.get(&format!("*.{}", host.split_once('.')?.1));
        self.hosts.get(host).or_else(of_wildcard).map_or(DEFAULT_OPTIONS, String::as_str)
    }
}

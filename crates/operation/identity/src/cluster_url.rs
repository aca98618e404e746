//! Public text with which a client finds a cluster and recognises it:
//! `wharf://HOST:PORT,HOST:PORT/HASH?registry=HOST:PORT`.

use std::fmt;
use std::str::FromStr;

use crate::token::CaHash;

const SCHEME: &str = "wharf://";
const REGISTRY_PARAMETER: &str = "?registry=";
/// Longest text in bytes.
const MAX_LENGTH: usize = 4096;

/// Place and identity of a cluster. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterUrl {
    /// Addresses of controllers (host:port).
    pub addresses: Vec<String>,
    /// Hash of the authority that has signed their certificates.
    pub ca_hash: CaHash,
    /// Registry for image names without a registry.
    pub registry: Option<String>,
}

impl ClusterUrl {
    /// Returns the URL with these parts. `addresses` is a list with commas. Returns `None` if an address or
    /// the registry is empty or has an invalid character.
    pub(crate) fn from_parts(addresses: &str, ca_hash: CaHash, registry: Option<&str>) -> Option<Self> {
        let is_allowed =
            |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '[' | ']' | '%');
        let is_valid = |address: &str| !address.is_empty() && address.chars().all(is_allowed);
        addresses.split(',').chain(registry).all(is_valid).then(|| Self {
            addresses: addresses.split(',').map(str::to_owned).collect(),
            ca_hash,
            registry: registry.map(str::to_owned),
        })
    }
}

impl fmt::Display for ClusterUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}", self.addresses.join(","), self.ca_hash)?;
        if let Some(registry) = &self.registry {
            write!(f, "{REGISTRY_PARAMETER}{registry}")?;
        }
        Ok(())
    }
}

impl FromStr for ClusterUrl {
    type Err = InvalidClusterUrl;

    fn from_str(text: &str) -> Result<Self, InvalidClusterUrl> {
        let rest = text.trim().strip_prefix(SCHEME).filter(|rest| rest.len() <= MAX_LENGTH);
        let (addresses, rest) = rest.and_then(|rest| rest.split_once('/')).ok_or(InvalidClusterUrl)?;
        let (hash, registry) = rest
            .split_once(REGISTRY_PARAMETER)
            .map_or((rest, None), |(hash, registry)| (hash, Some(registry)));
        let mut ca_hash = CaHash([0; 32]);
        hex::decode_to_slice(hash, &mut ca_hash.0).map_err(|_| InvalidClusterUrl)?;
        Self::from_parts(addresses, ca_hash, registry).ok_or(InvalidClusterUrl)
    }
}

/// Error for a text that is no [`ClusterUrl`]. The message does not repeat the text, which may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "not the URL of a cluster, which has the form wharf://HOST:PORT/HASH; an admin prints it with `wharf auth url`"
)]
pub struct InvalidClusterUrl;

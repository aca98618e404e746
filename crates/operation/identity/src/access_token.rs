//! Text formats of the secrets that an account exchanges for a certificate: tokens of programs, and one-time
//! codes of users.
//!
//! A prefix (`wharf-token-` or `wharf-code-`) is followed by these parts in URL-safe Base64:
//!
//! ```text
//! 16 bytes    id of the account
//! 32 bytes    secret
//! 32 bytes    hash of the CA certificate
//! text        addresses of the controllers, with commas; optionally a space and the registry
//! 4 bytes     checksum, which detects a text that was not copied completely
//! ```

use std::fmt;
use std::str::FromStr;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;

use crate::cluster_url::ClusterUrl;
use crate::keys::{KeyError, generate_random_bytes};
use crate::token::{CaHash, TokenSecret, trim_token};

const TOKEN_PREFIX: &str = "wharf-token-";
const CODE_PREFIX: &str = "wharf-code-";
/// Length of an account's id in bytes.
const ID_LENGTH: usize = 16;
/// Length of the checksum in bytes.
const CHECKSUM_LENGTH: usize = 4;
/// Longest text in bytes.
const MAX_LENGTH: usize = 8192;

/// Token of a program.
#[derive(Debug, Clone)]
pub struct AccessToken {
    /// Id of the account, in hexadecimal digits.
    pub account: String,
    /// Secret of which the cluster stores the hash.
    pub secret: TokenSecret,
    /// Cluster that has the account.
    pub cluster: ClusterUrl,
}

/// Code for a user's first certificate. It has the content of a token, and another prefix.
#[derive(Debug, Clone)]
pub struct OneTimeCode(pub AccessToken);

/// Returns a random id for an account.
pub fn generate_account_id() -> Result<String, KeyError> {
    generate_random_bytes::<ID_LENGTH>().map(hex::encode)
}

impl AccessToken {
    /// Generates the id and the secret of a new account.
    pub fn generate(cluster: ClusterUrl) -> Result<Self, KeyError> {
        Ok(Self { account: generate_account_id()?, secret: TokenSecret::generate()?, cluster })
    }

    /// Returns the hash that the cluster stores, in hexadecimal digits.
    pub fn hash_secret(&self) -> String {
        hex::encode(digest(&SHA256, self.secret.reveal().as_bytes()))
    }

    /// Compares the secret with a stored hash in constant time.
    pub fn matches(&self, hash: &str) -> bool {
        self.hash_secret().as_bytes().ct_eq(hash.as_bytes()).into()
    }

    fn write(&self, prefix: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClusterUrl { addresses, ca_hash, registry } = &self.cluster;
        // The id, the secret and the hash are all hexadecimal text, so they are decoded together. That fails
        // only for an invalid id, which belongs to no account. The result is then a text that cannot be
        // parsed.
        let mut bytes =
            hex::decode(format!("{}{}{ca_hash}", self.account, self.secret.reveal())).unwrap_or_default();
        bytes.extend(addresses.join(",").bytes());
        if let Some(registry) = registry {
            bytes.extend(format!(" {registry}").bytes());
        }
        let checksum = digest(&SHA256, &bytes);
        bytes.extend(&checksum.as_ref()[..CHECKSUM_LENGTH]);
        write!(f, "{prefix}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Parses the text after the prefix.
    fn decode(text: &str) -> Option<Self> {
        if text.len() > MAX_LENGTH {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (content, checksum) = bytes.split_last_chunk::<CHECKSUM_LENGTH>()?;
        if !digest(&SHA256, content).as_ref().starts_with(checksum) {
            return None;
        }
        let (account, rest) = content.split_first_chunk::<ID_LENGTH>()?;
        let (secret, rest) = rest.split_first_chunk::<32>()?;
        let (ca_hash, rest) = rest.split_first_chunk()?;
        let rest = std::str::from_utf8(rest).ok()?;
        let (addresses, registry) =
            rest.split_once(' ').map_or((rest, None), |(addresses, registry)| (addresses, Some(registry)));
        let cluster = ClusterUrl::from_parts(addresses, CaHash(*ca_hash), registry)?;
        Some(Self { account: hex::encode(account), secret: hex::encode(secret).parse().ok()?, cluster })
    }
}

/// Includes the secret, so print a token only for the admin who created it.
impl fmt::Display for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(TOKEN_PREFIX, f)
    }
}

/// Includes the secret, so print a code only for the admin who created it.
impl fmt::Display for OneTimeCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.write(CODE_PREFIX, f)
    }
}

impl FromStr for AccessToken {
    type Err = AccessTextError;

    fn from_str(text: &str) -> Result<Self, AccessTextError> {
        let rest = trim_token(text).strip_prefix(TOKEN_PREFIX).ok_or(AccessTextError::NotAToken)?;
        Self::decode(rest).ok_or(AccessTextError::Damaged)
    }
}

impl FromStr for OneTimeCode {
    type Err = AccessTextError;

    fn from_str(text: &str) -> Result<Self, AccessTextError> {
        let rest = trim_token(text).strip_prefix(CODE_PREFIX).ok_or(AccessTextError::NotACode)?;
        AccessToken::decode(rest).map(Self).ok_or(AccessTextError::Damaged)
    }
}

/// Reason why a text is not a token or code. The messages do not repeat the text, which may contain a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AccessTextError {
    /// The text has another prefix than a token.
    #[error(
        "not a token: a token starts with {TOKEN_PREFIX}; an admin creates one with `wharf auth token add`"
    )]
    NotAToken,
    /// The text has another prefix than a code.
    #[error(
        "not a one-time code: a code starts with {CODE_PREFIX}; an admin creates one with `wharf user add`"
    )]
    NotACode,
    /// The text is truncated or was changed.
    #[error("the text is incomplete or corrupt; copy it again")]
    Damaged,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_token(registry: Option<&str>) -> AccessToken {
        let cluster = ClusterUrl::from_parts("127.0.0.1:7400,[::1]:7400", CaHash::of_der(b"ca"), registry);
        AccessToken::generate(cluster.unwrap()).unwrap()
    }

    #[test]
    fn texts_can_be_parsed() {
        for registry in [None, Some("localhost:5000")] {
            let token = create_token(registry);
            let parsed: AccessToken = format!(" {token}\n").parse().unwrap();
            assert_eq!((&parsed.account, &parsed.cluster), (&token.account, &token.cluster));
            assert!(parsed.matches(&token.hash_secret()));
            assert!(!parsed.matches(&create_token(None).hash_secret()) && !parsed.matches(""));
            assert_eq!(token.cluster.to_string().parse(), Ok(token.cluster.clone()));
            assert!(!format!("{token:?}").contains(&token.secret.reveal()));
        }
    }

    #[test]
    fn a_code_is_no_token() {
        let token = create_token(None);
        let code = OneTimeCode(token.clone()).to_string();
        assert_eq!(code.parse::<OneTimeCode>().unwrap().0.account, token.account);
        assert_eq!(code.parse::<AccessToken>().err(), Some(AccessTextError::NotAToken));
        assert_eq!(token.to_string().parse::<OneTimeCode>().err(), Some(AccessTextError::NotACode));
    }

    #[test]
    fn truncated_and_changed_texts_are_detected() {
        let text = create_token(Some("localhost:5000")).to_string();
        for at in 0..text.len() {
            assert!(text[..at].parse::<AccessToken>().is_err(), "truncated at {at}");
            let mut bytes = text.clone().into_bytes();
            bytes[at] = if bytes[at] == b'0' { b'1' } else { b'0' };
            assert!(String::from_utf8(bytes).unwrap().parse::<AccessToken>().is_err(), "changed at {at}");
        }
    }
}

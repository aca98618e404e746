//! Join tokens. A token allows a machine to join a cluster in one role, and identifies the cluster.
//!
//! The format is `wharf-<role>-<CA hash>-<secret>-<checksum>`, with the last three parts in hexadecimal. The
//! CA hash is what `sha256sum` prints for the CA certificate in DER form. The checksum detects a token that
//! was not copied completely.

use std::fmt;
use std::str::FromStr;

use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;

use crate::keys::{KeyError, generate_random_bytes};
use crate::role::Role;

const PREFIX: &str = "wharf";
/// Length of the checksum in bytes.
const CHECKSUM_LENGTH: usize = 4;

/// SHA-256 hash of the certificate of a cluster's certificate authority (CA).
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct CaHash(pub [u8; 32]);

impl CaHash {
    /// Returns the hash of a certificate in DER form.
    pub fn of_der(der: &[u8]) -> Self {
        let mut hash = [0; 32];
        hash.copy_from_slice(digest(&SHA256, der).as_ref());
        Self(hash)
    }
}

impl fmt::Display for CaHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for CaHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Secret part of a token. It is only printed by [`TokenSecret::reveal`] and only compared in constant time.
#[derive(Clone)]
pub struct TokenSecret([u8; 32]);

impl TokenSecret {
    /// Generates a random secret.
    pub fn generate() -> Result<Self, KeyError> {
        generate_random_bytes().map(Self)
    }

    /// Returns the secret as text, for a join request or a controller's state.
    pub fn reveal(&self) -> String {
        hex::encode(self.0)
    }

    /// Compares two secrets in constant time.
    pub fn matches(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl FromStr for TokenSecret {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        decode(text).map(Self)
    }
}

impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSecret(..)")
    }
}

/// Join token.
#[derive(Debug, Clone)]
pub struct JoinToken {
    /// Role that the token is for.
    pub role: Role,
    /// Hash that identifies the cluster.
    pub ca_hash: CaHash,
    /// Secret that authorizes the join.
    pub secret: TokenSecret,
}

impl JoinToken {
    /// Returns the first bytes of the SHA-256 hash of the role, the CA hash and the secret.
    fn checksum(&self) -> [u8; CHECKSUM_LENGTH] {
        let mut content = self.role.as_str().as_bytes().to_vec();
        content.extend_from_slice(&self.ca_hash.0);
        content.extend_from_slice(&self.secret.0);
        let mut checksum = [0; CHECKSUM_LENGTH];
        checksum.copy_from_slice(&digest(&SHA256, &content).as_ref()[..CHECKSUM_LENGTH]);
        checksum
    }
}

/// Includes the secret, so print a token only for the user who requested it.
impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { role, ca_hash, secret } = self;
        write!(f, "{PREFIX}-{role}-{ca_hash}-{}-{}", secret.reveal(), hex::encode(self.checksum()))
    }
}

/// Removes what a file adds to a token: a byte order mark and white space.
pub(crate) fn trim_token(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim()
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let text = trim_token(text);
        // A token has five parts. A sixth part means that other text follows.
        let mut parts = text.splitn(6, '-');
        if parts.next() != Some(PREFIX) {
            return Err(TokenError::NotAToken);
        }
        let role = parts.next().ok_or(TokenError::NotAToken)?;
        let role = role.parse().map_err(|_| TokenError::Role)?;
        let ca_hash = CaHash(decode(parts.next().ok_or(TokenError::Damaged)?)?);
        let secret = parts.next().ok_or(TokenError::Damaged)?.parse()?;
        let checksum: [u8; CHECKSUM_LENGTH] = decode(parts.next().ok_or(TokenError::Damaged)?)?;
        let token = Self { role, ca_hash, secret };
        if parts.next().is_some() || token.checksum() != checksum {
            return Err(TokenError::Damaged);
        }
        Ok(token)
    }
}

/// Decodes hexadecimal text of exactly `N` bytes.
fn decode<const N: usize>(text: &str) -> Result<[u8; N], TokenError> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).map_err(|_| TokenError::Damaged)?;
    Ok(bytes)
}

/// Reason why a string is not a join token. The messages do not repeat the text, which may contain a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text has another format.
    #[error("not a join token: a token starts with wharf-; `wharf token show --role ROLE` prints it")]
    NotAToken,
    /// Unknown role.
    #[error("not a join token: wharf- is followed by controller, agent or registry")]
    Role,
    /// The token is truncated or was changed.
    #[error("the join token is incomplete or corrupt; copy it again from `wharf token show --role ROLE`")]
    Damaged,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(role: Role) -> JoinToken {
        JoinToken { role, ca_hash: CaHash::of_der(b"ca"), secret: TokenSecret::generate().unwrap() }
    }

    #[test]
    fn tokens_can_be_parsed() {
        for role in Role::ALL {
            let token = token(role);
            let back: JoinToken = format!(" {token}\n").parse().unwrap();
            assert_eq!((back.role, back.ca_hash), (role, token.ca_hash));
            assert!(back.secret.matches(&token.secret));
        }
    }

    #[test]
    fn truncated_and_changed_tokens_are_detected() {
        let text = token(Role::Agent).to_string();
        for end in 0..text.len() {
            assert!(text[..end].parse::<JoinToken>().is_err(), "truncated at {end}");
        }
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] = if bytes[at] == b'0' { b'1' } else { b'0' };
            assert!(String::from_utf8(bytes).unwrap().parse::<JoinToken>().is_err(), "changed at {at}");
        }
        assert_eq!(format!("{text}-").parse::<JoinToken>().err(), Some(TokenError::Damaged));
        assert_eq!("SWMTKN-1-abc".parse::<JoinToken>().err(), Some(TokenError::NotAToken));
        assert_eq!("wharf-boss-00-00-00".parse::<JoinToken>().err(), Some(TokenError::Role));
    }

    #[test]
    fn debug_output_and_errors_contain_no_secret() {
        let token = token(Role::Agent);
        assert!(!format!("{token:?}").contains(&token.secret.reveal()));
        let damaged = token.secret.reveal()[1..].parse::<TokenSecret>().unwrap_err();
        assert!(!damaged.to_string().contains(&token.secret.reveal()[1..]));
    }
}

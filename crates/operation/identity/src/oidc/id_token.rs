//! Parses OpenID Connect ID tokens, which are signed JSON Web Tokens (RFC 7515, RFC 7519), and checks their
//! claims. The module `key_set` checks their signatures.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::Deserialize;
use serde_json::Value;

/// Longest token in bytes. It has room for some hundred groups.
const MAX_LENGTH: usize = 64 << 10;
/// Time by which the provider's clock may be ahead, in seconds.
const CLOCK_ALLOWANCE: f64 = 60.0;

/// Statements of an identity provider about a person or a CI job.
pub type Claims = serde_json::Map<String, Value>;

/// Algorithm of a signature. Algorithms with a shared secret (HS256) are not supported, because the OAuth
/// client secret is public, so anybody could forge such a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Algorithm {
    Rs256,
    Es256,
}

/// Parsed token. Its claims prove nothing until [`super::KeySet::verifies`] and [`IdToken::check_claims`]
/// have accepted it.
pub struct IdToken {
    pub(super) algorithm: Algorithm,
    pub(super) key_id: Option<String>,
    /// Text that was signed: `header.claims`, both still in Base64.
    pub(super) signed: String,
    pub(super) signature: Vec<u8>,
    /// Payload of the token.
    pub claims: Claims,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that the reader must understand. None is supported, so a token with this field is refused.
    crit: Option<Value>,
}

impl std::str::FromStr for IdToken {
    type Err = IdTokenError;

    fn from_str(text: &str) -> Result<Self, IdTokenError> {
        if text.len() > MAX_LENGTH {
            return Err(IdTokenError::TooLarge);
        }
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| IdTokenError::Malformed);
        // A token has the form `header.claims.signature`.
        let (signed, signature) = text.trim().rsplit_once('.').ok_or(IdTokenError::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(IdTokenError::Malformed)?;
        let header: Header = serde_json::from_slice(&decode(header)?).map_err(|_| IdTokenError::Malformed)?;
        let algorithm = match (header.alg.as_str(), header.crit) {
            ("RS256", None) => Algorithm::Rs256,
            ("ES256", None) => Algorithm::Es256,
            _ => return Err(IdTokenError::Algorithm),
        };
        let claims = serde_json::from_slice(&decode(claims)?).map_err(|_| IdTokenError::Malformed)?;
        Ok(Self {
            algorithm,
            key_id: header.kid,
            signed: signed.to_owned(),
            signature: decode(signature)?,
            claims,
        })
    }
}

impl IdToken {
    /// Returns a claim if it is a text.
    pub fn find_text(&self, claim: &str) -> Option<&str> {
        self.claims.get(claim)?.as_str()
    }

    /// Returns whether the token names this issuer.
    pub fn is_from(&self, issuer: &str) -> bool {
        // Google leaves out the scheme in some tokens.
        let Some(token_issuer) = self.find_text("iss") else { return false };
        token_issuer == issuer
            || (issuer == "https://accounts.google.com" && token_issuer == "accounts.google.com")
    }

    /// Returns whether the token was issued to this client.
    pub fn is_for(&self, client_id: &str) -> bool {
        match self.claims.get("aud") {
            Some(Value::String(audience)) => audience == client_id,
            Some(Value::Array(audiences)) => {
                // With several audiences, the optional claim `azp` names the client that has requested the
                // token. A token that another client has requested is refused.
                let is_requester =
                    audiences.len() == 1 || self.find_text("azp").is_none_or(|party| party == client_id);
                is_requester && audiences.iter().any(|audience| audience == client_id)
            }
            _ => false,
        }
    }

    /// Returns the time since the epoch at which the token was issued. OpenID Connect requires this claim.
    pub fn read_issue_time(&self, now: SystemTime) -> Result<Duration, IdTokenError> {
        let seconds = self.claims.get("iat").and_then(Value::as_f64);
        let issued = seconds
            .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
            .ok_or(IdTokenError::Missing("iat"))?;
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        if issued.as_secs_f64() > now.as_secs_f64() + CLOCK_ALLOWANCE {
            Err(IdTokenError::Early)
        } else {
            Ok(issued)
        }
    }

    /// Checks the issuer, the audience, the subject and the period of validity.
    pub fn check_claims(&self, issuer: &str, client_id: &str, now: SystemTime) -> Result<(), IdTokenError> {
        if !self.is_from(issuer) {
            return Err(IdTokenError::Issuer(issuer.to_owned()));
        }
        if !self.is_for(client_id) {
            return Err(IdTokenError::Audience(client_id.to_owned()));
        }
        if self.find_text("sub").is_none_or(str::is_empty) {
            return Err(IdTokenError::Missing("sub"));
        }
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        let expiry = self.claims.get("exp").and_then(Value::as_f64).ok_or(IdTokenError::Missing("exp"))?;
        if now >= expiry {
            return Err(IdTokenError::Expired);
        }
        if let Some(not_before) = self.claims.get("nbf") {
            let not_before = not_before.as_f64().ok_or(IdTokenError::Missing("nbf"))?;
            if not_before > now + CLOCK_ALLOWANCE {
                return Err(IdTokenError::Early);
            }
        }
        Ok(())
    }
}

/// Reason why an identity token is refused. The messages contain nothing of the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdTokenError {
    /// The text is too long.
    #[error(
        "the identity token is larger than {MAX_LENGTH} bytes; let the provider put fewer groups into it"
    )]
    TooLarge,
    /// The text has another format.
    #[error("the identity token is not a signed JSON Web Token")]
    Malformed,
    /// The kind of the signature is not supported.
    #[error(
        "the identity token is not signed with plain RS256 or ES256; choose one of these at the provider"
    )]
    Algorithm,
    /// The token is not from this expected issuer.
    #[error("the identity token is not from {0} (claim iss)")]
    Issuer(String),
    /// The token is not for this expected client.
    #[error("the identity token is not for the audience {0} (claim aud); request one for this audience")]
    Audience(String),
    /// A claim is missing or has the wrong type.
    #[error("the identity token has no valid claim {0}")]
    Missing(&'static str),
    /// The token is too old.
    #[error(
        "the identity token has expired; get a new one, or compare the clocks of the provider and the controllers"
    )]
    Expired,
    /// The token is for a later time.
    #[error("the identity token is not valid yet; compare the clocks of the provider and the controllers")]
    Early,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(header: &Value, claims: &Value) -> Result<IdToken, IdTokenError> {
        let [header, claims] = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        format!("{header}.{claims}.").parse()
    }

    #[test]
    fn only_signatures_with_public_keys_are_accepted() {
        for algorithm in ["none", "None", "HS256", "rs256", ""] {
            assert_eq!(parse(&json!({"alg": algorithm}), &json!({})).err(), Some(IdTokenError::Algorithm));
        }
        assert_eq!(
            parse(&json!({"alg": "RS256", "crit": ["b64"]}), &json!({})).err(),
            Some(IdTokenError::Algorithm)
        );
        assert_eq!(parse(&json!({"alg": "RS256"}), &json!([])).err(), Some(IdTokenError::Malformed));
        let large = json!({"groups": "g".repeat(MAX_LENGTH)});
        assert_eq!(parse(&json!({"alg": "RS256"}), &large).err(), Some(IdTokenError::TooLarge));
    }

    #[test]
    fn issuer_audience_subject_and_times_are_checked() {
        let audience = || Err(IdTokenError::Audience("wharf".to_owned()));
        for (changes, expected) in [
            (json!({}), Ok(())),
            (json!({"aud": ["other", "wharf"], "nbf": 1060}), Ok(())),
            (
                json!({"iss": "https://localhost/a"}),
                Err(IdTokenError::Issuer("https://localhost".to_owned())),
            ),
            (json!({"aud": "wharf2"}), audience()),
            (json!({"aud": null}), audience()),
            (json!({"aud": ["other", "wharf"], "azp": "other"}), audience()),
            (json!({"sub": ""}), Err(IdTokenError::Missing("sub"))),
            (json!({"exp": null}), Err(IdTokenError::Missing("exp"))),
            (json!({"exp": 1000}), Err(IdTokenError::Expired)),
            (json!({"nbf": 1061}), Err(IdTokenError::Early)),
            (json!({"nbf": "soon"}), Err(IdTokenError::Missing("nbf"))),
        ] {
            let valid = json!({"iss": "https://localhost", "aud": "wharf", "sub": "1", "exp": 1001});
            let mut token = parse(&json!({"alg": "ES256"}), &valid).unwrap();
            token.claims.extend(changes.as_object().unwrap().clone());
            let now = UNIX_EPOCH + Duration::from_secs(1000);
            assert_eq!(token.check_claims("https://localhost", "wharf", now), expected, "{changes}");
        }
    }
}

//! Tokens: short-lived proofs that the registry has checked a password or a certificate. They are signed with
//! a key that all replicas share.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac::{self, HMAC_SHA256, Key};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use super::accounts::AccountName;
use super::password::random_bytes;
use super::scope::Scope;
use crate::storage::{Storage, StorageError};

/// Kind and name of the record (a small named object in the store) that contains the key.
const RECORD_KIND: &str = "keys";
const RECORD_NAME: &str = "tokens";
const KEY_BYTES: usize = 32;
/// Time for which a token is valid. Clients that upload for longer request another token.
pub(crate) const TOKEN_LIFETIME: Duration = Duration::from_secs(5 * 60);

/// Content of a token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claims {
    /// Account of the registry. `None` for a user of the cluster, and for an anonymous client.
    pub(super) account: Option<TokenAccount>,
    /// User of the cluster, instead of an account of the registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) user: Option<ClusterUser>,
    /// Set for a token that serves as a password: the client exchanges it at the token service for tokens
    /// with scopes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_password: bool,
    pub(super) scopes: Vec<Scope>,
    /// Time of expiry, in seconds since the epoch.
    expires: u64,
}

/// User of the cluster whom the registry has identified. The user's roles are not part of the token, because
/// they can change at any time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClusterUser {
    /// Id of the account, or of the admin.
    pub(super) id: String,
    /// Set for the holder of an admin's certificate, who has no account.
    pub(super) has_admin_certificate: bool,
    /// Mark of the text of a cluster token, if the user has logged in with one. A reset changes the mark.
    #[serde(default)]
    pub(super) token_mark: String,
}

/// Account of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TokenAccount {
    pub(super) name: AccountName,
    /// Digest of the account's password hash, not the password. The token becomes invalid when the password
    /// changes.
    pub(super) password: String,
}

impl Claims {
    /// Returns claims that expire [`TOKEN_LIFETIME`] after `now`.
    pub(super) fn new(account: Option<TokenAccount>, scopes: Vec<Scope>, now: SystemTime) -> Self {
        Claims { account, user: None, is_password: false, scopes, expires: to_seconds(now + TOKEN_LIFETIME) }
    }

    /// Returns the claims of a token that serves as a password. It has no scopes.
    pub(super) fn for_password(user: ClusterUser, expires: SystemTime) -> Self {
        Claims { user: Some(user), is_password: true, expires: to_seconds(expires), ..Claims::default() }
    }

    /// Returns these claims for a user of the cluster.
    pub(super) fn with_user(self, user: ClusterUser) -> Self {
        Claims { user: Some(user), ..self }
    }
}

fn to_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Issues and checks tokens.
pub(super) struct Tokens {
    storage: Arc<Storage>,
    /// Read or created when it is first needed, so that a registry starts while its store does not respond.
    key: OnceCell<Key>,
}

impl Tokens {
    pub(super) fn new(storage: Arc<Storage>) -> Self {
        Tokens { storage, key: OnceCell::new() }
    }

    async fn key(&self) -> Result<&Key, StorageError> {
        self.key.get_or_try_init(|| load_key(&self.storage)).await
    }

    /// Returns a signed token.
    pub(super) async fn issue(&self, claims: &Claims) -> Result<String, StorageError> {
        let claims = serde_json::to_vec(claims).expect("text, numbers and lists can be encoded as JSON");
        let signature = hmac::sign(self.key().await?, &claims);
        Ok(format!("{}.{}", URL_SAFE_NO_PAD.encode(&claims), URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Returns the claims of a token, or `None` if its signature is wrong or it has expired.
    pub(super) async fn check(&self, token: &str, now: SystemTime) -> Result<Option<Claims>, StorageError> {
        Ok(parse(self.key().await?, token).filter(|claims| to_seconds(now) < claims.expires))
    }
}

/// Verifies the signature of a token, and returns its claims. A token has the form `CLAIMS.SIGNATURE`, both
/// in Base64.
fn parse(key: &Key, token: &str) -> Option<Claims> {
    let (claims, signature) = token.split_once('.')?;
    let claims = URL_SAFE_NO_PAD.decode(claims).ok()?;
    hmac::verify(key, &claims, &URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
    serde_json::from_slice(&claims).ok()
}

/// Reads the key. The first replica creates it.
async fn load_key(storage: &Storage) -> Result<Key, StorageError> {
    if storage.record(RECORD_KIND, RECORD_NAME).await?.is_none() {
        let new = random_bytes::<KEY_BYTES>().map_err(|error| StorageError::Io {
            what: "cannot create the key for tokens".to_owned(),
            cause: std::io::Error::other(error),
        })?;
        // If another replica is faster, its key is used.
        storage.create_record(RECORD_KIND, RECORD_NAME, new.to_vec().into()).await?;
    }
    match storage.record(RECORD_KIND, RECORD_NAME).await? {
        Some(key) if key.len() == KEY_BYTES => Ok(Key::new(HMAC_SHA256, &key)),
        _ => Err(StorageError::Damaged("the key for tokens".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unchanged_tokens_are_accepted() {
        let key = Key::new(HMAC_SHA256, &[1; KEY_BYTES]);
        let account = TokenAccount { name: "ci".parse().unwrap(), password: "p".to_owned() };
        let scopes = Scope::parse_list("repository:a:pull");
        let claims = Claims::new(Some(account), scopes, SystemTime::now());
        let bytes = serde_json::to_vec(&claims).unwrap();
        // The signature is always the signature of the original claims, so changed content is a forgery.
        let sign = |key: &Key, content: &[u8]| {
            let signature = URL_SAFE_NO_PAD.encode(hmac::sign(key, &bytes));
            format!("{}.{signature}", URL_SAFE_NO_PAD.encode(content))
        };
        assert_eq!(parse(&key, &sign(&key, &bytes)), Some(claims));
        let other_key = Key::new(HMAC_SHA256, &[2; KEY_BYTES]);
        assert_eq!(parse(&key, &sign(&other_key, &bytes)), None);
        let changed = String::from_utf8(bytes.clone()).unwrap().replace("\"ci\"", "\"admin\"");
        assert_eq!(parse(&key, &sign(&key, changed.as_bytes())), None);
        for bad in ["", ".", "a.b", "é.é", &sign(&key, &bytes)[1..]] {
            assert_eq!(parse(&key, bad), None, "{bad}");
        }
    }
}

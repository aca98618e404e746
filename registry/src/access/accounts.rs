//! Accounts that exist only in the registry, for people and for programs such as CI jobs. Each account is a
//! *record*: a small named object in the registry's store, which all replicas share.

use std::collections::HashMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::password::{self, PasswordError};
use super::rules::Grants;
use crate::storage::{Storage, StorageError};

/// Kind of the records that contain accounts.
pub(crate) const RECORD_KIND: &str = "accounts";
/// Time for which an account is used without reading it again. Changes by another replica or on the command
/// line take effect after this time.
const CACHE_TIME: Duration = Duration::from_secs(2);
/// Maximum number of cached accounts, including names without an account.
const MAX_CACHED: usize = 1024;
/// Maximum length of an account's name.
const MAX_NAME_LENGTH: usize = 64;

/// Name of an account.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AccountName(String);

impl FromStr for AccountName {
    type Err = AccountError;

    /// Parses a name. The account's record has the same name, so only characters that are valid in names of
    /// records are allowed. This also excludes the colon, which ends the user name in basic authentication.
    fn from_str(text: &str) -> Result<Self, AccountError> {
        let alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
        let is_valid = text.len() <= MAX_NAME_LENGTH
            && text.bytes().next().is_some_and(alphanumeric)
            && text.bytes().all(|b| alphanumeric(b) || matches!(b, b'.' | b'_' | b'-'));
        if is_valid {
            Ok(AccountName(text.to_owned()))
        } else {
            Err(AccountError::Name(text.chars().take(MAX_NAME_LENGTH).collect()))
        }
    }
}

impl TryFrom<String> for AccountName {
    type Error = AccountError;

    fn try_from(text: String) -> Result<Self, AccountError> {
        text.parse()
    }
}

impl From<AccountName> for String {
    fn from(name: AccountName) -> String {
        name.0
    }
}

impl fmt::Display for AccountName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Stored account.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) password_hash: String,
    pub(super) grants: Grants,
}

/// New password of an account.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NewPassword {
    /// The registry generates a password.
    #[default]
    Generated,
    /// The user has chosen a password.
    Chosen(String),
}

/// New password after hashing.
struct HashedPassword {
    hash: String,
    /// The password itself if the registry has generated it, so that it can be shown once.
    generated: Option<String>,
}

impl NewPassword {
    /// Generates the password if necessary, and hashes it.
    async fn create(self) -> Result<HashedPassword, PasswordError> {
        match self {
            NewPassword::Chosen(password) => {
                Ok(HashedPassword { hash: password::hash(password).await?, generated: None })
            }
            NewPassword::Generated => {
                let password = password::generate()?;
                Ok(HashedPassword {
                    hash: password::hash(password.clone()).await?,
                    generated: Some(password),
                })
            }
        }
    }
}

/// Changes to an account. Fields that are `None` keep their values.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccountChange {
    /// Repositories that the account may use from now on.
    pub grants: Option<Grants>,
    /// New password. It makes all tokens of the account invalid, because they refer to the old one.
    pub password: Option<NewPassword>,
}

/// Reason why an account cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum AccountError {
    /// The name is invalid.
    #[error(
        "{0:?} is not a name for an account: use at most {MAX_NAME_LENGTH} lower-case letters, digits and . _ - , \
         beginning with a letter or digit"
    )]
    Name(String),
    /// The account exists already.
    #[error("the account {0} exists already: change it, or remove it first")]
    Exists(AccountName),
    /// There is no such account.
    #[error("there is no account {0}")]
    Unknown(AccountName),
    /// The password cannot be set.
    #[error(transparent)]
    Password(#[from] PasswordError),
    /// The record cannot be read or written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Account as it was last read (`None` if it did not exist), and the time when it was read.
type CachedAccount = (Option<Arc<Account>>, Instant);

/// Accounts of a registry.
pub struct Accounts {
    storage: Arc<Storage>,
    cache: Mutex<HashMap<AccountName, CachedAccount>>,
}

impl Accounts {
    /// Returns the accounts in a store.
    pub fn new(storage: Arc<Storage>) -> Self {
        Accounts { storage, cache: Mutex::default() }
    }

    /// Returns an account as it was at most [`CACHE_TIME`] ago.
    pub(super) async fn find(&self, name: &AccountName) -> Result<Option<Arc<Account>>, StorageError> {
        if let Some((account, read_at)) = self.cache.lock().get(name)
            && read_at.elapsed() < CACHE_TIME
        {
            return Ok(account.clone());
        }
        // The cache time starts before the read, because the record may change while it is read.
        let read_at = Instant::now();
        let account = self.read(name).await?.map(Arc::new);
        let mut cache = self.cache.lock();
        if cache.len() >= MAX_CACHED {
            cache.retain(|_, (_, read_at)| read_at.elapsed() < CACHE_TIME);
        }
        if cache.len() < MAX_CACHED {
            cache.insert(name.clone(), (account.clone(), read_at));
        }
        Ok(account)
    }

    async fn read(&self, name: &AccountName) -> Result<Option<Account>, StorageError> {
        let Some(content) = self.storage.record(RECORD_KIND, &name.0).await? else { return Ok(None) };
        parse(&name.0, &content).map(Some)
    }

    /// Lists the accounts in the order of their names.
    pub async fn list(&self) -> Result<Vec<(String, Grants)>, AccountError> {
        let records = self.storage.records(RECORD_KIND).await?;
        let accounts = records.iter().map(|(name, content)| Ok((name.clone(), parse(name, content)?.grants)));
        Ok(accounts.collect::<Result<Vec<_>, StorageError>>()?)
    }

    /// Creates an account. Returns its password if it was generated.
    pub async fn create(
        &self,
        name: &AccountName,
        grants: Grants,
        password: NewPassword,
    ) -> Result<Option<String>, AccountError> {
        let HashedPassword { hash, generated } = password.create().await?;
        let content = encode(&Account { password_hash: hash, grants });
        let is_created = self.storage.create_record(RECORD_KIND, &name.0, content.into()).await?;
        self.cache.lock().remove(name);
        if is_created { Ok(generated) } else { Err(AccountError::Exists(name.clone())) }
    }

    /// Changes an account. Returns its password if a new one was generated.
    pub async fn change(
        &self,
        name: &AccountName,
        change: AccountChange,
    ) -> Result<Option<String>, AccountError> {
        // A change by another client between reading and writing the account would be lost. To keep this time
        // short, the slow hashing comes first.
        let password = match change.password {
            Some(password) => Some(password.create().await?),
            None => None,
        };
        let mut account = self.read(name).await?.ok_or_else(|| AccountError::Unknown(name.clone()))?;
        let mut generated = None;
        if let Some(password) = password {
            account.password_hash = password.hash;
            generated = password.generated;
        }
        if let Some(grants) = change.grants {
            account.grants = grants;
        }
        self.storage.put_record(RECORD_KIND, &name.0, encode(&account).into()).await?;
        self.cache.lock().remove(name);
        Ok(generated)
    }

    /// Removes an account. Its tokens become invalid too.
    pub async fn remove(&self, name: &AccountName) -> Result<(), AccountError> {
        let is_removed = self.storage.remove_record(RECORD_KIND, &name.0).await?;
        self.cache.lock().remove(name);
        if is_removed { Ok(()) } else { Err(AccountError::Unknown(name.clone())) }
    }
}

fn encode(account: &Account) -> Vec<u8> {
    serde_json::to_vec(account).expect("text and lists can be encoded as JSON")
}

fn parse(name: &str, content: &[u8]) -> Result<Account, StorageError> {
    serde_json::from_slice(content).map_err(|_| StorageError::Damaged(format!("the account {name}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_valid_in_records_and_for_basic_authentication() {
        for good in ["ci", "ann.smith", "deploy_1", "0", &"a".repeat(MAX_NAME_LENGTH)] {
            assert!(good.parse::<AccountName>().is_ok(), "{good}");
        }
        for bad in ["", ".", "..", "-ci", "CI", "a:b", "a/b", "a b", "é", &"a".repeat(MAX_NAME_LENGTH + 1)] {
            assert!(bad.parse::<AccountName>().is_err(), "{bad:?}");
        }
    }
}

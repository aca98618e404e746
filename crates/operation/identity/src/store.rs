//! Directory with the identity of a cluster member: `ca.pem`, `cert.pem` and `key.pem`, and during a join
//! `joining.pem`, which contains the key and the request.
//!
//! A renewal replaces the certificate and the key, which are separate files. It first writes the new key to
//! `next-key.pem`, then replaces the certificate, and then renames `next-key.pem` to `key.pem`.
//! After a crash at any point, one of the two keys matches the certificate.
//!
//! `former-authorities` lists the hashes of the CAs that rotations have replaced, one per line. A member
//! keeps its original join token in its configuration, and that token contains the hash of the CA of that
//! time. The list lets the member recognise that the token still belongs to its own cluster.

use std::io;
use std::path::{Path, PathBuf};

use crate::certificate::parse_all_pem;
use crate::credentials::{Credentials, CredentialsError};
use crate::file::{read_text, rename, write_private};
use crate::keys::KeyAndRequest;
use crate::token::CaHash;

const CA_FILE: &str = "ca.pem";
const CERTIFICATE_FILE: &str = "cert.pem";
const KEY_FILE: &str = "key.pem";
const NEXT_KEY_FILE: &str = "next-key.pem";
const JOIN_FILE: &str = "joining.pem";
const FORMER_AUTHORITIES_FILE: &str = "former-authorities";

/// Held while credentials are saved, so that two saves do not mix their files. A controller saves from two
/// places: the regular renewal, and when it signs a new certificate for itself. A load holds it, too, or it
/// would take a running save for an interrupted one, and rename its key.
static FILES_LOCK: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

/// Identity directory.
#[derive(Debug, Clone)]
pub struct IdentityDirectory {
    path: PathBuf,
}

impl IdentityDirectory {
    /// Returns the directory at a path, which may not exist yet.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Loads the identity, and completes an interrupted save. Returns `None` if none was completely saved.
    pub fn load(&self) -> Result<Option<Credentials>, StoreError> {
        let _files = FILES_LOCK.lock();
        let (Some(ca), Some(cert)) = (self.read(CA_FILE)?, self.read(CERTIFICATE_FILE)?) else {
            return Ok(None);
        };
        // If the new key matches the certificate, a renewal was interrupted before its last step.
        if let Some(next_key) = self.read(NEXT_KEY_FILE)?
            && let Ok(credentials) = Credentials::from_pem(&ca, &cert, &next_key)
        {
            self.promote_key()?;
            return Ok(Some(credentials));
        }
        let Some(key) = self.read(KEY_FILE)? else {
            return Ok(None);
        };
        Credentials::from_pem(&ca, &cert, &key)
            .map(Some)
            .map_err(|source| StoreError::Unusable { path: self.path.clone(), source })
    }

    /// Saves credentials in private files.
    pub fn save(&self, credentials: &Credentials) -> Result<(), StoreError> {
        let _files = FILES_LOCK.lock();
        self.record_former_authorities(credentials)?;
        self.write(CA_FILE, credentials.ca_pem())?;
        self.write(NEXT_KEY_FILE, credentials.key_pem())?;
        self.write(CERTIFICATE_FILE, credentials.cert_pem())?;
        self.promote_key()
    }

    /// Returns `true` if this CA is a current or former CA of the cluster of the stored credentials.
    pub fn has_known_authority(&self, stored: &Credentials, authority: CaHash) -> Result<bool, StoreError> {
        let former = self.read(FORMER_AUTHORITIES_FILE)?.unwrap_or_default();
        Ok(stored.trusts(authority) || former.contains(&authority.to_string()))
    }

    /// Appends the stored CAs that the `replacement` credentials no longer trust to `former-authorities`. A
    /// rotation always keeps one CA. So if the replacement trusts none of the stored CAs, it does not result
    /// from a rotation, and nothing is recorded.
    fn record_former_authorities(&self, replacement: &Credentials) -> Result<(), StoreError> {
        // A file that is missing or damaged names no authority.
        let stored = self.read(CA_FILE)?.and_then(|pem| parse_all_pem(&pem).ok()).unwrap_or_default();
        let (kept, dropped): (Vec<_>, Vec<_>) =
            stored.iter().map(|der| CaHash::of_der(der)).partition(|hash| replacement.trusts(*hash));
        if kept.is_empty() || dropped.is_empty() {
            return Ok(());
        }
        let mut former = self.read(FORMER_AUTHORITIES_FILE)?.unwrap_or_default();
        former.extend(dropped.iter().map(|hash| format!("{hash}\n")));
        self.write(FORMER_AUTHORITIES_FILE, &former)
    }

    /// Returns the key and the request of an unfinished join. Returns `None` if there is none or it is
    /// invalid.
    pub(crate) fn load_join_key(&self) -> Result<Option<KeyAndRequest>, StoreError> {
        Ok(self.read(JOIN_FILE)?.and_then(|text| KeyAndRequest::from_pem(&text)))
    }

    /// Stores the key and the request for the duration of a join. After a crash the same ones are used again,
    /// so that controllers recognise the member.
    pub(crate) fn save_join_key(&self, key: &KeyAndRequest) -> Result<(), StoreError> {
        self.write(JOIN_FILE, &key.to_pem())
    }

    /// Removes the key and the request after a successful join.
    pub(crate) fn remove_join_key(&self) {
        // If this fails, the file remains as another private copy of the key, which is harmless.
        let _ = std::fs::remove_file(self.path.join(JOIN_FILE));
    }

    /// Renames `next-key.pem` to `key.pem`.
    fn promote_key(&self) -> Result<(), StoreError> {
        let to = self.path.join(KEY_FILE);
        rename(&self.path.join(NEXT_KEY_FILE), &to).map_err(|source| StoreError::Write { path: to, source })
    }

    fn read(&self, name: &str) -> Result<Option<String>, StoreError> {
        let path = self.path.join(name);
        read_text(&path).map_err(|source| StoreError::Read { path, source })
    }

    fn write(&self, name: &str, content: &str) -> Result<(), StoreError> {
        let path = self.path.join(name);
        write_private(&path, content.as_bytes()).map_err(|source| StoreError::Write { path, source })
    }
}

/// Reason why an identity or a context cannot be loaded or saved. A context is a client's file with
/// everything that it needs to connect to a cluster.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum StoreError {
    /// A file cannot be read.
    #[error("cannot read {path}: {source}", path = path.display())]
    Read { path: PathBuf, source: io::Error },
    /// A file cannot be written.
    #[error("cannot write {path}: {source}", path = path.display())]
    Write { path: PathBuf, source: io::Error },
    /// The files exist, but do not form an identity.
    #[error("the identity in {path} cannot be used: {source}; restore it from a copy, or remove only {path} and join or log in again (a node keeps its volumes; `wharf node replace` assigns them to the new node)", path = path.display())]
    Unusable { path: PathBuf, source: CredentialsError },
    /// The file is not a context.
    #[error("{path} is not a context: {reason}", path = path.display())]
    NotAContext { path: PathBuf, reason: String },
}

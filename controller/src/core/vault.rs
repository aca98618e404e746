//! Stores this controller's copy of the key that encrypts secrets, and encrypts data with it.
//!
//! The leader generates the key and shares it with the other controllers (`leader/vault.rs`). Code that
//! stores other secret data in the state encrypts it with [`Vault::key_for_new_data`] before proposing it,
//! and decrypts it with [`Vault::key_for_stored_data`].

mod adoptions;
mod cluster_repository;
mod known_secrets;
mod logins;
mod proxy;
mod sources;

pub use proxy::ProxySecret;

use std::path::PathBuf;

use parking_lot::RwLock;
use ring::digest::{SHA256, digest};
use tonic::Status;

use crate::base::data_dir::DataDir;
use wharf_identity::{VaultError, VaultKey};
use wharf_model::{Blob, FileKind, StackSpec};
use wharf_replicated::state::State;
use wharf_units::text::quote_word;

/// This controller's copy of the key that encrypts secrets.
#[derive(Debug)]
pub struct Vault {
    path: PathBuf,
    stored: RwLock<StoredKey>,
}

#[derive(Debug)]
struct StoredKey {
    key: Option<VaultKey>,
    /// Newest term whose leader has sent a key since this controller started.
    term: u64,
}

impl Vault {
    /// Opens the copy in a data directory. It is empty until a leader has sent a key.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn open(data_dir: &DataDir) -> Result<Self, VaultError> {
        Self::open_file(data_dir.vault_key())
    }

    /// Opens the copy in a file, which need not exist.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn open_file(path: PathBuf) -> Result<Self, VaultError> {
        let key = VaultKey::load(&path)?;
        Ok(Vault { path, stored: RwLock::new(StoredKey { key, term: 0 }) })
    }

    /// Returns the key, if there is one.
    #[must_use]
    pub fn key(&self) -> Option<VaultKey> {
        self.stored.read().key.clone()
    }

    /// Saves the key that the leader of `term` has sent, and syncs it to the disk.
    ///
    /// Until the cluster uses a key, each new leader may send another key. A late key from an earlier term is
    /// ignored, because the newer leader relies on this controller keeping the newer key.
    ///
    /// # Errors
    /// When the key cannot be written.
    pub fn save_key(&self, key: VaultKey, term: u64) -> Result<(), VaultError> {
        let mut stored = self.stored.write();
        if term < stored.term {
            return Ok(());
        }
        stored.term = term;
        if stored.key.as_ref() != Some(&key) {
            key.save(&self.path)?;
            stored.key = Some(key);
        }
        Ok(())
    }

    /// Returns the key with which the cluster encrypts new data. The state names that key by its id
    /// (`info.vault`), which is empty until most controllers have the key.
    ///
    /// # Errors
    /// When the cluster has no key yet, or this controller does not have it.
    pub fn key_for_new_data(&self, state: &State) -> Result<VaultKey, Status> {
        let key_id = state.cluster().map_or("", |info| info.vault.as_str());
        if key_id.is_empty() {
            return Err(Status::unavailable(
                "the cluster cannot store secrets yet: it needs level 3 (see wharf get controllers), and its key on most \
                 controllers; try again in a moment",
            ));
        }
        self.key_for_stored_data(state)
    }

    /// Returns the key with which the data in `state` is encrypted.
    ///
    /// # Errors
    /// When this controller does not have it.
    pub fn key_for_stored_data(&self, state: &State) -> Result<VaultKey, Status> {
        let key_id = state.cluster().map_or("", |info| info.vault.as_str());
        self.key().filter(|key| key.id() == key_id).ok_or_else(|| {
            Status::unavailable(
                "this controller has not received the key that encrypts secrets yet; try again",
            )
        })
    }

    /// Returns an identifier for the content of a secret or config: a digest, which for secrets is keyed, so
    /// that it reveals nothing without the key.
    ///
    /// # Errors
    /// When the content is a secret's and the key is missing.
    pub fn content_version(
        &self,
        state: &State,
        kind: FileKind,
        name: &str,
        plain: &[u8],
    ) -> Result<String, Status> {
        Ok(match kind {
            FileKind::Secret => self.key_for_new_data(state)?.digest(&format!("secret/{name}"), plain),
            FileKind::Config => hex::encode(&digest(&SHA256, plain).as_ref()[..16]),
        })
    }

    /// Converts the content of a secret or config to the form that the state stores: secrets are encrypted,
    /// configs are not.
    ///
    /// # Errors
    /// When a secret cannot be encrypted.
    pub fn encode_content(
        &self,
        state: &State,
        kind: FileKind,
        name: &str,
        version: &str,
        plain: &[u8],
    ) -> Result<Blob, Status> {
        match kind {
            FileKind::Config => Ok(plain.to_vec().into()),
            FileKind::Secret => {
                let encrypted =
                    self.key_for_new_data(state)?.encrypt(&create_additional_data(name, version), plain);
                let failed = |error| Status::internal(format!("cannot encrypt secret {name}: {error}"));
                Ok(encrypted.map_err(failed)?.into())
            }
        }
    }

    /// Returns the current content of a secret, for the leader's own use.
    pub(crate) fn read_secret(&self, state: &State, name: &str) -> anyhow::Result<Vec<u8>> {
        let kind = FileKind::Secret;
        let stored = state
            .file(kind, name)
            .and_then(|file| Some((file, state.file_version(kind, name, &file.current)?)));
        let Some((file, version)) = stored else {
            anyhow::bail!(
                "there is no secret {name}; to create it: wharf secret create {} FILE",
                quote_word(name)
            );
        };
        let content = self.decode_content(state, kind, name, &file.current, version.data.bytes());
        content.map_err(|status| anyhow::anyhow!("{}", status.message()))
    }

    /// Reverses [`Vault::encode_content`].
    ///
    /// # Errors
    /// When a secret cannot be decrypted.
    pub fn decode_content(
        &self,
        state: &State,
        kind: FileKind,
        name: &str,
        version: &str,
        stored: &[u8],
    ) -> Result<Vec<u8>, Status> {
        match kind {
            FileKind::Config => Ok(stored.to_vec()),
            FileKind::Secret => {
                let failed = |error| Status::internal(format!("cannot decrypt secret {name}: {error}"));
                self.key_for_stored_data(state)?
                    .decrypt(&create_additional_data(name, version), stored)
                    .map_err(failed)
            }
        }
    }

    /// Converts the secrets and configs of a stack to the form that the state stores, and sets their
    /// versions. Removes contents that the state already has.
    ///
    /// # Errors
    /// When a secret cannot be encrypted.
    pub fn encode_stack_contents(&self, state: &State, spec: &mut StackSpec) -> Result<(), Status> {
        for kind in [FileKind::Secret, FileKind::Config] {
            for (name, file) in spec.files_mut(kind) {
                let Some(plain) = file.data.take() else { continue };
                let plain = plain.bytes();
                file.version = self.content_version(state, kind, name, plain)?;
                if state.file_version(kind, name, &file.version).is_none() {
                    file.data = Some(self.encode_content(state, kind, name, &file.version, plain)?);
                }
            }
        }
        Ok(())
    }
}

/// Additional data that binds an encrypted secret to its name and version.
fn create_additional_data(name: &str, version: &str) -> String {
    format!("secret/{name}/{version}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_an_earlier_leader_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("vault.key");
        let vault = Vault { path: path.clone(), stored: RwLock::new(StoredKey { key: None, term: 0 }) };
        let old = VaultKey::generate().unwrap();
        let new = VaultKey::generate().unwrap();
        vault.save_key(old.clone(), 2).unwrap();
        vault.save_key(new.clone(), 3).unwrap();
        vault.save_key(old, 2).unwrap();
        assert_eq!(vault.key(), Some(new.clone()));
        assert_eq!(VaultKey::load(&path).unwrap(), Some(new));
    }
}

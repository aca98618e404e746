//! Master key of the cluster's backup storage. Only controllers and the clients of admins have it.
//!
//! The key encrypts backups of the replicated state, and the password of each restic repository is derived
//! from it. A node that runs restic gets only the password of that repository, which reveals neither this key
//! nor the other passwords.

use crate::vault::{VaultError, VaultKey};

// These strings separate the two uses of the key. Changing them would make existing backups unreadable.
const PASSWORD_CONTEXT: &str = "backup/password";
const STATE_CONTEXT: &str = "backup/state";

/// Master key of the backup storage. `wharf` or the console derives it from an admin's password.
#[derive(Clone, Debug)]
pub struct RepositoryKey(VaultKey);

impl RepositoryKey {
    /// Returns the key with these bytes.
    ///
    /// # Errors
    /// If the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, VaultError> {
        VaultKey::from_bytes(bytes).map(RepositoryKey)
    }

    /// Returns the secret key.
    pub fn bytes(&self) -> &[u8] {
        self.0.bytes()
    }

    /// Returns the password of the restic repository at this path below the cluster's location.
    pub fn derive_password(&self, path: &str) -> String {
        self.0.digest(PASSWORD_CONTEXT, path.as_bytes())
    }

    /// Encrypts a backup file of the state.
    ///
    /// # Errors
    /// If the system returns no random bytes.
    pub fn encrypt_state(&self, backup: &[u8]) -> Result<Vec<u8>, VaultError> {
        self.0.encrypt(STATE_CONTEXT, backup)
    }

    /// Reverses [`RepositoryKey::encrypt_state`].
    ///
    /// # Errors
    /// If the backup was encrypted with another key, or was changed.
    pub fn decrypt_state(&self, encrypted: &[u8]) -> Result<Vec<u8>, VaultError> {
        self.0.decrypt(STATE_CONTEXT, encrypted)
    }
}

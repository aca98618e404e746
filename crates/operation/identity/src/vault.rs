//! Encryption key for secrets of the cluster: secrets of stacks and credentials for registries.
//!
//! Each controller stores the key outside the replicated state, so access to the state alone does not reveal
//! secrets. To store a secret in the state:
//!
//! - The leader calls [`VaultKey::encrypt`] before it proposes the command, with a context that names the
//!   secret (`secret/shop_password`). The command, the log and the state contain the encrypted value.
//! - Where the value is needed, [`VaultKey::decrypt`] decrypts it with the same context. A value for another
//!   context is rejected, so encrypted values cannot be exchanged.
//! - [`VaultKey::digest`] detects changes. It is equal for equal values and reveals nothing without the key,
//!   not even whether a guessed value is correct.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{hkdf, hmac};

use crate::file::{read_text, write_private};
use crate::keys::{KeyError, generate_random_bytes};

/// Name of the key's file in the identity directory.
pub const VAULT_FILE: &str = "vault.key";

/// Length of a key in bytes.
const KEY_LENGTH: usize = 32;
/// First byte of encrypted values. 1 stands for AES-256-GCM with a random nonce before the ciphertext.
const FORMAT: u8 = 1;

/// Encryption key of a cluster.
#[derive(Clone)]
pub struct VaultKey {
    secret: [u8; KEY_LENGTH],
    id: String,
    /// Key of [`VaultKey::digest`]. Deriving it takes several times as long as the digest of a short value.
    digest_key: Arc<hmac::Key>,
}

/// Omits the secret.
impl std::fmt::Debug for VaultKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VaultKey").field("id", &self.id).finish_non_exhaustive()
    }
}

impl PartialEq for VaultKey {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

/// Reason why a value cannot be encrypted or decrypted, or a key cannot be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum VaultError {
    /// The system returned no random bytes.
    #[error(transparent)]
    Random(#[from] KeyError),
    /// The value was encrypted with another key or for another context, or was changed.
    #[error("the value cannot be decrypted: it was encrypted with another key or is corrupt")]
    Undecryptable,
    /// The bytes are not a key.
    #[error("the data is not a vault key")]
    NotAKey,
    /// The file cannot be read or written.
    #[error("{path}: {source}", path = path.display())]
    File { path: PathBuf, source: io::Error },
    /// The file has another content.
    #[error("{path} is not a vault key: restore the file; if another controller has the key, remove the file to fetch it from there. Without any copy of the key, all secrets are lost", path = .0.display())]
    Corrupt(PathBuf),
}

impl VaultKey {
    /// Generates a random key.
    ///
    /// # Errors
    /// If the system returns no random bytes.
    pub fn generate() -> Result<Self, VaultError> {
        Ok(Self::new(generate_random_bytes()?))
    }

    /// Returns the key with these bytes.
    ///
    /// # Errors
    /// If the length is wrong.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, VaultError> {
        Ok(Self::new(bytes.try_into().map_err(|_| VaultError::NotAKey)?))
    }

    fn new(secret: [u8; KEY_LENGTH]) -> Self {
        // The id is the first 8 bytes of an HMAC with a derived key, so it reveals nothing about the secret.
        let id = hex::encode(&hmac::sign(&derive_hmac_key(&secret, b"id"), b"").as_ref()[..8]);
        VaultKey { secret, id, digest_key: Arc::new(derive_hmac_key(&secret, b"digest")) }
    }

    /// Returns an identifier that reveals nothing about the key.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the secret key, for another controller or a backup.
    pub fn bytes(&self) -> &[u8] {
        &self.secret
    }

    /// Reads a key from a file. Returns `None` if the file does not exist.
    ///
    /// # Errors
    /// If the file cannot be read or does not contain a key.
    pub fn load(path: &Path) -> Result<Option<Self>, VaultError> {
        let text = read_text(path).map_err(|source| VaultError::File { path: path.to_owned(), source })?;
        let Some(text) = text else { return Ok(None) };
        let bytes = hex::decode(text.trim()).map_err(|_| VaultError::Corrupt(path.to_owned()))?;
        Self::from_bytes(&bytes).map(Some).map_err(|_| VaultError::Corrupt(path.to_owned()))
    }

    /// Writes the key durably to a private file.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, path: &Path) -> Result<(), VaultError> {
        let text = format!("{}\n", hex::encode(self.secret));
        write_private(path, text.as_bytes())
            .map_err(|source| VaultError::File { path: path.to_owned(), source })
    }

    /// Encrypts a value for a context. The result consists of the format byte, the nonce, the ciphertext and
    /// the authentication tag. The context is authenticated, but not stored.
    ///
    /// # Errors
    /// If the system returns no random bytes.
    pub fn encrypt(&self, context: &str, plain: &[u8]) -> Result<Vec<u8>, VaultError> {
        let nonce: [u8; NONCE_LEN] = generate_random_bytes()?;
        let mut encrypted = Vec::with_capacity(1 + NONCE_LEN + plain.len() + AES_256_GCM.tag_len());
        encrypted.push(FORMAT);
        encrypted.extend(nonce);
        let mut body = plain.to_vec();
        let nonce = Nonce::assume_unique_for_key(nonce);
        self.create_cipher()?
            .seal_in_place_append_tag(nonce, Aad::from(context.as_bytes()), &mut body)
            .map_err(|_| VaultError::Undecryptable)?;
        encrypted.extend(body);
        Ok(encrypted)
    }

    /// Decrypts a value for a context.
    ///
    /// # Errors
    /// If the value was encrypted with another key or for another context, or was changed.
    pub fn decrypt(&self, context: &str, encrypted: &[u8]) -> Result<Vec<u8>, VaultError> {
        let (format, rest) = encrypted.split_first().ok_or(VaultError::Undecryptable)?;
        let (nonce, body) = rest.split_first_chunk::<NONCE_LEN>().ok_or(VaultError::Undecryptable)?;
        if *format != FORMAT {
            return Err(VaultError::Undecryptable);
        }
        let mut body = body.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        // The plain text replaces the ciphertext in `body`, and the tag after it is cut off.
        let plain_length = self
            .create_cipher()?
            .open_in_place(nonce, Aad::from(context.as_bytes()), &mut body)
            .map_err(|_| VaultError::Undecryptable)?
            .len();
        body.truncate(plain_length);
        Ok(body)
    }

    /// Returns an identifier of a value. It is equal for equal values in the same context and reveals nothing
    /// without the key.
    pub fn digest(&self, context: &str, plain: &[u8]) -> String {
        let mut content = hmac::Context::with_key(&self.digest_key);
        // The length marks where the context ends, so that ("ab", "c") and ("a", "bc") get different digests.
        content.update(&(context.len() as u64).to_be_bytes());
        content.update(context.as_bytes());
        content.update(plain);
        hex::encode(&content.sign().as_ref()[..16])
    }

    fn create_cipher(&self) -> Result<LessSafeKey, VaultError> {
        // The word "seal" is an input of the key derivation. Changing it would make stored values
        // undecryptable.
        let key = derive_key(&self.secret, b"seal");
        Ok(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).map_err(|_| VaultError::NotAKey)?))
    }
}

/// Derives a key for one purpose.
fn derive_key(secret: &[u8; KEY_LENGTH], purpose: &'static [u8]) -> [u8; KEY_LENGTH] {
    let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, b"wharf vault");
    let mut key = [0; KEY_LENGTH];
    let info = [purpose];
    // Both steps fail only for a wrong output length, and `KEY_LENGTH` is the length of a SHA-256 digest.
    let pseudorandom_key = salt.extract(secret);
    let output = pseudorandom_key.expand(&info, hkdf::HKDF_SHA256).expect("the length of one digest");
    output.fill(&mut key).expect("the length of one digest");
    key
}

fn derive_hmac_key(secret: &[u8; KEY_LENGTH], purpose: &'static [u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &derive_key(secret, purpose))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn values_can_only_be_decrypted_with_the_same_key_and_context() {
        let key = VaultKey::generate().unwrap();
        let other = VaultKey::generate().unwrap();
        for plain in [&b""[..], b"hunter2", &[7; 500 << 10]] {
            let encrypted = key.encrypt("secret/a", plain).unwrap();
            assert_eq!(key.decrypt("secret/a", &encrypted).unwrap(), plain);
            assert!(key.decrypt("secret/b", &encrypted).is_err());
            assert!(other.decrypt("secret/a", &encrypted).is_err());
            assert_ne!(encrypted, key.encrypt("secret/a", plain).unwrap());
        }
        let encrypted = key.encrypt("a", b"hunter2").unwrap();
        assert!(!encrypted.windows(7).any(|part| part == b"hunter2"));
        for at in 0..encrypted.len() {
            let mut changed = encrypted.clone();
            changed[at] ^= 1;
            assert!(key.decrypt("a", &changed).is_err(), "byte {at}");
            assert!(key.decrypt("a", &encrypted[..at]).is_err(), "truncated to {at}");
        }
    }

    #[test]
    fn digests_depend_on_value_context_and_key() {
        let key = VaultKey::generate().unwrap();
        let other = VaultKey::generate().unwrap();
        assert_eq!(key.digest("a", b"x"), key.digest("a", b"x"));
        let all =
            [key.digest("a", b"x"), key.digest("a", b"y"), key.digest("ax", b""), other.digest("a", b"x")];
        let distinct: std::collections::BTreeSet<&String> = all.iter().collect();
        assert_eq!(distinct.len(), all.len());
    }

    #[test]
    fn a_key_is_stored_in_a_private_file_and_not_printed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("identity").join(VAULT_FILE);
        assert!(VaultKey::load(&path).unwrap().is_none());
        let key = VaultKey::generate().unwrap();
        key.save(&path).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let read = VaultKey::load(&path).unwrap().unwrap();
        assert_eq!(read.bytes(), key.bytes());
        assert!(!format!("{read:?}").contains(&hex::encode(key.bytes())));
        std::fs::write(&path, "nonsense").unwrap();
        assert!(matches!(VaultKey::load(&path), Err(VaultError::Corrupt(_))));
    }
}

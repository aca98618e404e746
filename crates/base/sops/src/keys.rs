//! Keys of age. SOPS stores the data key of a file once for each recipient, as an armoured file of age.

use std::{collections::BTreeMap, fmt};

use age::{secrecy::ExposeSecret, x25519};

use crate::{DataKey, Error};

/// Largest size of an encrypted data key in bytes. SOPS writes about 400. Each further stanza would cost a
/// key exchange.
const MAX_ARMOURED_BYTES: usize = 4096;

/// Private key of age.
#[derive(Clone)]
pub struct Identity(x25519::Identity);

/// Shows only the public key.
impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.recipient())
    }
}

impl Identity {
    /// Generates a key.
    #[must_use]
    pub fn generate() -> Self {
        Identity(x25519::Identity::generate())
    }

    /// Returns the X25519 keys in a text such as the output of `age-keygen`. Comments and other kinds of keys
    /// are left out.
    #[must_use]
    pub fn parse_all(text: &str) -> Vec<Self> {
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        lines.flat_map(str::split_whitespace).filter_map(|word| word.parse().ok().map(Identity)).collect()
    }

    /// Returns the private key as `age-keygen` prints it.
    #[must_use]
    pub fn format_secret(&self) -> String {
        self.0.to_string().expose_secret().to_owned()
    }

    /// Returns the public key: `age1…`.
    #[must_use]
    pub fn recipient(&self) -> String {
        self.0.to_public().to_string()
    }

    /// Decrypts an armoured file. Returns `None` if it is invalid, or not for this key.
    fn decrypt(&self, armoured: &str) -> Option<Vec<u8>> {
        if armoured.len() > MAX_ARMOURED_BYTES {
            return None;
        }
        age::decrypt(&self.0, armoured.trim().as_bytes()).ok()
    }
}

/// Decrypts the data key of a file. `encrypted_keys` has the armoured data key by recipient (public key).
/// Returns `None` if none of the identities is among these recipients.
///
/// # Errors
/// If the data key for one of the identities is damaged.
pub fn unlock(
    identities: &[Identity],
    encrypted_keys: &BTreeMap<String, String>,
) -> Result<Option<DataKey>, Error> {
    let find = |identity| Some((identity, encrypted_keys.get(&Identity::recipient(identity))?));
    let Some((identity, armoured)) = identities.iter().find_map(find) else { return Ok(None) };
    let key = identity.decrypt(armoured).and_then(|key| DataKey::try_from(key).ok());
    key.map(Some)
        .ok_or_else(|| Error::damaged(format_args!("its key for {} is damaged", identity.recipient())))
}

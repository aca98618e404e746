//! Derives the key of the cluster's repository for backups from an admin's password.

use argon2::{Algorithm, Argon2, Params, Version};
use wharf_identity::RepositoryKey;

use crate::{Error, ErrorKind, Result};

/// Times of the backups of the state, unless an admin chooses others.
pub const STATE_SCHEDULE: &str = "@hourly";
/// Numbers of backups of the state that are kept, unless an admin chooses others.
pub const STATE_RETENTION: &str = "hourly=24,daily=14,monthly=6";
/// Shortest password. A node receives derived passwords, and could use them to test guesses offline.
pub const MIN_PASSWORD_CHARS: usize = 16;
// Existing backups depend on these settings of Argon2id. The salt is fixed, because the password alone has to
// open them.
const SALT: &[u8] = b"wharf cluster repository";
const MEMORY_KIB: u32 = 64 << 10;
const PASSES: u32 = 3;
const LANES: u32 = 1;

/// Derives the key from a password. This keeps a processor busy for a moment.
///
/// # Errors
/// [`ErrorKind::Invalid`] if the password is too short.
pub fn derive_key(password: &str) -> Result<RepositoryKey> {
    // Part of the derivation, which can never change: a password may be pasted with invisible ends.
    let password = password.trim_start_matches('\u{feff}').trim();
    if password.chars().count() < MIN_PASSWORD_CHARS {
        let message = format!("the password has fewer than {MIN_PASSWORD_CHARS} characters");
        return Err(Error::new(ErrorKind::Invalid, message));
    }
    let mut key = [0; 32];
    let derived = Params::new(MEMORY_KIB, PASSES, LANES, Some(key.len())).and_then(|params| {
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params).hash_password_into(
            password.as_bytes(),
            SALT,
            &mut key,
        )
    });
    derived.map_err(|error| Error::failed(format!("cannot derive a key from the password: {error}")))?;
    RepositoryKey::from_bytes(&key).map_err(|error| Error::failed(error.to_string()))
}

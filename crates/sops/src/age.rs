//! The part of age (<https://age-encryption.org/v1>) that SOPS needs: X25519 keys, and ASCII-armoured files
//! of one chunk. SOPS stores its data key as such a file for each recipient. Inside the Base64 armour, a file
//! is:
//!
//! ```text
//! age-encryption.org/v1
//! -> X25519 SHARE       a "stanza" for each recipient: an ephemeral public key,
//! BODY                  and the file key, encrypted with the shared secret
//! --- MAC               HMAC of the header, with a key derived from the file key
//! PAYLOAD               16 bytes of salt, then the encrypted content
//! ```

use std::{collections::BTreeMap, fmt};

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD},
};
use bech32::{FromBase32, ToBase32, Variant};
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf, hmac,
    rand::SystemRandom,
};
use x25519_dalek::{PublicKey, StaticSecret};

use crate::{DataKey, Error};

const IDENTITY_PREFIX: &str = "age-secret-key-";
/// Largest size of an encrypted data key in bytes. SOPS writes about 400. Each further stanza would cost a
/// key exchange.
const MAX_ARMOURED_BYTES: usize = 4096;

/// Private key of age.
#[derive(Clone)]
pub struct Identity(StaticSecret);

/// Shows only the public key.
impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.recipient())
    }
}

impl Identity {
    /// Generates a key.
    ///
    /// # Errors
    /// If the system returns no random bytes.
    pub fn generate() -> Result<Self, Error> {
        let bytes = ring::rand::generate::<[u8; 32]>(&SystemRandom::new());
        let bytes = bytes.map_err(|_| Error::new("the system returns no random bytes"))?;
        Ok(Identity(bytes.expose().into()))
    }

    /// Returns the X25519 keys in a text such as the output of `age-keygen`. Comments and other kinds of keys
    /// are left out.
    #[must_use]
    pub fn parse_all(text: &str) -> Vec<Self> {
        let parse = |word: &str| {
            let (prefix, data, _) = bech32::decode(word).ok()?;
            let bytes = <[u8; 32]>::try_from(Vec::<u8>::from_base32(&data).ok()?).ok()?;
            (prefix == IDENTITY_PREFIX).then(|| Identity(bytes.into()))
        };
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        lines.flat_map(str::split_whitespace).filter_map(parse).collect()
    }

    /// Returns the private key as `age-keygen` prints it.
    #[must_use]
    pub fn format_secret(&self) -> String {
        encode_key(IDENTITY_PREFIX, self.0.to_bytes()).to_uppercase()
    }

    /// Returns the public key: `age1…`.
    #[must_use]
    pub fn recipient(&self) -> String {
        encode_key("age", PublicKey::from(&self.0).to_bytes())
    }

    /// Decrypts an armoured file. Returns `None` if it is invalid, or not for this key.
    fn decrypt(&self, armoured: &str) -> Option<Vec<u8>> {
        if armoured.len() > MAX_ARMOURED_BYTES {
            return None;
        }
        let encoded = armoured.trim().strip_prefix("-----BEGIN AGE ENCRYPTED FILE-----")?;
        let encoded = encoded.strip_suffix("-----END AGE ENCRYPTED FILE-----")?;
        let file = STANDARD.decode(encoded.split_whitespace().collect::<String>()).ok()?;
        // The MAC covers the header up to and including the three dashes. Then follows ` MAC\nPAYLOAD`.
        let header_length = file.windows(5).position(|bytes| bytes == b"\n--- ")? + "\n---".len();
        let (header, rest) = file.split_at(header_length);
        let line_feed = rest.iter().position(|byte| *byte == b'\n')?;
        let mac = &rest[..line_feed];
        let payload = &rest[line_feed + 1..];
        let stanzas = std::str::from_utf8(header).ok()?.strip_prefix("age-encryption.org/v1\n")?;
        // A stanza does not name its recipient, so each line `-> X25519 SHARE` is tried with the line after
        // it.
        let mut line_pairs = stanzas.lines().zip(stanzas.lines().skip(1));
        let file_key =
            line_pairs.find_map(|(line, body)| self.unwrap_key(line.strip_prefix("-> X25519 ")?, body))?;
        let mac_key = hmac::Key::new(hmac::HMAC_SHA256, &derive_key(&file_key, &[], b"header")?);
        hmac::verify(&mac_key, header, &STANDARD_NO_PAD.decode(mac.trim_ascii()).ok()?).ok()?;
        let (salt, chunk) = payload.split_at_checked(16)?;
        // The nonce is the chunk's number (0), followed by a byte that is 1 for the last chunk.
        let mut nonce = [0; NONCE_LEN];
        nonce[NONCE_LEN - 1] = 1;
        open(&derive_key(&file_key, salt, b"payload")?, nonce, chunk.to_vec())
    }

    /// Decrypts the file key in a stanza. Returns `None` if the stanza is invalid, or for another key.
    fn unwrap_key(&self, share: &str, body: &str) -> Option<Vec<u8>> {
        let share = <[u8; 32]>::try_from(STANDARD_NO_PAD.decode(share).ok()?).ok()?;
        let shared = self.0.diffie_hellman(&PublicKey::from(share));
        // age demands this check: a share of low order would make the secret all zeros, whatever the private
        // key is.
        if !shared.was_contributory() {
            return None;
        }
        let salt = [share, PublicKey::from(&self.0).to_bytes()].concat();
        let key = derive_key(shared.as_bytes(), &salt, b"age-encryption.org/v1/X25519")?;
        open(&key, [0; NONCE_LEN], STANDARD_NO_PAD.decode(body).ok()?)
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

fn encode_key(prefix: &str, key: [u8; 32]) -> String {
    // Only an invalid prefix is an error.
    bech32::encode(prefix, key.to_base32(), Variant::Bech32).unwrap_or_default()
}

fn derive_key(secret: &[u8], salt: &[u8], purpose: &[u8]) -> Option<[u8; 32]> {
    let mut key = [0; 32];
    let info = [purpose];
    let extracted = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret);
    extracted.expand(&info, hkdf::HKDF_SHA256).ok()?.fill(&mut key).ok()?;
    Some(key)
}

/// Decrypts and authenticates a message with ChaCha20-Poly1305.
fn open(key: &[u8; 32], nonce: [u8; NONCE_LEN], mut sealed: Vec<u8>) -> Option<Vec<u8>> {
    let key = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).ok()?);
    Some(key.open_in_place(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed).ok()?.to_vec())
}

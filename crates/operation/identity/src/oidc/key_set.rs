//! Public keys of an OpenID Connect provider (RFC 7517), and the check of an ID token's signature with them.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde_json::Value;

use super::id_token::{Algorithm, IdToken};

/// Largest number of keys that are used. A token that names no key is checked with each of them.
const MAX_KEYS: usize = 64;
/// First byte of an elliptic curve point in uncompressed form, which is followed by x and y (SEC 1).
const UNCOMPRESSED_POINT: u8 = 4;

/// Keys with which a provider signs, each with its optional key ID (`kid`).
#[derive(Debug, Default)]
pub struct KeySet(Vec<(Option<String>, PublicKey)>);

#[derive(Debug)]
enum PublicKey {
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    P256(Vec<u8>),
}

impl KeySet {
    /// Reads a JSON Web Key Set. It leaves out keys of other types and for other purposes, as RFC 7517
    /// demands.
    pub fn from_json(document: &Value) -> Self {
        let keys = document["keys"].as_array().into_iter().flatten();
        let keys = keys.filter_map(|key| Some((key["kid"].as_str().map(str::to_owned), parse_key(key)?)));
        Self(keys.take(MAX_KEYS).collect())
    }

    /// Returns whether it has no key that can check a token.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether one of the keys has signed the token. If the token names a key ID, only keys with this
    /// ID are tried.
    pub fn verifies(&self, token: &IdToken) -> bool {
        let message = token.signed.as_bytes();
        let signature = token.signature.as_slice();
        let mut candidate_keys =
            self.0.iter().filter(|(id, _)| token.key_id.is_none() || *id == token.key_id);
        candidate_keys.any(|(_, key)| match (key, token.algorithm) {
            (PublicKey::Rsa { modulus, exponent }, Algorithm::Rs256) => {
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                key.verify(&RSA_PKCS1_2048_8192_SHA256, message, signature).is_ok()
            }
            (PublicKey::P256(point), Algorithm::Es256) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(message, signature).is_ok()
            }
            _ => false,
        })
    }
}

/// Parses a JSON Web Key. Returns `None` unless it is a well-formed key for RS256 or ES256 signatures.
fn parse_key(key: &Value) -> Option<PublicKey> {
    let is_absent_or = |field: &str, value: &str| key[field].is_null() || key[field] == value;
    let decode = |field: &str| URL_SAFE_NO_PAD.decode(key[field].as_str()?.trim_end_matches('=')).ok();
    // Some providers write a leading zero, which `ring` refuses.
    let decode_number =
        |field: &str| Some(decode(field)?.into_iter().skip_while(|byte| *byte == 0).collect());
    if !is_absent_or("use", "sig") {
        return None;
    }
    match key["kty"].as_str()? {
        "RSA" if is_absent_or("alg", "RS256") => {
            Some(PublicKey::Rsa { modulus: decode_number("n")?, exponent: decode_number("e")? })
        }
        "EC" if is_absent_or("alg", "ES256") && key["crv"] == "P-256" => {
            Some(PublicKey::P256([vec![UNCOMPRESSED_POINT], decode("x")?, decode("y")?].concat()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    fn generate_key() -> EcdsaKeyPair {
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap()
    }

    fn sign(key: &EcdsaKeyPair, header: &Value) -> IdToken {
        let signed =
            format!("{}.{}", URL_SAFE_NO_PAD.encode(header.to_string()), URL_SAFE_NO_PAD.encode("{}"));
        let signature = key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)).parse().unwrap()
    }

    #[test]
    fn only_the_named_key_for_signatures_verifies() {
        let key = generate_key();
        let (x, y) = key.public_key().as_ref()[1..].split_at(32);
        let create_set = |purpose: &str| {
            let x = URL_SAFE_NO_PAD.encode(x);
            let y = URL_SAFE_NO_PAD.encode(y);
            let key = json!({"kty": "EC", "crv": "P-256", "kid": "a", "use": purpose, "x": x, "y": y});
            KeySet::from_json(&json!({"keys": [7, {"kty": "oct", "k": "AA"}, key]}))
        };
        let keys = create_set("sig");
        let header = json!({"alg": "ES256", "kid": "a"});
        assert!(keys.verifies(&sign(&key, &header)));
        assert!(keys.verifies(&sign(&key, &json!({"alg": "ES256"}))));
        assert!(!keys.verifies(&sign(&key, &json!({"alg": "ES256", "kid": "b"}))));
        assert!(!keys.verifies(&sign(&key, &json!({"alg": "RS256", "kid": "a"}))));
        assert!(!keys.verifies(&sign(&generate_key(), &header)));
        assert!(!create_set("enc").verifies(&sign(&key, &header)));
        let mut changed = sign(&key, &header);
        changed.signed.push('A');
        assert!(!keys.verifies(&changed));
    }
}

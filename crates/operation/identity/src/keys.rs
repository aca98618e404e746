//! Generates private keys and the certificate signing requests for them.

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};

/// First line of the signing request in a file that contains a key and its request.
const REQUEST_HEADER: &str = "-----BEGIN CERTIFICATE REQUEST-----";

/// Private key with its certificate signing request.
pub struct KeyAndRequest {
    /// Private key, PKCS #8 in PEM. It never leaves the machine.
    pub key_pem: String,
    /// Certificate signing request in PEM.
    pub csr_pem: String,
}

impl KeyAndRequest {
    /// Generates an ECDSA P-256 key and a request. The request contains only a fixed name, because the
    /// authority decides on the identity in the certificate.
    pub fn generate() -> Result<Self, KeyError> {
        let key = generate_key()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "wharf");
        let request = params.serialize_request(&key).map_err(KeyError::Request)?;
        Ok(Self { key_pem: key.serialize_pem(), csr_pem: request.pem().map_err(KeyError::Request)? })
    }

    /// Returns the key and the request as one string, for a private file.
    pub(crate) fn to_pem(&self) -> String {
        format!("{}{}", self.key_pem, self.csr_pem)
    }

    /// Parses a string written by [`Self::to_pem`]. Returns `None` if it is invalid.
    pub(crate) fn from_pem(text: &str) -> Option<Self> {
        let (key_pem, csr_pem) = text.split_at(text.find(REQUEST_HEADER)?);
        KeyPair::from_pem_and_sign_algo(key_pem, &PKCS_ECDSA_P256_SHA256).ok()?;
        Some(Self { key_pem: key_pem.to_owned(), csr_pem: csr_pem.to_owned() })
    }
}

impl std::fmt::Debug for KeyAndRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyAndRequest").field("csr_pem", &self.csr_pem).finish_non_exhaustive()
    }
}

pub(crate) fn generate_key() -> Result<KeyPair, KeyError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(KeyError::Generate)
}

/// Returns random bytes for secrets and serial numbers.
pub(crate) fn generate_random_bytes<const N: usize>() -> Result<[u8; N], KeyError> {
    let mut bytes = [0; N];
    let source = ring::rand::SystemRandom::new();
    ring::rand::SecureRandom::fill(&source, &mut bytes).map_err(|_| KeyError::Random)?;
    Ok(bytes)
}

/// Reason why a key or request cannot be generated.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The system returned no random bytes.
    #[error("the system returned no random bytes")]
    Random,
    /// The key could not be generated.
    #[error("cannot generate a key: {0}")]
    Generate(rcgen::Error),
    /// The request could not be created.
    #[error("cannot create a certificate request: {0}")]
    Request(rcgen::Error),
}

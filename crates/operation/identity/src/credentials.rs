//! Credentials of a cluster member: its certificate, its private key and the certificate of the cluster's
//! CA. [`CredentialsCell`] shares them between all connections of a process, so that a renewed
//! certificate takes effect at once.
//!
//! During a rotation of the CA, credentials contain two CA certificates and two member certificates. The
//! second member certificate is the "twin" of the first: it has the same key and identity, but the new CA has
//! signed it.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::watch;

use crate::authority::remove_clock_allowance;
use crate::certificate::{CertificateError, Leaf, parse_all_pem, parse_certificate, read_cluster_id};
use crate::role::Identity;
use crate::token::CaHash;
use crate::trust::find_twin;

/// Private key with its certificate and the certificate of the authority.
#[derive(Clone)]
pub struct Credentials {
    ca_pem: String,
    cert_pem: String,
    key_pem: String,
    /// Trusted authorities: one, or during a rotation the old one and the new one.
    authorities: Vec<CertificateDer<'static>>,
    /// Hashes of these authorities.
    ca_hashes: Vec<CaHash>,
    /// True if there is exactly one certificate from each trusted CA. This is false after a crash between the
    /// saving of the certificates and the saving of the CAs.
    is_consistent: bool,
    leaf: Leaf,
    certified_key: Arc<CertifiedKey>,
}

impl Credentials {
    /// Parses credentials and checks that they match: at least one of the CAs has signed the certificate or
    /// its twin, and the certificate is for this key and for a member of the CAs' cluster. An expired
    /// certificate is accepted, see [`Credentials::is_expired`].
    pub fn from_pem(ca_pem: &str, cert_pem: &str, key_pem: &str) -> Result<Self, CredentialsError> {
        let authorities = parse_all_pem(ca_pem).map_err(CredentialsError::Authority)?;
        let certificates = parse_all_pem(cert_pem)?;
        let leaf = Leaf::from_der(&certificates[0])?;
        let signing_cas = count_signing_cas(&authorities, &certificates, &leaf.identity.cluster)?;
        if signing_cas == 0 {
            return Err(CredentialsError::NotSigned);
        }
        let is_consistent = signing_cas == authorities.len() && signing_cas == certificates.len();
        let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(|_| CredentialsError::Key)?;
        // The chain includes the authority, so that a joining member can compare it with the hash in its
        // token.
        let chain = [certificates, authorities.clone()].concat();
        let certified_key = CertifiedKey::from_der(chain, key, &wharf_tls::crypto_provider()).map_err(
            |error| match error {
                rustls::Error::InconsistentKeys(_) => CredentialsError::KeyMismatch,
                _ => CredentialsError::Key,
            },
        )?;
        Ok(Self {
            ca_pem: ca_pem.to_owned(),
            cert_pem: cert_pem.to_owned(),
            key_pem: key_pem.to_owned(),
            ca_hashes: authorities.iter().map(|der| CaHash::of_der(der)).collect(),
            authorities,
            is_consistent,
            leaf,
            certified_key: Arc::new(certified_key),
        })
    }

    /// Returns the identity in the certificate.
    pub fn identity(&self) -> &Identity {
        &self.leaf.identity
    }

    /// Returns the content of the certificate.
    pub fn leaf(&self) -> &Leaf {
        &self.leaf
    }

    /// Returns the time of expiry.
    pub fn not_after(&self) -> SystemTime {
        self.leaf.not_after
    }

    /// Returns `true` if the certificate has expired.
    pub fn is_expired(&self, now: SystemTime) -> bool {
        now > self.leaf.not_after
    }

    /// Returns `true` if more than half of the lifetime has passed. Programs that run only occasionally
    /// should then renew the certificate.
    pub fn is_past_half_life(&self, now: SystemTime) -> bool {
        now > self.leaf.not_after - self.lifetime() / 2
    }

    /// Returns the time between issue and expiry, without the allowance for differing clocks.
    pub(crate) fn lifetime(&self) -> Duration {
        remove_clock_allowance(self.leaf.not_after.duration_since(self.leaf.not_before).unwrap_or_default())
    }

    /// Returns the hash of the authority's certificate, as in join tokens. During a rotation, it is the hash
    /// of the new CA.
    pub fn ca_hash(&self) -> CaHash {
        self.ca_hashes[self.ca_hashes.len() - 1]
    }

    /// Returns the hashes of the trusted authorities, the oldest first.
    pub fn ca_hashes(&self) -> &[CaHash] {
        &self.ca_hashes
    }

    /// Returns `true` if the authority with this hash is trusted.
    pub fn trusts(&self, authority: CaHash) -> bool {
        self.ca_hashes.contains(&authority)
    }

    /// Returns `true` if exactly these authorities are trusted, and each of them has signed the certificate.
    pub fn is_issued_by(&self, authorities: &[CaHash]) -> bool {
        self.is_consistent && self.ca_hashes == authorities
    }

    /// Returns `true` if both the old and the new authority of a rotation have signed the certificate.
    pub fn is_ready_for_new_authority(&self) -> bool {
        self.is_consistent && self.ca_hashes.len() > 1
    }

    /// Returns the public key in a certificate, if a trusted authority has signed it. An expired certificate
    /// is accepted.
    pub fn find_member_key(&self, certificate: &[u8]) -> Option<Vec<u8>> {
        let certificate = parse_certificate(certificate).ok()?;
        let mut authorities = self.authorities.iter().filter_map(|der| parse_certificate(der).ok());
        let is_signed = authorities.any(|ca| certificate.verify_signature(Some(ca.public_key())).is_ok());
        is_signed.then(|| certificate.public_key().subject_public_key.data.to_vec())
    }

    /// Returns the certificates of the trusted authorities.
    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// Returns the certificate.
    pub fn cert_pem(&self) -> &str {
        &self.cert_pem
    }

    /// Returns the private key. Write it only to private files, never to logs or messages.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// Returns the certificates of the trusted authorities in DER form, the oldest first.
    pub fn authorities(&self) -> &[CertificateDer<'static>] {
        &self.authorities
    }

    /// Returns the certificate in DER form.
    pub(crate) fn cert_der(&self) -> &CertificateDer<'static> {
        &self.certified_key.cert[0]
    }

    /// Returns the certificate chain and the key in the form that rustls uses.
    pub(crate) fn certified_key(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.certified_key)
    }
}

/// Returns how many of the `authorities` have signed the member's certificate or its twin. `certificates`
/// starts with the member's certificate.
///
/// # Errors
/// If one of the authorities cannot be parsed, or is not a CA of `cluster`.
fn count_signing_cas(
    authorities: &[CertificateDer<'static>],
    certificates: &[CertificateDer<'static>],
    cluster: &str,
) -> Result<usize, CredentialsError> {
    let mut count = 0;
    for authority in authorities {
        let ca = parse_certificate(authority).map_err(CredentialsError::Authority)?;
        let ca_cluster = read_cluster_id(&ca).map_err(CredentialsError::Authority)?;
        if !ca.is_ca() || ca_cluster != cluster {
            return Err(CredentialsError::NotSigned);
        }
        let is_signed = |der: &CertificateDer<'_>| {
            parse_certificate(der).is_ok_and(|cert| cert.verify_signature(Some(ca.public_key())).is_ok())
        };
        if is_signed(&certificates[0])
            || find_twin(&certificates[0], &certificates[1..]).is_some_and(is_signed)
        {
            count += 1;
        }
    }
    Ok(count)
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("leaf", &self.leaf).finish_non_exhaustive()
    }
}

/// Shared credentials that can be replaced while servers and channels use them. New connections use the
/// current ones.
#[derive(Clone)]
pub struct CredentialsCell {
    current: watch::Sender<Arc<Credentials>>,
    /// True if a controller has presented CAs in a TLS handshake that differ from the CAs in the credentials.
    is_outdated: watch::Sender<bool>,
}

impl CredentialsCell {
    /// Returns a cell with these credentials.
    pub fn new(credentials: Credentials) -> Self {
        Self { current: watch::Sender::new(Arc::new(credentials)), is_outdated: watch::Sender::new(false) }
    }

    /// Returns the current credentials.
    pub fn get(&self) -> Arc<Credentials> {
        Arc::clone(&self.current.borrow())
    }

    /// Replaces the credentials.
    pub fn set(&self, credentials: Credentials) {
        self.current.send_replace(Arc::new(credentials));
        self.is_outdated.send_replace(false);
    }

    /// Returns a receiver that is notified of every replacement.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Credentials>> {
        self.current.subscribe()
    }

    /// Returns `true` if a TLS handshake has revealed that a rotation of the CA has begun or ended. The
    /// credentials should then be renewed.
    pub fn is_outdated(&self) -> bool {
        *self.is_outdated.borrow()
    }

    /// Waits until [`Self::is_outdated`] is true.
    pub(crate) async fn wait_until_outdated(&self) {
        // This cannot fail, because the cell has the sender.
        let _ = self.is_outdated.subscribe().wait_for(|is_outdated| *is_outdated).await;
    }

    /// Marks the credentials as outdated if a controller has presented other CAs in a TLS handshake.
    pub(crate) fn compare_authorities(&self, presented_cas: &[CaHash]) {
        if !presented_cas.is_empty() && !self.get().is_issued_by(presented_cas) {
            self.is_outdated.send_replace(true);
        }
    }
}

impl fmt::Debug for CredentialsCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CredentialsCell").field(&self.get()).finish()
    }
}

/// Reason why certificate, key and authority cannot be used together.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CredentialsError {
    /// The authority's certificate cannot be parsed.
    #[error("the authority's certificate cannot be used: {0}")]
    Authority(CertificateError),
    /// The certificate cannot be parsed.
    #[error("the certificate cannot be used: {0}")]
    Certificate(#[from] CertificateError),
    /// The certificate was signed by another authority.
    #[error("the certificate was not signed by the cluster's authority")]
    NotSigned,
    /// The key cannot be parsed.
    #[error("the private key cannot be used: it is not a key in PEM form")]
    Key,
    /// The key belongs to another certificate.
    #[error("the private key does not belong to the certificate")]
    KeyMismatch,
}

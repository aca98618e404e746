//! Sources of CA certificates.

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, pem::PemObject};

/// Error for a text that should contain CA certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("ca_pem: contains no certificate in PEM form")]
pub struct NoCertificate;

/// Adds the usable CA certificates of the machine. It may have none. This reads files.
pub fn add_system_roots(roots: &mut RootCertStore) {
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
}

/// Parses CA certificates in PEM form. An empty text gives an empty store. Any other text without a usable
/// certificate is an error.
pub fn parse_authorities(ca_pem: &str) -> Result<RootCertStore, NoCertificate> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca_pem.as_bytes()).map_while(Result::ok));
    if roots.is_empty() && !ca_pem.is_empty() { Err(NoCertificate) } else { Ok(roots) }
}

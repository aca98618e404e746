//! Sources of CA certificates.

use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, Error, OtherError, RootCertStore};

use crate::{ServerTrust, configure_client_trusting, verify_chain};

/// Text of the error for an unknown server on a machine without CA certificates.
pub const NO_SYSTEM_ROOTS: &str =
    "this machine has no CA certificates to check the server's; install the package ca-certificates";

#[derive(Debug, thiserror::Error)]
#[error("UnknownIssuer: {}", NO_SYSTEM_ROOTS)]
struct NoSystemRoots;

/// The CA certificates of the machine, and further ones. The machine's are read again before a server is
/// refused for its issuer, so installing them needs no restart.
#[derive(Debug)]
pub struct MachineRoots {
    extra: RootCertStore,
    /// `extra` and the machine's certificates, as they were last read.
    all: RwLock<RootCertStore>,
}

impl MachineRoots {
    /// Trusts `extra` and the machine's CAs. This reads files.
    #[must_use]
    pub fn new(extra: RootCertStore) -> Self {
        let mut all = extra.clone();
        add_system_roots(&mut all);
        MachineRoots { extra, all: RwLock::new(all) }
    }

    /// Trusts the same CAs as [`MachineRoots::new`], but reads the machine's only for the first server that
    /// `extra` does not verify. They are over a hundred files.
    #[must_use]
    pub fn deferred(extra: RootCertStore) -> Self {
        MachineRoots { all: RwLock::new(extra.clone()), extra }
    }

    /// Returns the configuration of a client that trusts these CAs and has no certificate.
    pub fn configure_client(self) -> Result<ClientConfig, Error> {
        Ok(configure_client_trusting(self)?.with_no_client_auth())
    }
}

impl ServerTrust for MachineRoots {
    fn verify(
        &self,
        first: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = ParsedCertificate::try_from(first)?;
        let is_unknown = |result: &Result<(), Error>| {
            matches!(result, Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)))
        };
        let known = self.all.read().unwrap_or_else(PoisonError::into_inner);
        let mut result = verify_chain(&certificate, &known, others, now);
        let has_only_extra = known.len() == self.extra.len();
        drop(known);
        if is_unknown(&result) || (result.is_err() && has_only_extra) {
            let mut current = self.extra.clone();
            add_system_roots(&mut current);
            result = verify_chain(&certificate, &current, others, now);
            if is_unknown(&result) && current.len() == self.extra.len() {
                return Err(Error::Other(OtherError(Arc::new(NoSystemRoots))));
            }
            *self.all.write().unwrap_or_else(PoisonError::into_inner) = current;
        }
        result?;
        verify_server_name(&certificate, name)
    }
}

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

//! Verifies the certificates of other members with the CAs that are trusted at the moment of the handshake.
//!
//! During a rotation of the CA, each member has two certificates with the same key and content: the first is
//! signed by the old CA, and its *twin* by the new CA. The member sends both, in this order. Programs that
//! know nothing of twins, such as `docker`, verify only the first. The verifiers here accept either, so
//! members at different steps of the rotation can connect.
//!
//! Cross-signing the new CA with the old CA would not work: the old CA may not sign other CAs, so `docker`
//! would refuse the chain.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use wharf_tls::{ServerTrust, crypto_provider, verify_chain};

use crate::certificate::{Leaf, parse_certificate};
use crate::credentials::CredentialsCell;
use crate::token::CaHash;

/// Returns the twin of `first`, if there is one. `first` is the first certificate that a peer has sent, and
/// `others` are the rest. The twin is `others[0]`, but only if it has the same key and content as `first`.
///
/// The comparison is essential: servers read the peer's identity from `first`, and the handshake proves only
/// that the peer has the key of `first`. Without it, a peer could send a forged `first`, followed by any
/// valid certificate.
pub(crate) fn find_twin<'a, 'der>(
    first: &CertificateDer<'_>,
    others: &'a [CertificateDer<'der>],
) -> Option<&'a CertificateDer<'der>> {
    let read_content_and_key = |der: &[u8]| {
        Some((Leaf::from_der(der).ok()?, parse_certificate(der).ok()?.public_key().raw.to_vec()))
    };
    let expected = read_content_and_key(first)?;
    let candidate = others.first()?;
    (read_content_and_key(candidate)? == expected).then_some(candidate)
}

/// Runs `verify` for the first certificate, and for its twin if that fails.
fn verify_either(
    first: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    verify: impl Fn(&CertificateDer<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let Err(error) = verify(first) else { return Ok(()) };
    match find_twin(first, others) {
        Some(twin) => verify(twin),
        None => Err(error),
    }
}

fn build_root_store(authorities: &[CertificateDer<'_>]) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    authorities.iter().try_for_each(|authority| roots.add(authority.clone()))?;
    Ok(roots)
}

/// Checks that one of the authorities has signed a server's certificate for this name.
pub(crate) fn verify_server(
    authorities: &[CertificateDer<'_>],
    first: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    name: &ServerName<'_>,
    now: UnixTime,
) -> Result<(), Error> {
    let roots = build_root_store(authorities)?;
    verify_either(first, others, |der| {
        let certificate = ParsedCertificate::try_from(der)?;
        // Authorities sign the certificates of members directly, so the list of intermediate certificates is
        // empty.
        verify_chain(&certificate, &roots, &[], now)?;
        verify_server_name(&certificate, name)
    })
}

/// Verifies servers with the current CAs of a cell, which holds this member's credentials. It also reports
/// the CAs that the server has sent to the cell. If they differ from the cell's, the member renews its
/// certificate.
#[derive(Debug)]
pub(crate) struct ServerVerifier(pub(crate) CredentialsCell);

impl ServerTrust for ServerVerifier {
    fn verify(
        &self,
        first: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        verify_server(self.0.get().authorities(), first, others, name, now)?;
        // These CA certificates are not verified, which is safe because a difference only triggers a renewal.
        let presented_cas = others.iter().filter(|der| parse_certificate(der).is_ok_and(|x509| x509.is_ca()));
        self.0.compare_authorities(&presented_cas.map(|der| CaHash::of_der(der)).collect::<Vec<_>>());
        Ok(())
    }
}

/// Returns a verifier for servers that accepts clients without a certificate, and clients with a certificate
/// of the cell's current authorities.
pub fn client_verifier(cell: &CredentialsCell) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    Ok(Arc::new(ClientVerifier {
        // All CAs of a cluster have the same subject name, so the first one is enough, also after a rotation.
        names: build_root_store(&cell.get().authorities()[..1])?.subjects(),
        cell: cell.clone(),
        cached: Mutex::default(),
        algorithms: crypto_provider().signature_verification_algorithms,
    }))
}

/// Verifies client certificates with the CAs that the cell contains at the time of the handshake.
#[derive(Debug)]
struct ClientVerifier {
    cell: CredentialsCell,
    /// Subject names of the accepted CAs, which the server sends to clients as a hint.
    names: Vec<DistinguishedName>,
    cached: Mutex<Option<CachedVerifier>>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Verifier of rustls, which works with a fixed set of CAs.
#[derive(Debug)]
struct CachedVerifier {
    /// Hashes of the CAs for which the verifier was built.
    ca_hashes: Vec<CaHash>,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl ClientVerifier {
    /// Returns a verifier for the current CAs of the cell. It is rebuilt only if they have changed.
    fn load_current(&self) -> Result<Arc<dyn ClientCertVerifier>, Error> {
        let credentials = self.cell.get();
        let mut cached = self.cached.lock();
        if let Some(entry) = cached.as_ref()
            && entry.ca_hashes == credentials.ca_hashes()
        {
            return Ok(entry.verifier.clone());
        }
        let roots = Arc::new(build_root_store(credentials.authorities())?);
        let built = WebPkiClientVerifier::builder_with_provider(roots, crypto_provider()).build();
        let verifier = built.map_err(|error| Error::General(error.to_string()))?;
        *cached =
            Some(CachedVerifier { ca_hashes: credentials.ca_hashes().to_vec(), verifier: verifier.clone() });
        Ok(verifier)
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.names
    }

    fn verify_client_cert(
        &self,
        first: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verifier = self.load_current()?;
        verify_either(first, others, |der| verifier.verify_client_cert(der, &[], now).map(drop))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

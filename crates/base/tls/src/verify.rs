//! TLS clients with their own rule for which servers they trust, in place of the usual check of CA and name.

use std::fmt::Debug;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, ConfigBuilder, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::{PROVIDER, configure_client};

/// Rule for the certificates of servers. The handshake also checks that the server has the key of the first
/// certificate.
pub trait ServerTrust: Debug + Send + Sync + 'static {
    /// Checks the certificates that the server `name` has sent: its own (`first`) and the rest of its chain.
    fn verify(
        &self,
        first: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error>;
}

/// Checks the dates of a server's certificate, and that one of `roots` has signed it. This does not check its
/// name.
pub fn verify_chain(
    certificate: &ParsedCertificate<'_>,
    roots: &RootCertStore,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Error> {
    let algorithms = PROVIDER.signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(certificate, roots, intermediates, now, algorithms)
}

/// Begins the configuration of a client that trusts the servers that `trust` accepts.
pub fn configure_client_trusting(
    trust: impl ServerTrust,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    configure_verifier(Verifier::Trusting(Box::new(trust)))
}

/// Begins the configuration of a client that checks neither the certificate of a server nor its signature of
/// the handshake.
pub fn configure_client_without_verification() -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error>
{
    configure_verifier(Verifier::AcceptingAll)
}

fn configure_verifier(verifier: Verifier) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
    Ok(configure_client()?.dangerous().with_custom_certificate_verifier(Arc::new(verifier)))
}

#[derive(Debug)]
enum Verifier {
    Trusting(Box<dyn ServerTrust>),
    AcceptingAll,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        first: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self {
            Self::Trusting(trust) => {
                trust.verify(first, others, name, now).map(|()| ServerCertVerified::assertion())
            }
            Self::AcceptingAll => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self {
            Self::Trusting(_) => {
                verify_tls12_signature(message, cert, dss, &PROVIDER.signature_verification_algorithms)
            }
            Self::AcceptingAll => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self {
            Self::Trusting(_) => {
                verify_tls13_signature(message, cert, dss, &PROVIDER.signature_verification_algorithms)
            }
            Self::AcceptingAll => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

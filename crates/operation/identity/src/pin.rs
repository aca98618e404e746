//! Verifies the certificate of a controller for a client that is joining or logging in. Such a client has no
//! CA certificate yet. It only knows the hash of that certificate (the "pin"), from a token or a cluster URL.

use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use wharf_tls::ServerTrust;

use crate::certificate::Leaf;
use crate::role::Role;
use crate::token::CaHash;
use crate::trust::verify_server;

/// Accepts certificates of controllers that were signed by the CA whose certificate has this hash.
#[derive(Debug)]
pub(crate) struct PinnedVerifier(pub(crate) CaHash);

impl ServerTrust for PinnedVerifier {
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        // Controllers send the CA's certificate after their own.
        let ca = intermediates
            .iter()
            .find(|certificate| CaHash::of_der(certificate) == self.0)
            .ok_or_else(|| to_tls_error(PinError::OtherCluster))?;
        verify_server(std::slice::from_ref(ca), end_entity, intermediates, server_name, now)?;
        match Leaf::from_der(end_entity) {
            Ok(leaf) if leaf.identity.role == Role::Controller => Ok(()),
            _ => Err(to_tls_error(PinError::NotAController)),
        }
    }
}

/// Wraps the error so that it can pass through rustls. `find_pin_error` unwraps it.
fn to_tls_error(error: PinError) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))))
}

/// Returns the error of a [`PinnedVerifier`] in a TLS error, if there is one.
pub(crate) fn find_pin_error(error: &Error) -> Option<PinError> {
    match error {
        Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref().copied(),
        _ => None,
    }
}

/// Reason why a joining member does not trust a server. In the messages, "it" is the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PinError {
    /// No certificate that the server has sent has the hash in the token.
    #[error("it does not belong to the token's cluster")]
    OtherCluster,
    /// The CA has signed the server's certificate, but the certificate does not belong to a controller.
    #[error("it is not a controller")]
    NotAController,
}

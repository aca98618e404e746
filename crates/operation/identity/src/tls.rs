//! TLS settings of servers and clients. They read the credentials from a [`CredentialsCell`] at each
//! handshake, so renewed credentials need no restart.

use std::sync::Arc;

use rustls::client::{ResolvesClientCert, Resumption};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig, SignatureScheme};
use wharf_tls::{ServerTrust, configure_client_trusting, configure_server, disable_resumption};

use crate::credentials::CredentialsCell;
use crate::pin::PinnedVerifier;
use crate::token::CaHash;
use crate::trust::{ServerVerifier, client_verifier};

/// ALPN name with which a controller marks an HTTP/2 connection as one for Raft messages. A controller that
/// does not know this name chooses `h2` instead.
pub(crate) const RAFT_PROTOCOL: &[u8] = b"wharf-raft-h2";
/// ALPN name with which an agent marks its connection for transfers in the same way.
pub(crate) const TRANSFER_PROTOCOL: &[u8] = b"wharf-transfer-h2";

/// Protocols that a server or client offers inside TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocols {
    /// HTTP/1.1 only, such as for Docker's API, which upgrades connections to raw byte streams.
    Http1,
    /// HTTP/2 only, for gRPC.
    Http2,
    /// HTTP/2 and HTTP/1.1.
    Http2AndHttp1,
    /// HTTP/2 only, also under the name with which agents mark their connections for transfers.
    Http2AndTransfers,
    /// As [`Protocols::Http2AndTransfers`], but preferably under the name for Raft messages.
    Http2AndRaft,
    /// As [`Protocols::Http2AndRaft`], and HTTP/1.1 for clients that offer nothing else.
    All,
}

impl Protocols {
    /// Returns the names of the protocols for ALPN, the part of the TLS handshake that selects a protocol.
    fn alpn_names(self) -> Vec<Vec<u8>> {
        match self {
            Self::Http1 => vec![b"http/1.1".to_vec()],
            Self::Http2 => vec![b"h2".to_vec()],
            Self::Http2AndHttp1 => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
            Self::Http2AndTransfers => vec![TRANSFER_PROTOCOL.to_vec(), b"h2".to_vec()],
            Self::Http2AndRaft => vec![RAFT_PROTOCOL.to_vec(), TRANSFER_PROTOCOL.to_vec(), b"h2".to_vec()],
            Self::All => [Self::Http2AndRaft.alpn_names(), Self::Http1.alpn_names()].concat(),
        }
    }
}

/// Returns the settings of a server that uses the credentials in the cell. Clients need no certificate, as
/// joining members and `docker` have none. A client certificate must belong to the cell's cluster.
pub fn server_config(cell: &CredentialsCell, protocols: Protocols) -> Result<Arc<ServerConfig>, TlsError> {
    let mut config = configure_server()?
        .with_client_cert_verifier(client_verifier(cell)?)
        .with_cert_resolver(Arc::new(CurrentCredentials(cell.clone())));
    config.alpn_protocols = protocols.alpn_names();
    disable_resumption(&mut config);
    Ok(Arc::new(config))
}

/// Returns the settings of a client that uses the credentials in the cell and trusts only the cell's cluster.
pub fn client_config(cell: &CredentialsCell) -> Result<Arc<ClientConfig>, TlsError> {
    build_client_config(cell, Protocols::Http2)
}

/// Returns the settings of [`client_config`], but offers these protocols.
pub(crate) fn build_client_config(
    cell: &CredentialsCell,
    protocols: Protocols,
) -> Result<Arc<ClientConfig>, TlsError> {
    let mut config = build_member_config(cell, ServerVerifier(cell.clone()))?;
    config.alpn_protocols = protocols.alpn_names();
    Ok(Arc::new(config))
}

/// Returns the settings of a client that presents the credentials in the cell, and verifies servers with
/// `trust`. It offers no ALPN protocol.
pub(crate) fn build_member_config(
    cell: &CredentialsCell,
    trust: impl ServerTrust,
) -> Result<ClientConfig, TlsError> {
    let mut config = configure_client_trusting(trust)?
        .with_client_cert_resolver(Arc::new(CurrentCredentials(cell.clone())));
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Returns the settings of a joining member without an identity. It trusts any controller of the cluster
/// whose authority has this hash.
pub(crate) fn build_pinned_config(ca_hash: CaHash) -> Result<Arc<ClientConfig>, TlsError> {
    let mut config = configure_client_trusting(PinnedVerifier(ca_hash))?.with_no_client_auth();
    config.alpn_protocols = Protocols::Http2.alpn_names();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Returns the cell's current credentials for each handshake.
#[derive(Debug)]
struct CurrentCredentials(CredentialsCell);

impl ResolvesServerCert for CurrentCredentials {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.get().certified_key())
    }
}

impl ResolvesClientCert for CurrentCredentials {
    fn resolve(&self, _roots: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.get().certified_key())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Reason why TLS cannot be set up.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TlsError {
    /// The authority or the algorithms cannot be used.
    #[error("cannot set up TLS: {0}")]
    Rustls(#[from] rustls::Error),
}

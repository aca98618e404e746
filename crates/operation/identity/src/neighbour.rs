//! Opens a connection from one node to another, with mutual TLS.
//!
//! An agent's certificate is valid for client authentication only, so that no node can pose as a server of
//! the cluster. The usual check of a server certificate would reject it. The connecting node therefore
//! verifies the other node's certificate as a client certificate, and then compares the node id in it.

use std::io;
use std::sync::Arc;

use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use wharf_tls::ServerTrust;

use crate::certificate::Leaf;
use crate::credentials::CredentialsCell;
use crate::role::Role;
use crate::tcp::reduce_delays;
use crate::tls::build_member_config;
use crate::trust::client_verifier;

/// Performs the TLS handshake on `tcp`, which must lead to the agent of the node with the id `node`. `cell`
/// holds the credentials of this machine.
pub async fn secure_node_connection(
    tcp: TcpStream,
    node: String,
    cell: CredentialsCell,
) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin> {
    reduce_delays(&tcp)?;
    let trust = NodeVerifier { members: client_verifier(&cell).map_err(io::Error::other)?, node };
    let config = build_member_config(&cell, trust).map_err(io::Error::other)?;
    // rustls requires a server name, but `NodeVerifier` ignores it.
    let name = ServerName::from(tcp.peer_addr()?.ip());
    TlsConnector::from(Arc::new(config)).connect(name, tcp).await
}

/// Accepts only the certificate of one node's agent.
#[derive(Debug)]
struct NodeVerifier {
    /// Checks that a certificate was issued by the cluster's CA.
    members: Arc<dyn ClientCertVerifier>,
    /// Id of the expected node.
    node: String,
}

impl ServerTrust for NodeVerifier {
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        self.members.verify_client_cert(end_entity, intermediates, now)?;
        match Leaf::from_der(end_entity) {
            Ok(leaf) if leaf.identity.role == Role::Agent && leaf.identity.id == self.node => Ok(()),
            _ => Err(Error::InvalidCertificate(CertificateError::NotValidForName)),
        }
    }
}

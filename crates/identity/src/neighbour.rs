//! Opens a connection from one node to another, with mutual TLS.
//!
//! Certificates of agents are only issued for clients, so that no node can pose as a server of the cluster.
//! The node that connects therefore checks the other node like a client, and compares its id.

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

/// Performs the handshake on a connection to the agent of the node with this id.
pub async fn secure_node_connection(
    tcp: TcpStream,
    node: String,
    cell: CredentialsCell,
) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin> {
    reduce_delays(&tcp)?;
    let trust = NodeVerifier { members: client_verifier(&cell).map_err(io::Error::other)?, node };
    let config = build_member_config(&cell, trust).map_err(io::Error::other)?;
    let name = ServerName::from(tcp.peer_addr()?.ip());
    TlsConnector::from(Arc::new(config)).connect(name, tcp).await
}

#[derive(Debug)]
struct NodeVerifier {
    members: Arc<dyn ClientCertVerifier>,
    node: String,
}

impl ServerTrust for NodeVerifier {
    fn verify(
        &self,
        first: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        self.members.verify_client_cert(first, others, now)?;
        match Leaf::from_der(first) {
            Ok(leaf) if leaf.identity.role == Role::Agent && leaf.identity.id == self.node => Ok(()),
            _ => Err(Error::InvalidCertificate(CertificateError::NotValidForName)),
        }
    }
}

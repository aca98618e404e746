//! Accepted TLS connection of a server. It knows the identity of the client, and ends when the client's
//! certificate expires.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_rustls::server::TlsStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::server::Connected;

use crate::certificate::{CertificateError, Leaf};
use crate::connection_kind::{ConnectionKind, TLS_BUFFER_SIZE};
use crate::credentials::Credentials;
use crate::listener::{AcceptedStream, Admission};
use crate::peer::Peer;
use crate::role::Role;
use crate::tls::{RAFT_PROTOCOL, TRANSFER_PROTOCOL};

/// Longest lifetime of a connection with a client certificate, even if the certificate expires later. The
/// limit avoids an overflow in the timer.
const MAX_CONNECTION_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// TLS connection of a server. It ends when the client certificate that it was opened with expires. A client
/// with a renewed certificate can reconnect.
///
/// It also ends when the server stops trusting a CA, because that CA may have signed the client's
/// certificate. In addition, a controller ends the connections of agents whenever its set of CAs changes: an
/// agent notices a CA rotation only in a new handshake.
#[derive(Debug)]
pub struct ServerStream {
    inner: TlsStream<AcceptedStream>,
    peer: Peer,
    /// Timer that ends the connection when the client certificate expires. None without a client certificate.
    expiry: Option<Pin<Box<Sleep>>>,
    /// Tokio task that finishes when a CA rotation requires the connection to end. `poll_read` polls it on
    /// every read, which is cheaper than polling the channel of the credentials.
    rotation: Option<AbortOnDropHandle<()>>,
}

impl ServerStream {
    pub(crate) fn new(
        mut inner: TlsStream<AcceptedStream>,
        now: SystemTime,
    ) -> Result<Self, CertificateError> {
        inner.get_mut().1.set_buffer_limit(Some(TLS_BUFFER_SIZE));
        let (tcp, tls_session) = inner.get_ref();
        let leaf = match tls_session.peer_certificates() {
            Some([first, ..]) => Some(Leaf::from_der(first)?),
            _ => None,
        };
        let expiry = leaf.as_ref().map(|leaf| {
            let remaining =
                leaf.not_after.duration_since(now).unwrap_or_default().min(MAX_CONNECTION_LIFETIME);
            Box::pin(sleep_until(Instant::now() + remaining))
        });
        let peer = Peer::new(leaf, tcp);
        // The listener closes anonymous connections after a while. A client with a certificate is exempt.
        if peer.leaf().is_some() {
            peer.mark_authenticated();
        }
        Ok(Self { inner, peer, expiry, rotation: None })
    }

    /// Makes the connection end when a CA rotation requires it. `own` are the server's credentials from
    /// before the handshake, and `replacements` delivers its later credentials.
    pub(crate) fn follow_rotations(
        &mut self,
        own: Arc<Credentials>,
        mut replacements: watch::Receiver<Arc<Credentials>>,
    ) {
        // A client without a certificate does not depend on any CA, so its connection stays open.
        let Some(client) = self.peer.identity() else { return };
        let is_agent_at_controller = client.role == Role::Agent && own.identity().role == Role::Controller;
        let rotation = tokio::spawn(async move {
            let mut latest_cas = own.ca_hashes().to_vec();
            // Called with each version of the credentials. It compares their CAs with the CAs of the last
            // call.
            let ends_connection = |credentials: &Arc<Credentials>| {
                let previous_cas = std::mem::replace(&mut latest_cas, credentials.ca_hashes().to_vec());
                let was_ca_removed = previous_cas.iter().any(|hash| !credentials.trusts(*hash));
                was_ca_removed || (is_agent_at_controller && previous_cas != latest_cas)
            };
            if replacements.wait_for(ends_connection).await.is_err() {
                // The sender is gone, so the credentials cannot change any more. Returning would close the
                // connection, so the task waits forever.
                std::future::pending::<()>().await;
            }
        });
        self.rotation = Some(AbortOnDropHandle::new(rotation));
    }

    /// Returns the identity of the client.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// Returns the handle with which this connection is marked as authenticated.
    pub fn admission(&self) -> &Admission {
        self.inner.get_ref().0.admission()
    }

    /// Returns `true` if the connection uses HTTP/2.
    pub fn is_http2(&self) -> bool {
        self.inner.get_ref().1.alpn_protocol() == Some(b"h2")
    }

    /// Returns whether a controller has opened the connection with [`crate::raft_channel`].
    pub fn is_for_raft(&self) -> bool {
        self.inner.get_ref().1.alpn_protocol() == Some(RAFT_PROTOCOL)
            && self.peer.identity().is_some_and(|client| client.role == Role::Controller)
    }

    /// Returns the use of the connection, which decides its windows.
    pub fn kind(&self) -> ConnectionKind {
        if self.inner.get_ref().1.alpn_protocol() == Some(TRANSFER_PROTOCOL) {
            return ConnectionKind::Transfers;
        }
        self.peer.identity().map_or(ConnectionKind::Shared, |client| ConnectionKind::from_role(client.role))
    }

    /// Registers the socket with the current Tokio runtime, instead of the runtime that has accepted it.
    pub fn move_to_current_runtime(mut self) -> io::Result<Self> {
        let (tcp, _) = self.inner.get_mut();
        tcp.move_to_current_runtime()?;
        Ok(self)
    }
}

impl Connected for ServerStream {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for ServerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A read fails once the connection has to end. Writes need no such checks, because servers also read
        // while they send a response.
        if let Some(expiry) = &mut self.expiry
            && expiry.as_mut().poll(cx).is_ready()
        {
            let reason = "the certificate that the connection was opened with has expired";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason)));
        }
        // Polling a task again after it has returned its result panics, so `is_finished` is checked first.
        if let Some(rotation) = &mut self.rotation
            && (rotation.is_finished() || Pin::new(rotation).poll(cx).is_ready())
        {
            let reason = "the cluster's certificate authority has changed";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason)));
        }
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

crate::forward::forward_writes!(ServerStream, inner);

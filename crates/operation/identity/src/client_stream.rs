//! TLS connection of a client to a controller. If the server rejects the client's certificate, the connection
//! keeps the reason, which users would otherwise never see.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};
use tokio_rustls::client::TlsStream;

use crate::connection_kind::TLS_BUFFER_SIZE;
use crate::dial::DialError;
use crate::explain::{describe_tls_error, find_cause};
use crate::read_ahead::ReadAhead;

/// Connection that converts TLS errors to text while reading. With TLS 1.3, a server rejects a client
/// certificate after the client considers the connection established. The details would be lost later,
/// because HTTP/2 keeps only the kind and the text of an I/O error.
pub(crate) struct ClientStream {
    inner: TlsStream<ReadAhead>,
    address: Arc<str>,
}

/// Marks I/O errors whose text comes from a [`DialError`]. HTTP/2 preserves only the kind and the text of an
/// I/O error, and no other code below HTTP/2 creates errors of this kind.
const REJECTED: io::ErrorKind = io::ErrorKind::InvalidData;

impl ClientStream {
    pub(crate) fn new(mut inner: TlsStream<ReadAhead>, address: Arc<str>) -> Self {
        inner.get_mut().1.set_buffer_limit(Some(TLS_BUFFER_SIZE));
        Self { inner, address }
    }

    /// Returns the server's certificate in DER form.
    pub(crate) fn server_certificate(&self) -> Option<&[u8]> {
        Some(self.inner.get_ref().1.peer_certificates()?.first()?.as_ref())
    }
}

/// Returns the text that a [`ClientStream`] created for a TLS error, if `error` was caused by one.
pub(crate) fn find_certificate_rejection(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    find_cause::<io::Error>(error).filter(|error| error.kind() == REJECTED).map(ToString::to_string)
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buf).map_err(|error| {
            match find_cause::<rustls::Error>(&error) {
                Some(tls) => {
                    let address = self.address.to_string();
                    let reason = describe_tls_error(tls);
                    io::Error::new(REJECTED, DialError::Tls { address, reason })
                }
                // The text of rustls for this error tells developers how to close a connection, which does
                // not help users.
                None if error.kind() == io::ErrorKind::UnexpectedEof => {
                    io::Error::new(error.kind(), "it closed the connection")
                }
                None => error,
            }
        })
    }
}

crate::forward::forward_writes!(ClientStream, inner);

#[cfg(test)]
mod tests {
    use std::error::Error as _;
    use std::time::{Duration, SystemTime};

    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;
    use wharf_proto::v1::RenewRequest;
    use wharf_proto::v1::identity_api_client::IdentityApiClient;

    use crate::dial::{DialTarget, connect_with};
    use crate::{
        Authority, Credentials, CredentialsCell, Identity, KeyAndRequest, Protocols, Role, client_config,
        explain, server_config, tls_incoming,
    };

    fn issue(authority: &Authority, role: Role, at: SystemTime) -> Credentials {
        let key = KeyAndRequest::generate().unwrap();
        let identity = Identity::new(authority.cluster(), role, "x1").unwrap();
        let hour = Duration::from_secs(3600);
        let cert = authority.issue(&key.csr_pem, &identity, &[], at, hour).unwrap();
        Credentials::from_pem(authority.certificate_pem(), &cert, &key.key_pem).unwrap()
    }

    #[tokio::test]
    async fn a_closed_port_is_free_even_if_a_child_process_has_its_descriptor() {
        let now = SystemTime::now();
        let server =
            CredentialsCell::new(issue(&Authority::create("c1", now).unwrap(), Role::Controller, now));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let _of_child = std::os::fd::AsFd::as_fd(&listener).try_clone_to_owned().unwrap();
        let ports = crate::TlsPorts::default();
        drop(ports.accept(listener, server_config(&server, Protocols::Http2).unwrap(), /* cell */ None));
        ports.wait_until_closed().await;
        TcpListener::bind(address).await.unwrap();
    }

    #[tokio::test]
    async fn a_rejection_after_the_handshake_has_a_reason() {
        let now = SystemTime::now();
        let authority = Authority::create("c1", now).unwrap();
        let server = CredentialsCell::new(issue(&authority, Role::Controller, now));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let _incoming = tls_incoming(listener, server_config(&server, Protocols::Http2).unwrap());

        // Simulates a client with a wrong clock: its certificate has expired for the server, but the client
        // does not notice that before it connects, because `DialTarget::anonymous` skips this check.
        let late = CredentialsCell::new(issue(&authority, Role::Agent, now - Duration::from_secs(7200)));
        let target = DialTarget::anonymous(&address, client_config(&late).unwrap());
        let channel = connect_with(&address, target).await.unwrap();
        let status = IdentityApiClient::new(channel).renew(RenewRequest::default()).await.unwrap_err();
        assert_eq!(
            explain(&status).unwrap_or_else(|| panic!("no reason in {status:?}")),
            format!(
                "no trusted connection to {address}: its clock is outside the validity period of this machine's certificate: \
                 compare the clocks of both machines; if they are right, the certificate has expired: join again with a token"
            )
        );
    }

    #[tokio::test]
    async fn a_lost_connection_is_described_without_details_of_tls() {
        let now = SystemTime::now();
        let authority = Authority::create("c1", now).unwrap();
        let credentials = |role| CredentialsCell::new(issue(&authority, role, now));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let config = server_config(&credentials(Role::Controller), Protocols::Http2).unwrap();
        // The connection ends without a message of TLS, as if the server was killed.
        let close_after_handshake = async move {
            let (connection, _) = listener.accept().await.unwrap();
            let tls = tokio_rustls::TlsAcceptor::from(config).accept(connection).await.unwrap();
            let mut connection = tls.into_inner().0;
            connection.shutdown().await.unwrap();
            connection
        };
        let _connection = tokio::spawn(close_after_handshake);
        let target = DialTarget::anonymous(&address, client_config(&credentials(Role::Agent)).unwrap());
        let channel = connect_with(&address, target).await.unwrap();
        let status = IdentityApiClient::new(channel).renew(RenewRequest::default()).await.unwrap_err();
        let causes = std::iter::successors(status.source(), |cause| (*cause).source());
        assert_eq!(causes.last().unwrap().to_string(), "it closed the connection", "{status:?}");
    }
}

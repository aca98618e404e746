//! Opens a gRPC connection to one controller, with mutual TLS. [`crate::Dialer`] uses this module to reach
//! any of several controllers.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};
use wharf_units::format_utc;

use crate::certificate::Leaf;
use crate::client_stream::ClientStream;
use crate::connection_kind::ConnectionKind;
use crate::credentials::{Credentials, CredentialsCell};
use crate::explain::{describe_tls_error, find_cause};
use crate::pin::{PinError, find_pin_error};
use crate::read_ahead::ReadAhead;
use crate::role::Role;
use crate::tcp::reduce_delays;
use crate::tls::{Protocols, build_client_config};

/// Timeout for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to the controller at `address` (host:port). `cell` holds this machine's certificate and key,
/// which a renewal replaces. The channel reads them at each handshake, so it reconnects with the latest ones.
pub async fn connect(address: &str, cell: &CredentialsCell) -> Result<Channel, DialError> {
    connect_with(address, DialTarget::new(address, cell, Protocols::Http2)?).await
}

/// Returns a channel to the controller at `address` that connects on first use. Use it for controllers that
/// may not be running yet.
pub fn channel(address: &str, cell: &CredentialsCell) -> Result<Channel, DialError> {
    DialTarget::new(address, cell, Protocols::Http2)?.into_lazy_channel()
}

/// Returns a [`channel`] for Raft messages. It announces this purpose in the TLS handshake (ALPN), so that
/// the other controller can serve the connection separately from all others.
pub fn raft_channel(address: &str, cell: &CredentialsCell) -> Result<Channel, DialError> {
    DialTarget::new(address, cell, Protocols::Http2AndRaft)?.into_lazy_channel()
}

/// Returns a [`channel`] for an agent's transfers. It announces this purpose like a [`raft_channel`], so that
/// the controller grants it large windows.
pub(crate) fn transfer_channel(address: &str, cell: &CredentialsCell) -> Result<Channel, DialError> {
    let target = DialTarget::new(address, cell, Protocols::Http2AndTransfers)?;
    DialTarget { kind: ConnectionKind::Transfers, ..target }.into_lazy_channel()
}

/// Returns the certificate of the server at `address`, which must be a member of the cluster with this role.
/// `own` are the credentials that this machine presents in the handshake.
pub async fn fetch_certificate(address: &str, role: Role, own: &Credentials) -> Result<Leaf, DialError> {
    fetch_server_certificate(address, role, own, Protocols::Http2AndHttp1).await
}

/// Returns the certificate of the controller at `address`, if it accepts HTTP/1.1 there, as Docker's clients
/// need.
pub async fn fetch_docker_certificate(address: &str, own: &Credentials) -> Result<Leaf, DialError> {
    fetch_server_certificate(address, Role::Controller, own, Protocols::Http1).await
}

async fn fetch_server_certificate(
    address: &str,
    role: Role,
    own: &Credentials,
    protocols: Protocols,
) -> Result<Leaf, DialError> {
    // If the server presents other CAs than ours, the handshake marks the credentials in the cell as
    // outdated, which triggers their renewal. A server that only lags behind in a CA rotation must not cause
    // that, so the handshake gets a temporary cell.
    let stream = DialTarget::new(address, &CredentialsCell::new(own.clone()), protocols)?
        .open_with_timeout(role)
        .await?;
    Leaf::from_der(stream.server_certificate().unwrap_or_default())
        .map_err(|error| DialError::Tls { address: address.to_owned(), reason: error.to_string() })
}

/// Connects with custom TLS settings.
pub(crate) async fn connect_with(address: &str, target: DialTarget) -> Result<Channel, DialError> {
    let endpoint = create_endpoint(address, target.kind)?;
    endpoint.connect_with_connector(create_connector(target)).await.map_err(|error| {
        // Errors of the connector are `DialError`s. Other errors mean that HTTP/2 failed on the established
        // connection.
        find_cause::<DialError>(&error).cloned().unwrap_or_else(|| DialError::Tls {
            address: address.to_owned(),
            reason: find_cause::<rustls::Error>(&error).map_or_else(|| error.to_string(), describe_tls_error),
        })
    })
}

/// Address and settings of a connection.
#[derive(Clone)]
pub(crate) struct DialTarget {
    address: Arc<str>,
    config: Arc<ClientConfig>,
    /// Credentials whose expiry is checked before connecting, or `None` for a client without a certificate.
    cell: Option<CredentialsCell>,
    kind: ConnectionKind,
}

impl DialTarget {
    fn new(address: &str, cell: &CredentialsCell, protocols: Protocols) -> Result<Self, DialError> {
        let config = build_client_config(cell, protocols)
            .map_err(|error| DialError::Setup { reason: error.to_string() })?;
        let kind = ConnectionKind::from_role(cell.get().identity().role);
        Ok(Self { address: address.into(), config, cell: Some(cell.clone()), kind })
    }

    /// Returns a target for a client that has no certificate, such as a machine that is joining the cluster.
    pub(crate) fn anonymous(address: &str, config: Arc<ClientConfig>) -> Self {
        Self { address: address.into(), config, cell: None, kind: ConnectionKind::Shared }
    }

    fn into_lazy_channel(self) -> Result<Channel, DialError> {
        let endpoint = create_endpoint(&self.address, self.kind)?;
        Ok(endpoint.connect_with_connector_lazy(create_connector(self)))
    }

    async fn open_with_timeout(&self, role: Role) -> Result<ClientStream, DialError> {
        tokio::time::timeout(CONNECT_TIMEOUT, self.open(role)).await.map_err(|_| DialError::Unreachable {
            address: self.address.to_string(),
            reason: format!("no response within {} s", CONNECT_TIMEOUT.as_secs()),
            kind: UnreachableKind::Blocked,
        })?
    }

    /// Opens a connection and performs the TLS handshake with a server of this role.
    async fn open(&self, role: Role) -> Result<ClientStream, DialError> {
        let address = || self.address.to_string();
        // The server would reject an expired certificate. This check gives a better error, with both times.
        if let Some(credentials) = self.cell.as_ref().map(CredentialsCell::get)
            && let now = SystemTime::now()
            && credentials.is_expired(now)
        {
            return Err(DialError::Expired {
                since: format_utc(credentials.not_after()),
                now: format_utc(now),
            });
        }
        // The lookup is a step of its own, because its errors have no kind that tells them from others.
        let sockets = lookup_host(&*self.address).await.map_err(|error| DialError::Unreachable {
            address: address(),
            reason: error.to_string(),
            kind: UnreachableKind::UnknownName,
        })?;
        let sockets: Vec<SocketAddr> = sockets.collect();
        let tcp = TcpStream::connect(sockets.as_slice())
            .await
            .and_then(|tcp| reduce_delays(&tcp).map(|()| tcp))
            .map_err(|error| to_unreachable(address(), &error))?;
        TlsConnector::from(Arc::clone(&self.config))
            .connect(build_server_name(role)?, ReadAhead::new(tcp))
            .await
            .map(|tls| ClientStream::new(tls, Arc::clone(&self.address)))
            .map_err(|error| to_dial_error(address(), &error))
    }
}

/// Converts an error of the TLS handshake with `address`.
fn to_dial_error(address: String, error: &std::io::Error) -> DialError {
    match find_cause::<rustls::Error>(error) {
        // A client with a token trusts only the CA whose hash is in the token (the "pin").
        Some(tls) if find_pin_error(tls) == Some(PinError::OtherCluster) => {
            DialError::OtherCluster { address }
        }
        Some(tls) => DialError::Tls { address, reason: describe_tls_error(tls) },
        None => to_unreachable(address, error),
    }
}

/// Converts an error of the connection to `address`.
fn to_unreachable(address: String, error: &std::io::Error) -> DialError {
    let kind = match error.kind() {
        ErrorKind::ConnectionRefused => UnreachableKind::Refused,
        // A firewall drops packets, or reports "no route".
        ErrorKind::TimedOut | ErrorKind::HostUnreachable => UnreachableKind::Blocked,
        _ => UnreachableKind::Other,
    };
    DialError::Unreachable { address, reason: error.to_string(), kind }
}

/// Way in which a connection has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreachableKind {
    /// The name in the address does not resolve.
    UnknownName,
    /// The machine answers, but nothing listens on the port.
    Refused,
    /// Nothing answers, or there is no route.
    Blocked,
    /// Any other failure.
    Other,
}

/// Returns the fixed DNS name that is in the certificate of every server with this role. TLS verifies this
/// name instead of the host that was dialled.
fn build_server_name(role: Role) -> Result<ServerName<'static>, DialError> {
    let name = role.server_name().and_then(|name| ServerName::try_from(name).ok());
    name.ok_or_else(|| DialError::Setup { reason: format!("the role {role} has no servers") })
}

/// Returns the service with which tonic opens connections to `target`, also when it reconnects.
fn create_connector(
    target: DialTarget,
) -> impl tower::Service<
    Uri,
    Response = TokioIo<ClientStream>,
    Error = DialError,
    Future: Future<Output = Result<TokioIo<ClientStream>, DialError>> + Send,
> + Send
+ 'static {
    tower::service_fn(move |_: Uri| {
        let target = target.clone();
        async move { target.open_with_timeout(Role::Controller).await.map(TokioIo::new) }
    })
}

/// Checks an address and returns the gRPC settings for it.
fn create_endpoint(address: &str, kind: ConnectionKind) -> Result<Endpoint, DialError> {
    let invalid = || DialError::Address { address: address.chars().take(256).collect() };
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    if host.is_empty() || !port.parse::<u16>().is_ok_and(|port| port != 0) {
        return Err(invalid());
    }
    // The connector adds TLS itself, so tonic uses a plain connection.
    Ok(kind.configure(Endpoint::from_shared(format!("http://{address}")).map_err(|_| invalid())?))
}

/// Reason why there is no connection to a controller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum DialError {
    /// The text is not an address.
    #[error("{address:?} is not an address: write host:port")]
    Address {
        /// Given text, truncated to 256 characters.
        address: String,
    },
    /// The address does not respond.
    #[error("cannot reach {address}: {reason}")]
    Unreachable { address: String, reason: String, kind: UnreachableKind },
    /// The server responds, but no secure connection comes about: one side does not trust the other, TLS
    /// fails for another reason, the server's certificate cannot be read, or HTTP/2 fails after the
    /// handshake.
    #[error("no trusted connection to {address}: {reason}")]
    Tls { address: String, reason: String },
    /// The controller belongs to another cluster than the token.
    #[error(
        "the controller at {address} does not belong to this token's cluster, or its authority was rotated; check the \
         address, or get a token from that cluster with `wharf token show`"
    )]
    OtherCluster { address: String },
    /// The certificate of this machine has expired.
    #[error(
        "this machine's certificate expired at {since}, and its clock shows {now}: correct the clock if it is wrong, \
         otherwise join again with a token"
    )]
    Expired {
        /// Time of expiry.
        since: String,
        /// Current time of this machine.
        now: String,
    },
    /// The credentials of this machine cannot be used for TLS.
    #[error("{reason}")]
    Setup { reason: String },
    /// No addresses are configured.
    #[error("no controller address is known")]
    NoAddress,
    /// Several controllers were tried, and none could be reached.
    #[error("no controller can be reached:{}", format_attempts(.attempts))]
    All { attempts: Vec<DialError> },
}

/// Formats the errors of several attempts, each on a new, indented line.
pub(crate) fn format_attempts(attempts: &[impl std::fmt::Display]) -> String {
    attempts.iter().map(|attempt| format!("\n  {attempt}")).collect()
}

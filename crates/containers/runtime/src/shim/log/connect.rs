//! Connects to log servers by TCP, TLS or a Unix socket, for log drivers such as `fluentd`.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::tls;
use crate::logs::TlsOptions;

/// Connection with TLS.
pub(super) type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// Connection of any type.
pub(super) trait Connection: Read + Write {}

impl<T: Read + Write> Connection for T {}

/// Creates connections to one server.
pub(super) struct Connector {
    /// `tcp://host:port`, `tls://host:port` or `unix:///path`.
    address: String,
    timeout: Duration,
    /// Loaded on first use.
    tls: Option<Arc<ClientConfig>>,
}

impl Connector {
    pub(super) fn new(address: &str, timeout: Duration) -> Self {
        Self { address: address.to_owned(), timeout, tls: None }
    }

    /// Connects to the server. An error contains its address.
    pub(super) fn connect(&mut self) -> io::Result<Box<dyn Connection>> {
        let address = self.address.clone();
        self.try_connect(&address)
            .map_err(|error| io::Error::new(error.kind(), format!("cannot connect to {address}: {error}")))
    }

    fn try_connect(&mut self, address: &str) -> io::Result<Box<dyn Connection>> {
        let unknown = || io::Error::new(io::ErrorKind::InvalidInput, "unknown type of address");
        let (kind, target) = address.split_once("://").ok_or_else(unknown)?;
        Ok(match kind {
            "unix" => {
                let stream = UnixStream::connect(target)?;
                stream.set_read_timeout(Some(self.timeout))?;
                stream.set_write_timeout(Some(self.timeout))?;
                Box::new(stream)
            }
            "tcp" => Box::new(connect_tcp(target, self.timeout)?),
            "tls" => {
                let config = self.tls_config()?;
                Box::new(connect_tls(target, config, self.timeout)?)
            }
            _ => return Err(unknown()),
        })
    }

    /// Returns a configuration that trusts the node's root certificates.
    fn tls_config(&mut self) -> io::Result<Arc<ClientConfig>> {
        if let Some(tls) = &self.tls {
            return Ok(tls.clone());
        }
        Ok(self.tls.insert(Arc::new(tls::load_config(&TlsOptions::default())?)).clone())
    }
}

/// Connects to `host:port`. `timeout` also limits each read and write.
pub(super) fn connect_tcp(target: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut last_error = io::Error::from(io::ErrorKind::NotFound);
    for address in target.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(stream) => {
                stream.set_read_timeout(Some(timeout))?;
                stream.set_write_timeout(Some(timeout))?;
                return Ok(stream);
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Connects to `host:port`, and completes the handshake of TLS.
pub(super) fn connect_tls(
    target: &str,
    config: Arc<ClientConfig>,
    timeout: Duration,
) -> io::Result<TlsStream> {
    let mut stream = connect_tcp(target, timeout)?;
    // `logs.example:6514` becomes `logs.example`, and `[::1]:6514` becomes `::1`.
    let host = target.rsplit_once(':').map_or(target, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    let mut session = ClientConnection::new(config, name).map_err(io::Error::other)?;
    session.complete_io(&mut stream)?;
    Ok(StreamOwned::new(session, stream))
}

/// Increasing delay between attempts.
pub(super) struct Backoff(ExponentialBackoff);

impl Backoff {
    pub(super) fn new(first_delay: Duration, max_delay: Duration) -> Self {
        let delays = ExponentialBuilder::new().with_min_delay(first_delay).with_max_delay(max_delay);
        Self(delays.with_factor(1.5).without_max_times().build())
    }

    /// Waits before the next attempt. Each delay is 1.5 times the previous one, up to `max_delay`.
    pub(super) fn wait(&mut self) {
        std::thread::sleep(self.0.next().unwrap_or_default());
    }
}

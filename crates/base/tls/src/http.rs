//! HTTP clients, and requests to servers outside of the cluster that receive its data, such as the audit log
//! and traces.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use reqwest::{Client, ClientBuilder, RequestBuilder, StatusCode, Url, redirect};
use rustls::ClientConfig;

use crate::{MachineRoots, NoCertificate, parse_authorities};

/// Reason why a client cannot be created, or a request fails. The text does not name the URL, which can
/// contain a key.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// The CA certificates cannot be used.
    #[error(transparent)]
    Authorities(#[from] NoCertificate),
    /// TLS cannot be set up.
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    /// There is no response, for this innermost cause.
    #[error("{0}")]
    Request(String),
    /// The response has an unsuccessful status.
    #[error("the server responds with {0}")]
    Status(StatusCode),
}

impl From<reqwest::Error> for HttpError {
    fn from(error: reqwest::Error) -> Self {
        Self::Request(find_cause(&error.without_url()))
    }
}

/// Returns the builder from which every HTTP client is made. The client offers HTTP/2 only if `tls` lists
/// that protocol, and ignores the builder's own settings for TLS.
pub fn prepare_client(tls: ClientConfig) -> ClientBuilder {
    Client::builder().tls_backend_preconfigured(tls)
}

/// Creates a client that delivers data to a server. It trusts the machine's CAs and those in `ca_pem`,
/// follows no redirects, and uses no proxy. This reads files.
pub fn create_delivery_client(ca_pem: &str, timeout: Duration) -> Result<Client, HttpError> {
    Ok(prepare_delivery_client(ca_pem, timeout)?.no_proxy().build()?)
}

/// Creates a client like [`create_delivery_client`] for the server at `url`, but one that follows
/// `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, unless the server is on this machine.
pub fn create_internet_client(url: &str, ca_pem: &str, timeout: Duration) -> Result<Client, HttpError> {
    if Url::parse(url).is_ok_and(|url| is_loopback(&url)) {
        return create_delivery_client(ca_pem, timeout);
    }
    Ok(prepare_delivery_client(ca_pem, timeout)?.build()?)
}

/// Creates a client like [`create_delivery_client`] that does not resolve `host`, but connects to
/// `addresses`.
pub fn create_pinned_client(
    host: &str,
    addresses: &[SocketAddr],
    ca_pem: &str,
    timeout: Duration,
) -> Result<Client, HttpError> {
    Ok(prepare_delivery_client(ca_pem, timeout)?.no_proxy().resolve_to_addrs(host, addresses).build()?)
}

fn prepare_delivery_client(ca_pem: &str, timeout: Duration) -> Result<ClientBuilder, HttpError> {
    let tls = MachineRoots::new(parse_authorities(ca_pem)?).configure_client()?;
    // A redirect can turn the request into one without a body. Its success would hide that the data was lost.
    Ok(prepare_client(tls).redirect(redirect::Policy::none()).timeout(timeout))
}

/// Sends a request, and checks that its status is a success.
pub async fn deliver(request: RequestBuilder) -> Result<(), HttpError> {
    let status = request.send().await?.status();
    if status.is_success() { Ok(()) } else { Err(HttpError::Status(status)) }
}

/// Returns whether a URL names this machine's loopback interface.
#[must_use]
pub fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Returns the innermost cause of an error. The outer ones only say that a request has failed.
#[must_use]
pub fn find_cause(error: &reqwest::Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |cause| (*cause).source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

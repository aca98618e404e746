//! Protects against server-side request forgery (SSRF) when a controller connects to a server that a user has
//! named, such as a repository or a notification channel. Each connection is checked when it is made, with
//! the permissions that the user has then.

use std::{
    net::{SocketAddr, UdpSocket},
    time::Duration,
};

use reqwest::{Method, RequestBuilder, Url};
use tonic::Status;

use wharf_replicated::{
    access::{Reach, Refusal, Rights, check_connection, suggest_connection_permit},
    state::State,
};
use wharf_tls::http::{HttpError, create_internet_client, create_pinned_client};

/// Longest duration of a request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Reason why no connection can begin. The text contains no URL.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OutgoingError {
    /// The user lacks a role or a permit.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The name has no address, or the client cannot be created.
    #[error("{0}")]
    Failed(String),
}

impl From<OutgoingError> for Status {
    fn from(error: OutgoingError) -> Self {
        match error {
            OutgoingError::Refused(refusal) => Status::permission_denied(refusal.0),
            OutgoingError::Failed(message) => Status::failed_precondition(message),
        }
    }
}

/// Server that a controller may call.
#[derive(Clone, Debug)]
pub(crate) struct Destination {
    /// Name or address, without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The checked addresses, or empty if all addresses are allowed. A connection must use one of them
    /// directly, without a proxy, because a second look-up of the name could return another address.
    pub(crate) pinned: Vec<SocketAddr>,
}

/// Checks that a user may make this controller connect to a server. If `stack` is `None`, the permits of all
/// stacks in which the user may deploy apply.
pub(crate) async fn admit(
    state: &State,
    rights: &Rights,
    stack: Option<&str>,
    host: &str,
    port: u16,
) -> Result<Destination, OutgoingError> {
    let reach = check_connection(state, rights, stack, host, port)?;
    let host = host.trim_matches(['[', ']']).to_owned();
    if reach == Reach::Any {
        return Ok(Destination { host, port, pinned: Vec::new() });
    }
    let found = tokio::net::lookup_host((host.as_str(), port)).await;
    let found = found.map_err(|error| OutgoingError::Failed(format!("cannot find {host}: {error}")))?;
    // The permit has a wildcard, which also matches names whose DNS records the user controls. So it only
    // allows public addresses that belong neither to the cluster nor to this machine.
    let pinned: Vec<SocketAddr> =
        found.filter(|address| reach.includes(state, address.ip()) && !is_own_address(*address)).collect();
    if pinned.is_empty() {
        let advice = suggest_connection_permit(rights, stack, &host, port);
        return Err(OutgoingError::Refused(Refusal::new(format!(
            "this server is private or a machine of the cluster, so its permit has to name it without a star; {advice}"
        ))));
    }
    Ok(Destination { host, port, pinned })
}

/// Returns whether `address` belongs to this machine. In that case the kernel also chooses it as the source
/// address of a socket that is connected to it. No packet is sent.
fn is_own_address(address: SocketAddr) -> bool {
    let find_source = || {
        let socket = UdpSocket::bind(if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.connect(address)?;
        socket.local_addr()
    };
    find_source().is_ok_and(|source| source.ip() == address.ip())
}

/// Checks the server of a URL like [`admit`], and begins a request to it. The request follows no redirect,
/// and trusts the machine's CAs and those in `ca_pem`.
pub(crate) async fn prepare_request(
    state: &State,
    rights: &Rights,
    stack: Option<&str>,
    method: Method,
    url: Url,
    ca_pem: &str,
) -> Result<RequestBuilder, OutgoingError> {
    let (Some(host), Some(port)) = (url.host_str(), url.port_or_known_default()) else {
        return Err(OutgoingError::Failed("the URL must begin with https:// or http://".to_owned()));
    };
    let Destination { host, pinned, .. } = admit(state, rights, stack, host, port).await?;
    let ca_pem = ca_pem.to_owned();
    let create = move || -> Result<RequestBuilder, HttpError> {
        let client = if pinned.is_empty() {
            create_internet_client(url.as_str(), &ca_pem, REQUEST_TIMEOUT)?
        } else {
            create_pinned_client(&host, &pinned, &ca_pem, REQUEST_TIMEOUT)?
        };
        Ok(client.request(method, url))
    };
    match tokio::task::spawn_blocking(create).await {
        Ok(request) => request.map_err(|error| OutgoingError::Failed(error.to_string())),
        Err(error) => Err(OutgoingError::Failed(error.to_string())),
    }
}

/// Returns the body of a response, as far as it arrives, and stops reading at about `limit` bytes.
pub(crate) async fn read_body(mut response: reqwest::Response, limit: usize) -> Vec<u8> {
    let mut body = Vec::new();
    // Errors are ignored, because the response's status is valid even if the body is incomplete.
    while body.len() < limit
        && let Ok(Some(chunk)) = response.chunk().await
    {
        body.extend_from_slice(&chunk);
    }
    body
}

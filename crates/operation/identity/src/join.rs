//! Joins a cluster with a join token: sends a certificate signing request to a controller, and saves the
//! certificate that the controller returns.

use std::sync::Arc;
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use rustls::ClientConfig;
use tonic::Code;
use wharf_proto::v1::identity_api_client::IdentityApiClient;
use wharf_proto::v1::{JoinRequest, JoinResponse, NodeDescription};

use crate::credentials::{Credentials, CredentialsError};
use crate::dial::{DialError, DialTarget, connect_with, format_attempts};
use crate::keys::{KeyAndRequest, KeyError};
use crate::role::Role;
use crate::store::{IdentityDirectory, StoreError};
use crate::tls::{TlsError, build_pinned_config};
use crate::token::JoinToken;

/// Timeout for the response. A majority of the controllers has to commit a join.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Description of a new member.
#[derive(Debug, Clone)]
pub struct JoinDetails {
    /// Requested role. The token must be for the same role.
    pub role: Role,
    /// Host name of the machine.
    pub name: String,
    /// Address (host:port) at which others reach a controller or registry; empty for other roles.
    pub advertise_address: String,
    /// Further host names and addresses for the certificate of a registry.
    pub names: Vec<String>,
    /// Description of an agent's node.
    pub description: Option<NodeDescription>,
    /// Feature level that a controller or an agent supports; 0 for other roles.
    pub level: u32,
}

/// Result of a successful join.
#[derive(Debug, Clone)]
pub struct JoinResult {
    /// New identity, which was saved already.
    pub credentials: Credentials,
    /// Raft id of a controller; 0 for other roles.
    pub raft_id: u64,
    /// Addresses of the cluster's controllers.
    pub controllers: Vec<String>,
}

/// Joins the token's cluster through the first controller that responds, and saves the new identity in the
/// directory.
///
/// All controllers get the same key and request, which are stored in the directory until a join succeeds.
/// Controllers can therefore recognise a member that repeats its request, even after a crash.
pub async fn join(
    addresses: &[String],
    token: &JoinToken,
    details: JoinDetails,
    directory: &IdentityDirectory,
) -> Result<JoinResult, JoinError> {
    if token.role != details.role {
        return Err(JoinError::WrongRole { requested: details.role, token: token.role });
    }
    // An earlier attempt may have left its key.
    let key = match directory.load_join_key()? {
        Some(key) => key,
        None => {
            let key = KeyAndRequest::generate()?;
            directory.save_join_key(&key)?;
            key
        }
    };
    // A new member has no CA certificate yet. The token contains the hash of the one to trust.
    let config = build_pinned_config(token.ca_hash)?;
    let request = JoinRequest {
        token_secret: token.secret.reveal(),
        csr_pem: key.csr_pem,
        role: details.role.to_string(),
        name: details.name,
        advertise_address: details.advertise_address,
        names: details.names,
        description: details.description,
        level: details.level,
    };
    let mut attempts = Vec::new();
    for address in addresses {
        let response = match send_join_request(address, Arc::clone(&config), request.clone()).await {
            Ok(response) => response,
            // The request itself is not acceptable, so the other controllers are not tried.
            Err(refused @ JoinError::Refused { .. }) => return Err(refused),
            Err(error) => {
                attempts.push(error);
                continue;
            }
        };
        // The controller has accepted the request. If its response is not valid, the others are not tried.
        let credentials = check_response(&response, &key.key_pem, token)
            .map_err(|reason| JoinError::Response { address: address.clone(), reason })?;
        directory.save(&credentials).map_err(JoinError::Save)?;
        // The key is now part of the saved identity, so the copy for repeated requests is no longer needed.
        directory.remove_join_key();
        return Ok(JoinResult { credentials, raft_id: response.raft_id, controllers: response.controllers });
    }
    Err(match attempts.len() {
        0 => DialError::NoAddress.into(),
        1 => attempts.remove(0),
        _ => JoinError::All { attempts },
    })
}

/// Joins as [`join`] does, and retries with growing delays for as long as a retry can succeed.
pub async fn join_with_retries(
    addresses: &[String],
    token: &JoinToken,
    details: &JoinDetails,
    directory: &IdentityDirectory,
) -> Result<JoinResult, JoinError> {
    // A cluster has few controllers, so their frequent retries cause little load.
    let (first_delay, max_delay) = match details.role {
        Role::Controller => (Duration::from_millis(250), Duration::from_secs(5)),
        _ => (Duration::from_secs(1), Duration::from_secs(15)),
    };
    let joined = (|| join(addresses, token, details.clone(), directory))
        .retry(ExponentialBuilder::new().with_min_delay(first_delay).with_max_delay(max_delay).without_max_times())
        .when(JoinError::is_retryable)
        .notify(|error, delay| {
            tracing::warn!(%error, retry_seconds = delay.as_secs_f32(), "cannot join the cluster yet; retrying");
        })
        .await?;
    tracing::info!(identity = %joined.credentials.identity(), "joined the cluster");
    Ok(joined)
}

/// Sends the request to one controller. An error status becomes `JoinError::Refused` if the request itself is
/// at fault, and `JoinError::Unavailable` otherwise.
async fn send_join_request(
    address: &str,
    config: Arc<ClientConfig>,
    request: JoinRequest,
) -> Result<JoinResponse, JoinError> {
    let channel = connect_with(address, DialTarget::anonymous(address, config)).await?;
    let mut client = IdentityApiClient::new(channel);
    let timed_out = || JoinError::Unavailable {
        address: address.to_owned(),
        message: format!("no response within {} s", RESPONSE_TIMEOUT.as_secs()),
    };
    let response =
        tokio::time::timeout(RESPONSE_TIMEOUT, client.join(request)).await.map_err(|_| timed_out())?;
    response.map(tonic::Response::into_inner).map_err(|status| {
        let address = address.to_owned();
        let message = status.message().to_owned();
        match status.code() {
            Code::Unauthenticated
            | Code::PermissionDenied
            | Code::InvalidArgument
            | Code::AlreadyExists
            | Code::FailedPrecondition => JoinError::Refused { address, message },
            _ => JoinError::Unavailable { address, message },
        }
    })
}

/// Returns the credentials in a response, after checking that they belong to our key, to the token's CA and
/// role, and to the member and cluster that the response names.
fn check_response(
    response: &JoinResponse,
    key_pem: &str,
    token: &JoinToken,
) -> Result<Credentials, InvalidResponse> {
    let credentials = Credentials::from_pem(&response.ca_pem, &response.cert_pem, key_pem)?;
    let identity = credentials.identity();
    if !credentials.trusts(token.ca_hash) {
        return Err(InvalidResponse::Authority);
    }
    if identity.role != token.role || identity.id != response.id || identity.cluster != response.cluster_id {
        return Err(InvalidResponse::Identity);
    }
    Ok(credentials)
}

/// Problem with the certificate in a controller's response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidResponse {
    /// The certificate does not match the key or the authority.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The CA whose hash is in the token is not among the CAs in the response.
    #[error("its authority is not the one that signed the controller's own certificate")]
    Authority,
    /// The certificate contains another identity.
    #[error("it was issued for another member")]
    Identity,
}

/// Reason why a join failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum JoinError {
    /// The token is for another role. No request was sent.
    #[error(
        "this is a token for {}, not for {}; `wharf token show --role {requested}` prints the right one",
        .token.with_article(), .requested.with_article()
    )]
    WrongRole {
        /// Requested role.
        requested: Role,
        /// Role that the token is for.
        token: Role,
    },
    /// There is no trusted connection.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The controller rejected the request.
    #[error("the controller at {address} refused: {message}")]
    Refused { address: String, message: String },
    /// The controller cannot handle the request now.
    #[error("the controller at {address} cannot handle the request: {message}")]
    Unavailable { address: String, message: String },
    /// The certificate in the response cannot be used.
    #[error("the controller at {address} sent a certificate that cannot be used: {reason}")]
    Response { address: String, reason: InvalidResponse },
    /// No key could be generated.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// TLS could not be set up.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The join succeeded, but the identity could not be saved.
    #[error("joined, but the new identity could not be saved: {0}")]
    Save(StoreError),
    /// The key for the request could not be saved or read.
    #[error(transparent)]
    Directory(#[from] StoreError),
    /// Several controllers were tried, and none accepted the join request.
    #[error("cannot join through any controller:{}", format_attempts(.attempts))]
    All { attempts: Vec<JoinError> },
}

impl JoinError {
    /// Returns `true` if the same call may succeed later with the same token and addresses. Callers then
    /// repeat it.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Dial(DialError::Unreachable { .. }) | Self::Unavailable { .. } => true,
            Self::All { attempts } => attempts.iter().any(Self::is_retryable),
            _ => false,
        }
    }
}

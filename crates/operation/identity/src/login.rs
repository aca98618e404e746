//! Client for the calls that need no certificate: it lists a cluster's identity providers, and exchanges a
//! proof of identity (such as a token or a one-time code) for a certificate. It trusts the controllers by the
//! CA hash in the cluster's URL.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use wharf_proto::v1::authenticate_request::Proof;
use wharf_proto::v1::identity_api_client::IdentityApiClient;
use wharf_proto::v1::{AuthenticateRequest, ListProvidersRequest, PublicProvider};

use crate::cluster_url::ClusterUrl;
use crate::credentials::{Credentials, CredentialsError};
use crate::dial::{DialError, DialTarget, connect_with};
use crate::keys::{KeyAndRequest, KeyError};
use crate::tls::{TlsError, build_pinned_config};
use crate::unreachable::{explain_unreachable, limit_first_connection};

/// Time after which the next controller is tried in parallel. A machine that is down does not respond at all,
/// so waiting for its error would take the whole connect timeout.
const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Delay before a call is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Result of a login.
#[derive(Debug, Clone)]
pub struct LoggedIn {
    /// New certificate with its key.
    pub credentials: Credentials,
    /// Name of the account.
    pub account: String,
    /// Roles of the account, as text.
    pub roles: String,
    /// Addresses of the cluster's controllers.
    pub controllers: Vec<String>,
    /// Reasons why the name or the roles may differ from what the user expects.
    pub warnings: Vec<String>,
}

/// Client of the methods that need no certificate.
#[derive(Debug, Clone)]
pub struct LoginClient {
    /// Cluster to call.
    pub cluster: ClusterUrl,
    /// Timeout of a call, including its retries.
    pub timeout: Duration,
}

impl LoginClient {
    /// Returns the OpenID Connect providers with which people and CI jobs can log in.
    pub async fn list_providers(&self) -> Result<Vec<PublicProvider>, LoginError> {
        let send = |mut api: IdentityApiClient<Channel>| async move {
            api.list_providers(ListProvidersRequest {}).await
        };
        Ok(self.call_with_retries(send).await?.providers)
    }

    /// Creates a key, and exchanges `proof` for a certificate of that key. All retries send the same key, so
    /// that the controllers do not count a retry as the second use of a one-time code.
    pub async fn authenticate(&self, proof: Proof) -> Result<LoggedIn, LoginError> {
        let key = KeyAndRequest::generate()?;
        let request = &AuthenticateRequest { csr_pem: key.csr_pem, proof: Some(proof) };
        let response =
            self.call_with_retries(|mut api| async move { api.authenticate(request.clone()).await }).await?;
        Ok(LoggedIn {
            credentials: Credentials::from_pem(&response.ca_pem, &response.cert_pem, &key.key_pem)?,
            account: response.account,
            roles: response.roles,
            controllers: response.controllers,
            warnings: response.warnings,
        })
    }

    /// Connects to a controller and calls `send` with the connection. Retries until the timeout for as long
    /// as the error is `LoginError::Unavailable`, but gives up sooner if it never gets a connection.
    async fn call_with_retries<T, F>(
        &self,
        send: impl Fn(IdentityApiClient<Channel>) -> F,
    ) -> Result<T, LoginError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let started = Instant::now();
        let deadline = started + self.timeout;
        let mut has_connected = false;
        let mut addresses = self.cluster.addresses.clone();
        let mut last_error =
            LoginError::Unavailable(format!("no controller responded within {:?}", self.timeout));
        loop {
            let attempt_started = Instant::now();
            let attempt = async {
                let channel = self.connect(&addresses).await?;
                has_connected = true;
                let response = send(IdentityApiClient::new(channel)).await?;
                Ok(response.into_inner())
            };
            match timeout_at(deadline, attempt).await {
                Err(_elapsed) => return Err(last_error),
                Ok(Err(error @ LoginError::Unavailable(_))) => last_error = error,
                Ok(result) => return result,
            }
            let end_of_next_attempt = started.elapsed() + RETRY_DELAY + attempt_started.elapsed();
            if !has_connected && end_of_next_attempt > limit_first_connection(self.timeout) {
                return Err(last_error);
            }
            // The next attempt starts with another controller, because this controller may accept connections
            // while it is partitioned from the others.
            if !addresses.is_empty() {
                addresses.rotate_left(1);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Connects to the first controller that responds. The attempts run concurrently, and each starts
    /// `NEXT_ATTEMPT_DELAY` after the previous one.
    async fn connect(&self, addresses: &[String]) -> Result<Channel, LoginError> {
        let config = build_pinned_config(self.cluster.ca_hash)?;
        let mut attempts = JoinSet::new();
        for (position, address) in (0..).zip(addresses.iter().cloned()) {
            let target = DialTarget::anonymous(&address, config.clone());
            attempts.spawn(async move {
                sleep(NEXT_ATTEMPT_DELAY * position).await;
                connect_with(&address, target).await
            });
        }
        let mut errors = Vec::new();
        while let Some(attempt) = attempts.join_next().await {
            match attempt {
                Ok(Ok(channel)) => return Ok(channel),
                Ok(Err(error)) => errors.push(error),
                Err(panic) => errors.push(DialError::Setup { reason: panic.to_string() }),
            }
        }
        Err(combine_errors(&errors))
    }
}

/// Combines the errors of all connection attempts. If any controller was unreachable, a retry may succeed, so
/// the result is `Unavailable`. Otherwise it is `Refused`.
fn combine_errors(errors: &[DialError]) -> LoginError {
    let describe = |error: &DialError| match error {
        DialError::OtherCluster { address } => format!(
            "the controller at {address} belongs to another cluster, or the cluster has a new certificate authority: ask an admin \
             for a new code, token or URL"
        ),
        other => other.to_string(),
    };
    let message = errors.iter().map(describe).collect::<Vec<_>>().join("; ");
    match errors {
        [] => LoginError::Refused(DialError::NoAddress.to_string()),
        _ if errors.iter().any(|error| matches!(error, DialError::Unreachable { .. })) => {
            LoginError::Unavailable(match explain_unreachable(errors) {
                Some(advice) => format!("{message}\n{advice}"),
                None => message,
            })
        }
        _ => LoginError::Refused(message),
    }
}

/// Reason why a login failed.
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// No controller can handle the request now.
    #[error("{0}")]
    Unavailable(String),
    /// Another attempt would fail, too.
    #[error("{0}")]
    Refused(String),
    /// The certificate in the response cannot be used.
    #[error("the controller sent a certificate that cannot be used: {0}")]
    Response(#[from] CredentialsError),
    /// No key could be generated.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// TLS could not be set up.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl From<Status> for LoginError {
    fn from(status: Status) -> Self {
        let message = status.message().to_owned();
        match status.code() {
            Code::Unavailable | Code::ResourceExhausted => Self::Unavailable(message),
            // A status with a source was created by this client, because the connection broke.
            _ if std::error::Error::source(&status).is_some() => Self::Unavailable(message),
            _ => Self::Refused(message),
        }
    }
}

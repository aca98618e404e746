//! Login methods, with which `wharf` gets a client certificate without an existing one. A *provider* is an
//! OpenID Connect provider that the cluster trusts, and a *job* is a job of a CI system.
//!
//! * `environment`: logins that environment variables request, which store no file
//! * `jobs`: the identity tokens of CI jobs
//! * `provider`: the login of a person, in one of two flows: `browser` or `device`

mod browser;
mod device;
mod environment;
mod jobs;
mod provider;

pub use environment::{CLUSTER_VARIABLE, EnvironmentLogin};
pub use jobs::JobTokens;
pub use provider::{Flow, ask_person};

use crate::failure::{Failure, Result};
use std::time::Duration;
use wharf_identity::{ClusterUrl, LoggedIn, LoginClient, LoginError};
use wharf_proto::v1::PublicProvider;

impl From<LoginError> for Failure {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Unavailable(message) => Failure::unreachable(message),
            other => Failure::failed(other.to_string()),
        }
    }
}

/// Values of the options that all commands have.
#[derive(Clone, Copy)]
pub struct GlobalOptions<'a> {
    /// Context that the user has named.
    pub context: Option<&'a str>,
    /// Addresses from `--controller`, which replace the known ones; empty without that option.
    pub controllers: &'a [String],
    /// Timeout of a call.
    pub timeout: Duration,
}

impl GlobalOptions<'_> {
    /// Returns a client for logins to a cluster.
    pub fn create_login_client(&self, mut cluster: ClusterUrl) -> LoginClient {
        if !self.controllers.is_empty() {
            cluster.addresses = self.controllers.to_vec();
        }
        LoginClient { cluster, timeout: self.timeout }
    }
}

/// Returns the addresses through which a login went, and then the addresses of the other controllers.
pub fn list_addresses(client: &LoginClient, logged_in: &LoggedIn) -> Vec<String> {
    let known = &client.cluster.addresses;
    known
        .iter()
        .chain(logged_in.controllers.iter().filter(|address| !known.contains(address)))
        .cloned()
        .collect()
}

/// Returns the cluster's providers for jobs or for people: the named one, or all. There is at least one.
///
/// # Errors
/// If there is none, or the cluster does not respond.
pub async fn find_providers(
    client: &LoginClient,
    for_jobs: bool,
    name: Option<&str>,
) -> Result<Vec<PublicProvider>> {
    let mut providers = client.list_providers().await?;
    providers
        .retain(|provider| provider.for_jobs == for_jobs && name.is_none_or(|name| name == provider.name));
    if providers.is_empty() {
        let name = name.map(|name| format!(" {name}")).unwrap_or_default();
        let users = if for_jobs { "jobs" } else { "people" };
        return Err(Failure::not_found(format!(
            "the cluster has no provider{name} for {users}; an admin adds one with: wharf auth provider add"
        )));
    }
    Ok(providers)
}

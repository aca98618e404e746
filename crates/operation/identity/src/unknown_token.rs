//! Checks the join token in the configuration of a member that already has an identity.
//!
//! A token contains the hash of a CA. If the member does not know this CA, either the token belongs to
//! another cluster, or the member was offline when a rotation of its own cluster's CA began. To tell these
//! cases apart, the member connects to each controller twice: with its stored credentials, and trusting only
//! the token's CA. If both succeed, the token is of the same cluster.

use tokio::task::JoinSet;
use tracing::warn;

use crate::credentials::{Credentials, CredentialsCell};
use crate::dial::{DialError, DialTarget, connect, connect_with};
use crate::store::{IdentityDirectory, StoreError};
use crate::tls::build_pinned_config;
use crate::token::{CaHash, JoinToken};

/// Returns whether a token cannot be used together with the stored identity. The outcomes are:
///
/// * false if the token's CA is a current or former CA of the member's cluster
/// * false if any controller at `addresses` passes both connection attempts
/// * otherwise true if an attempt fails because of a certificate: the token is of another cluster, or the
///   identity has expired or has missed a whole rotation
/// * otherwise false, with a warning: no controller is reachable, and the member must keep working without
///   controllers
pub async fn is_foreign_token(
    token: &JoinToken,
    stored: &Credentials,
    directory: &IdentityDirectory,
    addresses: &[String],
) -> Result<bool, StoreError> {
    if directory.has_known_authority(stored, token.ca_hash)? {
        return Ok(false);
    }
    let mut attempts = JoinSet::new();
    for address in addresses {
        attempts.spawn(connect_with_both(
            address.clone(),
            CredentialsCell::new(stored.clone()),
            token.ca_hash,
        ));
    }
    let mut is_foreign = false;
    while let Some(attempt) = attempts.join_next().await {
        match attempt {
            Ok(Ok(())) => return Ok(false),
            // With an expired certificate (`Expired`), the member cannot check the token. The token then
            // counts as foreign, or the member would join again in whatever cluster the token belongs to.
            Ok(Err(DialError::Tls { .. } | DialError::OtherCluster { .. } | DialError::Expired { .. })) => {
                is_foreign = true;
            }
            // Other failures, such as an unreachable controller, say nothing about the token.
            Ok(Err(_)) | Err(_) => {}
        }
    }
    if !is_foreign {
        warn!(
            identity = %stored.identity(),
            "the join token names an unknown certificate authority, and no controller can tell whether it is of this cluster; \
             ignoring the token"
        );
    }
    Ok(is_foreign)
}

/// Connects to a controller twice: with the member's credentials, and trusting only the token's CA. Both
/// succeed if the member and the token belong to this controller's cluster.
async fn connect_with_both(address: String, own: CredentialsCell, token_ca: CaHash) -> Result<(), DialError> {
    connect(&address, &own).await?;
    let config =
        build_pinned_config(token_ca).map_err(|error| DialError::Setup { reason: error.to_string() })?;
    connect_with(&address, DialTarget::anonymous(&address, config)).await.map(drop)
}

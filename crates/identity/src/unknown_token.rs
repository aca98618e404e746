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

/// Returns whether a token cannot be used together with a stored identity: the token is of another cluster,
/// or the identity has missed a whole rotation. If no controller at `addresses` is reachable, the result is
/// false, because the member must keep working without controllers.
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
            // `Expired` also counts, because an expired identity would be replaced by an identity in whatever
            // cluster the token belongs to.
            Ok(Err(DialError::Tls { .. } | DialError::OtherCluster { .. } | DialError::Expired { .. })) => {
                is_foreign = true;
            }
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

/// Succeeds if a controller has certificates of the member's authority and of the token's.
async fn connect_with_both(address: String, own: CredentialsCell, token_ca: CaHash) -> Result<(), DialError> {
    connect(&address, &own).await?;
    let config =
        build_pinned_config(token_ca).map_err(|error| DialError::Setup { reason: error.to_string() })?;
    connect_with(&address, DialTarget::anonymous(&address, config)).await.map(drop)
}

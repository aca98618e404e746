//! Checks the join token of a member that already has an identity. A member that was off when a rotation of
//! the authority began does not know the authority in the current token, just as if the token belonged to
//! another cluster.

use tokio::task::JoinSet;
use tracing::warn;

use crate::credentials::{Credentials, CredentialsCell};
use crate::dial::{DialError, DialTarget, connect, connect_with};
use crate::store::{IdentityDirectory, StoreError};
use crate::tls::build_pinned_config;
use crate::token::{CaHash, JoinToken};

/// Returns whether a token cannot be used together with a stored identity: it is of another cluster, or the
/// identity has missed a whole rotation. The controllers at `addresses` decide. Without their answer, the
/// member keeps its identity, because it has to work without controllers.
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
            // An expired identity would be replaced by one of whatever cluster the token belongs to.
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
async fn connect_with_both(address: String, own: CredentialsCell, of_token: CaHash) -> Result<(), DialError> {
    connect(&address, &own).await?;
    let config =
        build_pinned_config(of_token).map_err(|error| DialError::Setup { reason: error.to_string() })?;
    connect_with(&address, DialTarget::anonymous(&address, config)).await.map(drop)
}

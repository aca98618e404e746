//! Identity of this node in the cluster: loaded from the data directory, or obtained by joining.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use wharf_identity::{
    Credentials, IdentityDirectory, JoinDetails, JoinToken, Role, is_foreign_token, join_with_retries,
};
use wharf_proto::v1::NodeDescription;

const DIRECTORY: &str = "identity";

/// Identity of this node, with what is needed to renew it.
pub struct NodeIdentity {
    /// Certificate and key.
    pub credentials: Credentials,
    /// Directory that contains the certificate and the key.
    pub directory: IdentityDirectory,
    /// Controllers of the cluster, if the node has just joined. Otherwise, the caller uses the addresses that
    /// it has stored.
    pub controllers: Vec<String>,
}

/// Returns the directory that contains the identity.
pub(crate) fn identity_dir(data_dir: &Path) -> PathBuf {
    data_dir.join(DIRECTORY)
}

/// Loads the stored identity, or joins the cluster if there is none or its certificate has expired. Retries
/// for as long as no controller can be reached.
///
/// # Errors
/// If the node cannot join, or the stored identity cannot be used.
pub(crate) async fn load_or_join(
    data_dir: &Path,
    controller_addresses: &[String],
    token: Option<&JoinToken>,
    description: NodeDescription,
) -> Result<NodeIdentity> {
    let directory = IdentityDirectory::new(identity_dir(data_dir));
    let mut join_reason = "this node has not joined a cluster yet".to_owned();
    if let Some(stored) = directory.load()? {
        if let Some(token) = token
            && is_foreign_token(token, &stored, &directory, controller_addresses).await?
        {
            bail!(
                "{} holds an identity of another cluster than the join token, or one that has missed a whole rotation of the \
                 certificate authority. To stay in the cluster of this identity, start without the token. After a missed rotation, \
                 remove only this directory: the volumes stay, the node joins as a new one, and `wharf node replace` assigns them \
                 to it. To move to another cluster, run `wharf-agent reset`, which asks before it deletes volumes",
                directory.path().display()
            );
        }
        if !stored.is_expired(SystemTime::now()) {
            return Ok(NodeIdentity { credentials: stored, directory, controllers: Vec::new() });
        }
        join_reason = format!("the certificate in {} has expired", directory.path().display());
    }
    let token = match token {
        Some(token) if !controller_addresses.is_empty() => token,
        _ => bail!(
            "{join_reason}: give --join with HOST:PORT of a controller, and a token from \
             `wharf token show --role agent`"
        ),
    };
    let details = JoinDetails {
        role: Role::Agent,
        name: description.hostname.clone(),
        // Only controllers and registries state an address or further names.
        advertise_address: String::new(),
        names: Vec::new(),
        description: Some(description),
        level: wharf_model::level::Level::NEWEST.0.into(),
    };
    let joined = join_with_retries(controller_addresses, token, &details, &directory)
        .await
        .context("cannot join the cluster")?;
    Ok(NodeIdentity { credentials: joined.credentials, directory, controllers: joined.controllers })
}

//! Joins a cluster: gets a certificate with a join token, then creates an empty log that the leader fills.

use anyhow::Result;

use crate::{
    base::{data_dir::DataDir, settings::Settings},
    core::credentials::get_controller_id,
    raft::{self, LogStore},
};
use wharf_identity::{Credentials, JoinDetails, JoinToken, Role, join_with_retries};

/// Joins through one of `addresses`, and retries as long as a retry can succeed.
///
/// # Errors
/// When this controller is rejected, or its certificate cannot be saved.
pub(crate) async fn join_cluster(
    settings: &Settings,
    data_dir: &DataDir,
    addresses: &[String],
    token: &JoinToken,
) -> Result<Credentials> {
    // A certificate without a log normally means that the log was lost, and the next start would refuse to
    // run (`start.rs`). If this start is interrupted before `create_log`, this marker file tells the next
    // start that the log has never existed, and may be created.
    data_dir.join_marker().write(b"")?;
    let details = JoinDetails {
        role: Role::Controller,
        name: settings.name.clone(),
        advertise_address: settings.advertise.clone(),
        // Only registries have further host names, and only agents describe their machine.
        names: Vec::new(),
        description: None,
        level: u32::from(settings.max_feature_level.0),
    };
    Ok(join_with_retries(addresses, token, &details, &data_dir.identity()).await?.credentials)
}

/// Creates the empty log of a controller that has joined.
///
/// # Errors
/// When the log cannot be created.
pub fn create_log(data_dir: &DataDir, store: &LogStore, credentials: &Credentials) -> Result<()> {
    let id = get_controller_id(credentials)?;
    if store.id()?.is_none() {
        raft::join(store, id.0)?;
    }
    Ok(data_dir.join_marker().remove()?)
}

//! Replaces the contents of a data directory with a staged backup, which is a verified copy in that
//! directory.
//!
//! This also writes *contexts* for the restored cluster. A context is a configuration file of the `wharf`
//! command, with the controllers' addresses and an admin's certificate and key.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{RestoreError, VerifiedBackup};
use crate::{
    access::audit,
    base::{
        clock,
        data_dir::DataDir,
        settings::{Settings, StartMode},
    },
    core::{
        authority::{CONTEXT_NAME, parse_authority},
        credentials::{issue_admin_credentials, issue_controller_credentials},
    },
    raft::{LogStore, choose_recovery_term, replace_log, storage::LogPosition},
};
use wharf_codec::encode_snapshot;
use wharf_identity::{Authority, ClientContext, Credentials, VaultKey};
use wharf_replicated::{
    command::{Command, Envelope},
    state::{ACTIVATE_COMMAND, RecoveryController},
};
use wharf_units::format_utc;

/// Replaces the contents of the data directory with the files of a new controller of the restored cluster.
/// Returns its credentials.
pub(super) fn install(
    settings: &Settings,
    data_dir: &DataDir,
    store: &LogStore,
    staged: VerifiedBackup,
) -> Result<Credentials> {
    let VerifiedBackup { backup, mut state } = staged;
    let no_cluster = || RestoreError::NoCluster(data_dir.staged_backup().path().to_owned());
    let info = state.cluster().ok_or_else(no_cluster)?;
    let authority = parse_authority(info).map_err(RestoreError::Authority)?;
    // This must come before the controller's credentials are replaced, because `write_contexts` learns from
    // the old credentials which cluster is being replaced.
    write_contexts(settings, data_dir, &authority)?;

    let now = clock::now();
    // This controller is the only member, so the cluster can use the highest feature level that it supports.
    //
    // The level is raised before `recover_with`. From level 4 on, `recover_with` makes nodes report their
    // existing volumes before they get tasks. Otherwise a task could start with an empty volume although its
    // data exists.
    let raise = Command::RaiseLevel { to: settings.max_feature_level };
    // The command is rejected if the cluster already has this level.
    let _ = state.execute(&Envelope { at: now, request: None, command: raise, audit: None });
    let command = Command::RecordAudit { entries: vec![audit::describe("cluster.restore", "")] };
    // This command is never rejected.
    let _ = state.execute(&Envelope { at: now, request: None, command, audit: None });
    let recovery_controller =
        RecoveryController::New { name: settings.name.clone(), address: settings.advertise.clone() };
    // This replaces all controllers in the state by this one, which gets a new id.
    let id = state.recover_with(&recovery_controller, now).ok_or_else(no_cluster)?;
    // The new log starts one index after the backup, because the state has changed since. Its term is higher
    // than any that a controller of the old cluster can have reached.
    let position =
        LogPosition { index: backup.header.index + 1, term: choose_recovery_term(backup.header.term, now.0) };
    replace_log(store, id.0, position, |to| encode_snapshot(&state, to))?;

    let credentials = issue_controller_credentials(&authority, id, settings)?;
    data_dir.identity().save(&credentials)?;
    // The key is empty if the cluster had none yet.
    if !backup.vault.0.is_empty() {
        let saved = VaultKey::from_bytes(&backup.vault.0).and_then(|key| key.save(&data_dir.vault_key()));
        saved.context("cannot save the key that encrypts secrets")?;
    }
    // These files mark an interrupted bootstrap or join, which the restore replaces.
    data_dir.init_command_file().remove()?;
    data_dir.join_marker().remove()?;
    // If the controller is started again with the same `--restore FILE`, the checksum shows that this backup
    // was restored.
    data_dir.restored_checksum().write(&backup.checksum)?;
    // Deleted last: after a crash, this file makes the next start repeat the restore.
    data_dir.staged_backup().remove()?;
    tracing::warn!(
        cluster = authority.cluster(),
        controller = %id,
        taken = %format_utc(clock::to_system_time(backup.header.taken_at)),
        index = backup.header.index,
        "restored the cluster from a backup; changes after that time are lost"
    );
    tracing::warn!("the cluster is silent; if its original is gone, run: {ACTIVATE_COMMAND}");
    Ok(credentials)
}

/// Writes an admin's context of the restored cluster to the files in the settings. The file in the data
/// directory is always overwritten. Another file is overwritten only if its context belongs to the restored
/// cluster, or to the cluster that the backup replaces. If a file is kept, the context is also written to the
/// data directory.
fn write_contexts(settings: &Settings, data_dir: &DataDir, authority: &Authority) -> Result<()> {
    let default_path = data_dir.admin_context();
    let mut paths: Vec<PathBuf> = match &settings.start {
        StartMode::Bootstrap { contexts } | StartMode::Restore { contexts, .. } => contexts.clone(),
        // These modes name no files. The backup comes from `wharf restore`, which works in every mode.
        StartMode::Join { .. } | StartMode::Existing { .. } => vec![default_path.clone()],
    };
    // The controller's old credentials name the cluster that the backup replaces, if there is one.
    let previous_credentials = data_dir.identity().load().ok().flatten();
    let previous_cluster = previous_credentials.as_ref().map(|previous| previous.identity().cluster.as_str());
    let is_replaceable = |path: &Path| {
        // A missing file may be written. An existing file that is not a readable context is kept.
        let Ok(existing_context) = ClientContext::load(path) else { return !path.exists() };
        existing_context.credentials().is_ok_and(|credentials| {
            let cluster = credentials.identity().cluster.as_str();
            cluster == authority.cluster() || Some(cluster) == previous_cluster
        })
    };
    let credentials = issue_admin_credentials(authority, &settings.name)?;
    let context = ClientContext::new(CONTEXT_NAME, vec![settings.advertise.clone()], &credentials);
    let path_count = paths.len();
    paths.retain(|path| *path == default_path || is_replaceable(path));
    if paths.len() < path_count {
        tracing::warn!("kept a context of another cluster; run `wharf context add` to add the new one");
        paths.push(default_path.clone());
    }
    for path in paths {
        context.save(&path)?;
        tracing::info!(path = %path.display(), "wrote an admin's context of the restored cluster");
    }
    Ok(())
}

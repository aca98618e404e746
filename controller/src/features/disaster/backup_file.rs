//! Writes the backup file of a state, for a client or for the cluster's repository.

use std::io::{self, Write};

use tonic::Status;

use crate::{base::clock, core::Core, peers::transport::OWN_VERSION};
use wharf_codec::{
    backup::{BackupWriter, Header, SecretsKey},
    encode_snapshot,
};
use wharf_replicated::state::State;

/// Returns the header for the state at a log index. It includes the key that encrypts secrets.
pub(crate) fn create_header(core: &Core, state: &State, index: u64) -> Result<Header, Status> {
    let term = core.raft.status().borrow().term;
    Ok(Header { vault: find_vault_key(core, state)?, ..describe_state(state, index, term)? })
}

/// Writes a complete backup. This blocks, so it must not run on an async thread.
pub(crate) fn write_backup(out: impl Write, header: &Header, state: &State) -> io::Result<()> {
    let mut writer = BackupWriter::start(out, header)?;
    encode_snapshot(state, &mut writer)?;
    writer.finish().map(drop)
}

/// Returns the key that encrypts secrets. A restored cluster needs it to decrypt them. The key is empty if
/// the cluster has none yet.
fn find_vault_key(core: &Core, state: &State) -> Result<SecretsKey, Status> {
    if state.cluster().is_none_or(|info| info.vault.is_empty()) {
        return Ok(SecretsKey::default());
    }
    Ok(SecretsKey(core.vault.key_for_stored_data(state)?.bytes().to_vec()))
}

/// Returns a backup's header, without the key that encrypts secrets.
fn describe_state(state: &State, index: u64, term: u64) -> Result<Header, Status> {
    let info = state
        .cluster()
        .ok_or_else(|| Status::unavailable("the cluster is still being created; try again"))?;
    Ok(Header {
        cluster: info.id.clone(),
        taken_at: clock::now(),
        index,
        term,
        version: OWN_VERSION.to_owned(),
        controllers: state.controllers().count() as u64,
        nodes: state.nodes().count() as u64,
        stacks: state.stacks().count() as u64,
        services: state.services().count() as u64,
        tasks: state.tasks().count() as u64,
        vault: SecretsKey::default(),
    })
}

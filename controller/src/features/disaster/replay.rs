//! Computes the cluster's state from the log of a stopped controller, for `wharf-controller inspect` and
//! `--recover`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::{
    base::data_dir::LOG_FILE,
    raft::{LogItem, LogMembers, OfflineLog},
};
use wharf_codec::{decode_command, decode_snapshot};
use wharf_model::level::Level;
use wharf_replicated::state::State;

/// Returns the path of the log in a data directory, or an error if there is none.
pub(super) fn find_log(data_dir: &Path) -> Result<PathBuf> {
    let path = data_dir.join(LOG_FILE);
    let shown = data_dir.display();
    ensure!(
        path.exists(),
        "no controller data in {shown}; use --data-dir to name the controller's data directory"
    );
    Ok(path)
}

/// Returns the state and the Raft members at the end of the log, including entries that may not be committed.
///
/// Snapshots and entries name the feature level that their reader must support. All levels that this program
/// knows are accepted (`Level::NEWEST`).
///
/// # Errors
/// When the log cannot be read or decoded.
pub fn replay(log: &OfflineLog<'_>) -> Result<(State, LogMembers)> {
    let mut state = State::default();
    let members = log.read(|item| {
        match item {
            LogItem::Snapshot(from) => {
                state = decode_snapshot(from, Level::NEWEST).context("cannot read the snapshot")?;
            }
            LogItem::Command { index, bytes } => {
                let envelope = decode_command(bytes, Level::NEWEST)
                    .with_context(|| format!("cannot read log entry {index}"))?;
                // Some commands were rejected when they were applied, and are rejected here again.
                let _ = state.execute(&envelope);
            }
        }
        anyhow::Ok(())
    })?;
    Ok((state, members))
}

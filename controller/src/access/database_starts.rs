//! Lets the servers of databases start one after the other. The check for a second server reads the state, so
//! two commands at once would both pass it. So a command keeps its *turn* until the state shows its result.
//! The start of an existing container needs none: its node refuses a second server, and for other nodes a
//! stopped container counts as running.

use std::sync::Arc;

use tokio::sync::OwnedMutexGuard;
use tonic::Status;

use crate::core::Core;
use wharf_leader::data_effects::find_second_server;
use wharf_replicated::command::Command;

/// Exclusive right to start the server of a database.
pub(super) struct Turn {
    core: Arc<Core>,
    /// Log index at the end of the previous turn.
    last_index: OwnedMutexGuard<u64>,
}

impl Turn {
    /// Waits for the turn of a command.
    pub(super) async fn take(core: &Arc<Core>) -> Turn {
        Turn { core: core.clone(), last_index: core.database_starts.clone().lock_owned().await }
    }

    /// Refuses a command whose second server its first check could not see. That check has seen the log
    /// up to `checked_index`. Without a start since then, the user has accepted any second server.
    pub(super) fn check_again(&self, checked_index: u64, command: &Command) -> Result<(), Status> {
        if *self.last_index > checked_index
            && let Some(data) = find_second_server(&self.core.published.state(), command)
        {
            return Err(Status::failed_precondition(format!(
                "another server of the same database has just started on {data}, and two servers would damage \
                 it; nothing was changed. Stop that server, and repeat the command"
            )));
        }
        Ok(())
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *self.last_index = self.core.published.view().index;
    }
}

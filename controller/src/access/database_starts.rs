//! Lets the servers of databases start one after the other. The check for a second server reads the state, so
//! two starts at once would both pass it. So a start keeps its *turn* until the state shows its result.
//! Each node checks its own starts again, but does not see a server on another node with shared data.

use std::{sync::Arc, time::Duration};

use tokio::sync::OwnedMutexGuard;
use tonic::Status;

use crate::core::Core;
use wharf_leader::data_effects::{find_second_server, is_serving, serves_mounted_database};
use wharf_model::{Task, ids::TaskId};
use wharf_replicated::{command::Command, state::State};

/// Longest time that the start of a container keeps its turn without a report of its node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

/// Exclusive right to start the server of a database.
pub(crate) struct Turn {
    core: Arc<Core>,
    /// Log index at the end of the previous turn.
    last_index: OwnedMutexGuard<u64>,
    /// Container to start, as it was before.
    container: Option<Task>,
}

impl Turn {
    /// Waits for the turn of a command.
    pub(super) async fn take(core: &Arc<Core>) -> Turn {
        Turn {
            core: core.clone(),
            last_index: core.database_starts.clone().lock_owned().await,
            container: None,
        }
    }

    /// Waits for the turn of an existing container. Returns `None` if it needs none.
    pub(crate) async fn take_for_container(core: &Arc<Core>, task: TaskId) -> Option<Turn> {
        find_stopped_server(&core.published.state(), task)?;
        let mut turn = Turn::take(core).await;
        turn.container = Some(find_stopped_server(&core.published.state(), task)?);
        Some(turn)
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

    /// Keeps the turn until the container's node has reported its start or its failure.
    pub(crate) fn keep_until_reported(self) {
        tokio::spawn(async move {
            let Some(before) = &self.container else { return };
            let mut changes = self.core.published.subscribe();
            let is_unchanged = || {
                self.core.published.state().task(before.id).is_some_and(|task| task.status == before.status)
            };
            let reported = async { while is_unchanged() && changes.next().await.is_some() {} };
            // The start was given up, or the node is cut off. It still refuses a second server of its own.
            let _ = tokio::time::timeout(REPORT_TIMEOUT, reported).await;
            drop(self);
        });
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *self.last_index = self.core.published.view().index;
    }
}

/// Returns the task of a standalone container with the server of a database, unless that runs.
fn find_stopped_server(state: &State, id: TaskId) -> Option<Task> {
    let task = state.task(id)?;
    let service = state.service(task.service)?;
    (service.is_standalone() && serves_mounted_database(&service.spec) && !is_serving(task))
        .then(|| Task::clone(task))
}

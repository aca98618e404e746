//! Keeps track of the commands that users run in containers (`docker exec`), for two purposes:
//!
//! * Later requests refer to a command by its id, for example to resize its terminal.
//! * A command has to end when its *owner*, the account that has started it, loses access. So the agent can
//!   list the owners of all running commands.

use std::sync::Arc;

use wharf_model::ids::TaskId;
use wharf_proto::v1::OwnedCommand;
use wharf_runtime::interactive::Process;

use super::Worker;

impl Worker {
    /// Notes that a command was started in a task, so that `list_owned_commands` examines the task.
    pub(crate) fn mark_entered(&self, task: TaskId) {
        self.entered_tasks.lock().insert(task);
    }

    /// Lists the owners of running commands, with their tasks.
    pub(crate) async fn list_owned_commands(&self) -> Vec<OwnedCommand> {
        let entered = self.entered_tasks.lock().clone();
        let mut commands = Vec::new();
        for task in entered {
            // The mark is removed before the listing, and set again below if commands are found. So the mark
            // of a command that starts during the listing is not lost.
            self.entered_tasks.lock().remove(&task);
            match self.runtime().list_command_owners(&task.to_string()).await {
                Ok(owners) if owners.is_empty() => continue,
                Ok(owners) => commands
                    .extend(owners.into_iter().map(|owner| OwnedCommand { task: task.to_string(), owner })),
                Err(error) => tracing::debug!(%task, %error, "cannot list the commands in a container"),
            }
            self.mark_entered(task);
        }
        commands
    }

    /// Makes a command available to [`Self::find_exec`] under the `id` that the user has chosen. Only the
    /// connection of the user who started the command keeps `process` alive. Once this connection has ended,
    /// the command is not found any more.
    pub(crate) fn register_exec(&self, task: TaskId, id: String, process: &Arc<dyn Process>) {
        if let Some(entry) = self.tasks.lock().get_mut(&task) {
            // Forget the commands whose connections have ended.
            entry.execs.retain(|_, process| process.strong_count() > 0);
            entry.execs.insert(id, Arc::downgrade(process));
        }
    }

    /// Returns a command that a user runs in a container, by the id that the user has chosen. Returns `None`
    /// if there is no such command, or no longer.
    pub(crate) fn find_exec(&self, task: TaskId, id: &str) -> Option<Arc<dyn Process>> {
        self.tasks.lock().get(&task)?.execs.get(id)?.upgrade()
    }
}

//! Ends the commands that a client runs in containers (`docker exec`) when the client loses access.
//!
//! A command can outlive its connection. So its node stores a text that names the client, the command's
//! *owner*, and the leader checks whether that owner still has access.

use crate::access::gate::{Actor, Caller};
use wharf_model::{HolderRole, Task};
use wharf_replicated::{
    access::{Action, Rights, find_service_owner},
    state::State,
};

/// Returns the owner of a client's commands: `account ID`, or `admin ID` for an admin's certificate. Returns
/// `None` if the client is a container that acts without an account.
pub(crate) fn format_command_owner(caller: &Caller, actor: &Actor) -> Option<String> {
    match (&actor.account, caller.identity()) {
        (Some(account), _) => Some(format!("account {account}")),
        (None, Some(admin)) if caller.container().is_none() => Some(format!("admin {}", admin.id)),
        (None, _) => None,
    }
}

/// Returns whether an owner was removed, or has lost the role for commands in a task. An expired login keeps
/// its commands, because a migration of a database can take longer than a login.
pub(crate) fn has_lost_access(state: &State, owner: &str, task: &Task) -> bool {
    match owner.split_once(' ') {
        Some(("admin", id)) => state.is_revoked(HolderRole::Admin, id),
        Some(("account", id)) => {
            let Some((_, account)) = state.account(id) else { return true };
            let Some(service) = state.service(task.service) else { return false };
            let stack = find_service_owner(&service.name, &service.spec);
            !Rights::of_account(state, account).allows(Action::Exec, stack)
        }
        // A leader of a newer version may have used a form that is unknown here, so the command continues.
        _ => false,
    }
}

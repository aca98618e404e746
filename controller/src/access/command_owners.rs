//! Owners of the commands that clients run in containers. A command outlives its connection, so its node
//! remembers the owner, and asks whether it still has access.

use crate::access::gate::{Actor, Caller};
use wharf_cluster::{
    access::{Action, Rights, find_service_owner},
    model::{HolderRole, Task},
    state::State,
};

/// Returns the owner of a client's commands. A container with an admin certificate's rights has no owner.
pub(crate) fn name_owner(caller: &Caller, actor: &Actor) -> Option<String> {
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
        Some(("account", id)) => state.account(id).is_none_or(|(_, account)| {
            state.service(task.service).is_some_and(|service| {
                let stack = find_service_owner(&service.name, &service.spec);
                !Rights::of_account(state, account).allows(Action::Exec, stack)
            })
        }),
        // A newer leader may have named the owner.
        _ => false,
    }
}

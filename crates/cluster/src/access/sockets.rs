//! Rights of containers that mount Docker's socket: the rights of their creator, reduced by a label.

use super::{Refusal, Rights};
use crate::{
    model::{AccessRole, ContainerSpec, ROLE_LABEL, ServiceSpec, keywords::Keyword, mounts_socket},
    state::State,
};
use std::collections::BTreeMap;

/// Returns the rights of a container; `None` if it does not mount the socket. They last when
/// the creator's account expires, because deployments outlive the logins that make them. They end when it is
/// removed.
#[must_use]
pub fn find_socket_rights(state: &State, container: &ContainerSpec) -> Option<Rights> {
    mounts_socket(container).then(|| {
        let creator = match &container.socket_account {
            None => Some(Rights::ADMIN),
            Some(id) => state.account(id).map(|(_, account)| Rights::of_account(state, account)),
        };
        let limited = creator.zip(find_highest_role(&container.labels).ok());
        limited.map(|(rights, highest)| rights.limit_to(highest)).unwrap_or_default()
    })
}

fn find_highest_role(labels: &BTreeMap<String, String>) -> Result<AccessRole, Refusal> {
    let Some(text) = labels.get(ROLE_LABEL) else { return Ok(AccessRole::Admin) };
    AccessRole::from_keyword(text).ok_or_else(|| {
        Refusal(format!("label {ROLE_LABEL}: {text:.80?} is no role: write view, operate or deploy"))
    })
}

/// Extent of a change of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketUpdate {
    /// The caller has written the whole spec.
    Whole,
    /// The caller has changed a part of the stored spec, and may not have read the rest.
    Partial,
}

/// Sets the account whose rights a new spec has through the socket. `account` is the account of the caller,
/// and `None` for an admin's certificate. The previous creator stays if the caller has at least the same
/// rights. So a colleague's deployment replaces no tasks, and an admin's change gives no rights to somebody
/// else's program.
///
/// # Errors
/// When the label with the role is invalid.
pub fn assign_socket_account(
    state: &State,
    (account, rights): (Option<&str>, &Rights),
    previous: Option<&ServiceSpec>,
    spec: &mut ServiceSpec,
    update: SocketUpdate,
) -> Result<(), Refusal> {
    spec.template.container.socket_account = None;
    if !mounts_socket(&spec.template.container) {
        return Ok(());
    }
    // Only the template counts later. Otherwise, running tasks would gain rights when the service loses its
    // label.
    let of_service = find_highest_role(&spec.labels)?;
    if of_service < find_highest_role(&spec.template.container.labels)? {
        spec.template.container.labels.insert(ROLE_LABEL.to_owned(), of_service.to_string());
    }
    if let Some(previous) =
        previous.map(|spec| &spec.template.container).filter(|container| mounts_socket(container))
    {
        let is_removed = previous.socket_account.as_ref().is_some_and(|id| state.account(id).is_none());
        spec.template.container.socket_account.clone_from(&previous.socket_account);
        let kept = find_socket_rights(state, &spec.template.container).unwrap_or_default();
        if rights.includes(&kept) && !(is_removed && update == SocketUpdate::Whole) {
            return Ok(());
        }
    }
    spec.template.container.socket_account = account.map(str::to_owned);
    Ok(())
}

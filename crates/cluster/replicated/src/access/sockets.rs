//! Decides what a container may do through the cluster's Docker socket, if it mounts that socket.
//!
//! The container acts with the current roles of one account, normally its creator's account, which the spec
//! stores as `socket_account`. A label can limit the highest role, for example to `view` for a monitoring
//! tool.

use super::{Refusal, Rights};
use crate::state::State;
use std::collections::BTreeMap;
use wharf_model::{
    AccessRole, ContainerSpec, Principal, ROLE_LABEL, ServiceSpec, keywords::Keyword, mounts_socket,
};

/// Returns the rights of a container; `None` if it does not mount the socket. The rights remain when the
/// creator's account expires, because deployments outlive the logins that make them. They end when the
/// account is removed.
#[must_use]
pub fn find_socket_rights(state: &State, container: &ContainerSpec) -> Option<Rights> {
    if !mounts_socket(container) {
        return None;
    }
    let creator = match &container.socket_account {
        Principal::Admin => Some(Rights::ADMIN),
        Principal::Account(id) => state.account(id).map(|(_, account)| Rights::of_account(state, account)),
    };
    match (creator, find_highest_role(&container.labels)) {
        (Some(rights), Ok(highest)) => Some(rights.limit_to(highest)),
        // The account is removed, or the label is invalid, so the container may do nothing.
        _ => Some(Rights::default()),
    }
}

/// Returns the highest role that the labels allow. Without the label, there is no limit.
fn find_highest_role(labels: &BTreeMap<String, String>) -> Result<AccessRole, Refusal> {
    let Some(text) = labels.get(ROLE_LABEL) else { return Ok(AccessRole::Admin) };
    AccessRole::from_keyword(text).ok_or_else(|| {
        Refusal::new(format!("label {ROLE_LABEL}: {text:.80?} is no role: write view, operate or deploy"))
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

/// Sets the account whose rights a new spec has through the socket. `account` and `rights` belong to the
/// caller; `account` is `None` for an admin's certificate.
///
/// The account of the `previous` spec stays if the caller has at least its rights. This has two purposes: a
/// colleague's deployment does not replace tasks, and an admin's change does not give admin rights to
/// somebody else's program. Otherwise, the spec gets the caller's account.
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
    spec.template.container.socket_account = Principal::default();
    if !mounts_socket(&spec.template.container) {
        return Ok(());
    }
    // Copy a lower limit from the service's labels into the template, which is all that is read later.
    // Otherwise, running tasks would gain rights when the label is removed from the service.
    let service_limit = find_highest_role(&spec.labels)?;
    if service_limit < find_highest_role(&spec.template.container.labels)? {
        spec.template.container.labels.insert(ROLE_LABEL.to_owned(), service_limit.to_string());
    }
    if let Some(previous) =
        previous.map(|spec| &spec.template.container).filter(|container| mounts_socket(container))
    {
        let is_removed = previous.socket_account.find_account().is_some_and(|id| state.account(id).is_none());
        // Try the previous account in the new spec, to see which rights the container would have with it.
        spec.template.container.socket_account.clone_from(&previous.socket_account);
        let previous_rights = find_socket_rights(state, &spec.template.container).unwrap_or_default();
        // A full deployment replaces a removed account, which has no rights any more.
        let replaces_removed = is_removed && update == SocketUpdate::Whole;
        if rights.includes(&previous_rights) && !replaces_removed {
            return Ok(());
        }
    }
    spec.template.container.socket_account =
        account.map_or(Principal::Admin, |id| Principal::Account(id.into()));
    Ok(())
}

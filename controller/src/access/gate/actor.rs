//! Finds the *actor* of a call: the person, program or container that makes it, with its rights according to
//! the replicated state.
//!
//! A container can be a client if it has mounted Docker's socket. In a *delegated* call, the leader acts in
//! the name of a user. A *preview* is a stack that is deployed from a branch of a Git repository.

use std::{net::IpAddr, sync::Arc};

use tonic::{Request, Status};

use super::Caller;
use crate::access::holders::{check_not_revoked, find_token_mark};
use wharf_identity::{Peer, Role};
use wharf_model::{
    AccountKind,
    ids::{TaskId, Timestamp},
};
use wharf_replicated::{
    access::{Rights, find_service_owner, find_socket_rights},
    state::State,
};

/// Person, program or container that makes a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Actor {
    /// Name for people: the name of the account, `admin ID` for an admin's certificate, or
    /// `container shop/web.1`.
    pub name: Arc<str>,
    /// Id of the account; `None` for an admin's certificate, and for the containers that it has created.
    pub account: Option<Arc<str>>,
    /// Roles that the actor has.
    pub rights: Rights,
    /// Address from which the call came.
    pub address: IpAddr,
}

impl Actor {
    /// Returns the actor that the gate has found for a client's request.
    ///
    /// # Errors
    /// When the request is not the request of a client.
    pub fn from_extensions<T>(request: &Request<T>) -> Result<&Actor, Status> {
        request.extensions().get().ok_or_else(|| Status::internal("the gate has found no user for this call"))
    }
}

/// Returns who a client is, and what it may do now.
///
/// # Errors
/// When the caller is not a client, or has lost its access.
pub fn find_actor(state: &State, caller: &Caller, now: Timestamp) -> Result<Actor, Status> {
    let mut actor = find_unconfined_actor(state, caller, now)?;
    // Whoever can push a branch controls its preview, so calls on behalf of a preview get no rights in other
    // stacks.
    let delegated = caller.delegation().and_then(|delegation| delegation.preview.as_ref());
    let preview_stack = delegated.map(|preview| preview.stack.as_str());
    if let Some(stack) = preview_stack.or_else(|| find_legacy_preview_stack(state, caller)) {
        actor.rights = actor.rights.confine_to(stack);
    }
    Ok(actor)
}

/// Returns the stack of a calling container, if that stack is a preview. Such a container can only stem from
/// a feature level below 7, at which previews could still mount Docker's socket.
fn find_legacy_preview_stack<'a>(state: &'a State, caller: &Caller) -> Option<&'a str> {
    let service = state.service(state.task(caller.container()?)?.service)?;
    let stack = find_service_owner(&service.name, &service.spec);
    state.find_source_of_preview(stack).is_some().then_some(stack)
}

/// Returns the actor with all rights of its account, before they are confined to a preview's stack.
fn find_unconfined_actor(state: &State, caller: &Caller, now: Timestamp) -> Result<Actor, Status> {
    let address = caller.remote_address().ip();
    if let Some(task) = caller.container() {
        return find_container(state, task, address);
    }
    // Checked on each call, so that the streams of a page end with its login.
    if caller.browser_session().is_some_and(|hash| state.console_session(hash, now).is_none()) {
        return Err(Status::unauthenticated("your login has ended; load the page again"));
    }
    let identity = caller
        .identity()
        .ok_or_else(|| Status::unauthenticated("this call needs a certificate of this cluster"))?;
    match identity.role {
        Role::Admin => {
            check_not_revoked(state, identity)?;
            Ok(Actor { name: identity.to_string().into(), account: None, rights: Rights::ADMIN, address })
        }
        Role::User => {
            let (name, account) = state.account(&identity.id).ok_or_else(|| {
                Status::unauthenticated("your account was removed or reset; ask an admin for new access")
            })?;
            // Only the controller that a client connects to sees its certificate. Only the certificates of
            // tokens have a mark.
            if let Some(leaf) = caller.peer().and_then(Peer::leaf).filter(|leaf| leaf.identity == *identity)
                && !leaf.names.is_empty()
                && find_token_mark(account).is_none_or(|mark| !leaf.names.contains(&mark))
            {
                return Err(Status::unauthenticated(format!(
                    "token {name} was reset; log in with its new text"
                )));
            }
            // An expired login does not stop delegated work, because people only log in again when they need
            // to.
            let outlasts_login = account.kind == AccountKind::Login && caller.delegation().is_some();
            if account.expires.is_some_and(|end| end <= now) && !outlasts_login {
                let advice = if account.kind == AccountKind::Login {
                    "run: wharf auth login"
                } else {
                    "ask an admin for new access"
                };
                return Err(Status::unauthenticated(format!(
                    "{} {name} has expired; {advice}",
                    account.kind
                )));
            }
            Ok(Actor {
                name: name.clone(),
                account: Some(account.id.clone()),
                rights: Rights::of_account(state, account),
                address,
            })
        }
        Role::Controller | Role::Agent | Role::Registry => Err(Status::permission_denied(format!(
            "{identity} may not make this call: it needs the certificate of a user"
        ))),
    }
}

/// Returns the actor for the container of the task `id`. It acts as the account that has created it, with the
/// rights of its mount of Docker's socket.
fn find_container(state: &State, id: TaskId, address: IpAddr) -> Result<Actor, Status> {
    let find = || {
        let task = state.task(id).filter(|task| !task.is_final())?;
        let container = &state.template_of(task)?.container;
        let rights = find_socket_rights(state, container)?;
        let account = container.socket_account.find_account().map(Arc::from);
        Some(Actor { name: format!("container {}", state.task_name(task)).into(), account, rights, address })
    };
    let actor = find().ok_or_else(|| {
        Status::unauthenticated("this container has ended, or has not mounted Docker's socket")
    })?;
    if actor.account.as_ref().is_some_and(|id| state.account(id).is_none()) {
        return Err(Status::unauthenticated(
            "the account that has created this container was removed: apply its stack again",
        ));
    }
    Ok(actor)
}

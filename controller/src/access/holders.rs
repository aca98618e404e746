//! Keeps track of the *holders* of certificates: the identities to which they were issued.
//!
//! The certificates of admins and registries can be revoked, so their uses are recorded, and revoked ones are
//! refused. During a rotation of the CA (authority), the state also records which holders have a certificate
//! of the new CA.

use std::time::Duration;

use ring::digest::{SHA256, digest};
use tonic::Status;

use crate::{
    access::{audit::AuditQueue, gate::Caller},
    base::clock,
    core::Core,
};
use wharf_identity::{Identity, Role, SubjectName};
use wharf_model::{Account, AccountKind, HolderRole};
use wharf_replicated::{command::Command, state::State};

/// Time after which another use of a certificate from the same address is recorded.
const USE_INTERVAL: Duration = Duration::from_secs(3600);
/// Time after which a use from a different address is recorded.
const NEW_ADDRESS_INTERVAL: Duration = Duration::from_secs(60);

/// Admin id of the clients of the Docker socket in the controller's data directory.
pub(crate) const SOCKET_ADMIN_ID: &str = "docker";

/// Converts a role in certificates to the role type of the state.
pub(crate) fn to_holder_role(role: Role) -> HolderRole {
    match role {
        Role::Controller => HolderRole::Controller,
        Role::Agent => HolderRole::Agent,
        Role::Registry => HolderRole::Registry,
        Role::Admin => HolderRole::Admin,
        Role::User => HolderRole::User,
    }
}

/// Returns the name that ties a certificate to the current text of a token, so that a reset ends it. The
/// account's id cannot do that: it stays, because services and containers have their rights through it.
pub(crate) fn find_token_mark(account: &Account) -> Option<SubjectName> {
    let secret = account.secret.as_ref().filter(|_| account.kind == AccountKind::Token)?;
    let hash = digest(&SHA256, secret.hash.as_bytes());
    let number = u64::from_be_bytes(*hash.as_ref().first_chunk::<8>()?);
    Some(SubjectName::Dns(format!("t{number:016x}.token.invalid")))
}

/// Refuses a revoked identity.
pub(crate) fn check_not_revoked(state: &State, identity: &Identity) -> Result<(), Status> {
    if !state.is_revoked(to_holder_role(identity.role), &identity.id) {
        return Ok(());
    }
    let advice = if identity.role == Role::Admin {
        "add the file admin.json of a controller again (wharf context add, and for docker: wharf context docker)"
    } else {
        "remove its directory `identity`, and join again with a token"
    };
    Err(Status::unauthenticated(format!("the certificate of {identity} was revoked; {advice}")))
}

/// Queues a record that an admin's or a registry's certificate was used, unless a recent use is recorded.
///
/// The record is no audit entry, but shares the audit log's queue. This function runs for incoming calls,
/// also on followers, and must not delay them. The queue merges repeated uses, and commits them through the
/// leader in the background.
pub(crate) fn note_use(core: &Core, caller: &Caller) {
    // Two kinds of callers have an identity without presenting its certificate: a container, and the leader
    // when it calls its own API in a user's name (a *delegation*), for example to deploy from Git.
    if caller.container().is_some() || caller.delegation().is_some() {
        return;
    }
    let Some(identity) = caller.identity() else { return };
    let role = to_holder_role(identity.role);
    // The clients of the controller's own Docker socket are not recorded either.
    if !role.is_revocable() || (role == HolderRole::Admin && identity.id == SOCKET_ADMIN_ID) {
        return;
    }
    let state = core.published.state();
    let address = || caller.remote_address().ip().to_canonical().to_string();
    let last_use = state.certificate_holder(role, &identity.id).and_then(|holder| holder.used.as_ref());
    let is_recent = last_use.is_some_and(|(at, from)| {
        let age = clock::now().duration_since(*at);
        age < NEW_ADDRESS_INTERVAL || (age < USE_INTERVAL && *from == address())
    });
    if !is_recent {
        core.extension::<AuditQueue>().add_certificate(role, &identity.id, Some(address()));
    }
}

/// During a CA rotation, records that an identity has a certificate of the new CA. Does nothing if `hash`
/// belongs to another CA.
pub(crate) async fn record_new_authority(
    core: &Core,
    role: HolderRole,
    id: &str,
    hash: &str,
) -> Result<(), Status> {
    let state = core.published.state();
    let is_new = state.rotation().is_some_and(|rotation| rotation.authority.hash == hash);
    if is_new && state.certificate_holder(role, id).is_none_or(|holder| !holder.has_new_authority) {
        let id = id.to_owned();
        let authority = Some(hash.to_owned());
        // An address would record a use of the certificate, which is left to `note_use`.
        let command = Command::RecordCertificate { role, id, address: None, authority };
        // A request id makes a repeated command return its first result. Repeating this one does no harm.
        let request_id = None;
        core.proposer.propose(request_id, command).await?;
    }
    Ok(())
}

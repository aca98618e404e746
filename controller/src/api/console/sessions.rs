//! Opens and closes the login sessions of browsers, and creates one-time login links.
//!
//! A browser's cookie and a link both contain a random secret. The replicated state stores a `ConsoleSession`
//! with only the hash of that secret, and `is_link` distinguishes the two kinds. Redeeming a link replaces
//! its record with the record of a new cookie.

use std::net::SocketAddr;
use std::time::Duration;

use ring::digest::{SHA256, digest};
use tonic::Status;

use crate::{
    access::{
        Call, audit,
        gate::{Actor, Caller, find_actor},
        holders::to_holder_role,
        refuse,
    },
    base::clock,
    core::{Core, propose::WriteError},
};
use wharf_identity::{Identity, Role, TokenSecret};
use wharf_model::{AccessKind, AccessValue, AccountKind, ConsoleSession, HolderRole, ids::Timestamp};
use wharf_proto::{missing_error, v1::ConsoleLink};
use wharf_replicated::{
    access::Action,
    command::Command,
    state::{Rejection, State},
};

/// Longest duration of a login in seconds.
pub(super) const SESSION_SECONDS: u64 = 12 * 3600;
/// Time for which a link can be used, in seconds.
const LINK_SECONDS: u64 = 10 * 60;

/// Returns a text that nobody can guess.
pub(super) fn generate_secret() -> Result<String, Status> {
    TokenSecret::generate().map(|secret| secret.reveal()).map_err(|error| Status::internal(error.to_string()))
}

fn hash_secret(secret: &str) -> String {
    hex::encode(digest(&SHA256, secret.as_bytes()))
}

/// Returns the user who is logged in with the secret in a cookie.
pub(super) fn find_visitor(state: &State, secret: &str, address: SocketAddr) -> Option<(Caller, Actor)> {
    let session =
        state.console_session(&hash_secret(secret), clock::now()).filter(|session| !session.is_link)?;
    identify_holder(state, session, address)
}

/// Returns the user of a session or link, as the identity of the browser (`Caller`) and the name and rights
/// behind it (`Actor`). Returns `None` if that user no longer has access.
fn identify_holder(state: &State, session: &ConsoleSession, address: SocketAddr) -> Option<(Caller, Actor)> {
    let role = if session.role == HolderRole::Admin { Role::Admin } else { Role::User };
    let identity = Identity::new(state.cluster()?.id.as_str(), role, session.holder.as_str()).ok()?;
    let caller = Caller::from_browser(identity, session.hash.clone(), address);
    let actor = find_actor(state, &caller, clock::now()).ok()?;
    Some((caller, actor))
}

/// Logs a browser in as the account with this id. Returns the secret for its cookie.
pub(super) async fn open_for_account(core: &Core, id: &str) -> Result<String, Status> {
    let (secret, session) = create_session(
        &core.published.state(),
        HolderRole::User,
        id,
        /* is_link */ false,
        clock::now(),
    )?;
    core.proposer.propose(/* request */ None, Command::OpenConsoleSession { session, link: None }).await?;
    Ok(secret)
}

/// Exchanges the secret of a link for the secret of a cookie.
pub(super) async fn redeem_link(core: &Core, secret: &str, address: SocketAddr) -> Result<String, Status> {
    let result = exchange_link(core, hash_secret(secret), address).await;
    let outcome = result.as_ref().map(|(_, actor)| &*actor.name).map_err(|status| ("", status));
    audit::record_login(core, address.ip(), "link at the console", outcome).await;
    result.map(|(secret, _)| secret)
}

/// Replaces the link with this hash by a new session. Returns the secret for the cookie, and the user.
async fn exchange_link(core: &Core, hash: String, address: SocketAddr) -> Result<(String, Actor), Status> {
    let refuse_link = || {
        Status::unauthenticated(
            "the link is wrong, was used or has expired; to get a new one: wharf console --link",
        )
    };
    let state = core.published.state();
    let link =
        state.console_session(&hash, clock::now()).filter(|link| link.is_link).ok_or_else(refuse_link)?;
    let (_, actor) = identify_holder(&state, link, address).ok_or_else(refuse_link)?;
    let (secret, session) =
        create_session(&state, link.role, &link.holder, /* is_link */ false, clock::now())?;
    match core
        .proposer
        .propose(/* request */ None, Command::OpenConsoleSession { session, link: Some(hash) })
        .await
    {
        Ok(_) => Ok((secret, actor)),
        // The link was gone when the command was applied, for example because another request has redeemed
        // it.
        Err(WriteError::Rejected(Rejection::NotFound(_))) => Err(refuse_link()),
        Err(error) => Err(error.into()),
    }
}

/// Ends the login of a visitor.
pub(super) async fn close(core: &Core, caller: &Caller, actor: &Actor) -> Result<(), Status> {
    let command =
        Command::CloseConsoleSession { hash: caller.browser_session().unwrap_or_default().to_owned() };
    let entry = audit::attribute(audit::describe("logout", "console"), &actor.name, actor.address);
    core.proposer.propose_audited(/* request */ None, command, Some(Box::new(entry))).await?;
    Ok(())
}

/// Returns a link for the client with this identity, or for the user whom an admin has named.
pub(super) async fn create_link(call: &Call, identity: &Identity, user: &str) -> Result<ConsoleLink, Status> {
    let state = call.published.state();
    let name = if user.is_empty() { &*call.actor.name } else { user };
    let entry = audit::describe("console.link", name);
    let (role, holder) = if user.is_empty() {
        (to_holder_role(identity.role), identity.id.clone())
    } else {
        let checked = call.rights().check_anywhere(Action::Manage);
        checked.map_err(|refusal| call.record_failure(entry.clone(), refuse(refusal)))?;
        match state.access_record(AccessKind::Account, user).map(|record| &record.value) {
            // Only local users get links. People of an identity provider log in there, and tokens are for
            // programs.
            Some(AccessValue::Account(account)) if account.kind == AccountKind::User => {
                (HolderRole::User, account.id.to_string())
            }
            _ => return Err(missing_error("user", user)),
        }
    };
    let (secret, session) = create_session(&state, role, &holder, /* is_link */ true, clock::now())?;
    let command = Command::OpenConsoleSession { session, link: None };
    let entry = Some(Box::new(call.attribute(entry)));
    call.proposer.propose_audited(/* request */ None, command, entry).await?;
    // Browsers do not send the part after `#`. So the secret reaches no log, and programs that fetch previews
    // of links do not redeem it.
    let url = format!("{}/login#{secret}", call.published.state().find_console_url().unwrap_or_default());
    Ok(ConsoleLink { url, user: name.to_owned(), seconds: LINK_SECONDS })
}

/// Returns a new secret, and the record for the state that contains its hash. `is_link` makes it the record
/// of a one-time link instead of a cookie.
fn create_session(
    state: &State,
    role: HolderRole,
    holder: &str,
    is_link: bool,
    now: Timestamp,
) -> Result<(String, ConsoleSession), Status> {
    let secret = generate_secret()?;
    let lifetime_seconds = if is_link { LINK_SECONDS } else { SESSION_SECONDS };
    let latest_end = now.plus(Duration::from_secs(lifetime_seconds));
    // The account's present expiry is copied: another login of the same person renews the account, but must
    // not renew this session.
    let account_end = match state.account(holder) {
        Some((_, account)) if role == HolderRole::User => account.expires,
        _ => None,
    };
    let expires = account_end.map_or(latest_end, |end| end.min(latest_end));
    let session =
        ConsoleSession { hash: hash_secret(&secret), role, holder: holder.to_owned(), expires, is_link };
    Ok((secret, session))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_ends_after_12_hours_and_a_link_after_10_minutes() {
        let start = Timestamp(1_000_000);
        for (is_link, minutes) in [(false, 12 * 60), (true, 10)] {
            let (_, session) =
                create_session(&State::default(), HolderRole::Admin, "admin", is_link, start).unwrap();
            let end = start.plus_millis(minutes * 60_000);
            assert!(session.is_valid_at(Timestamp(end.0 - 1)) && !session.is_valid_at(end), "{session:?}");
        }
    }
}

//! Commands that record and revoke certificates, and rotate the CA (the "authority").
//!
//! A *holder* is an identity with a certificate: a node, a controller, an admin or a registry. During a
//! rotation, both CAs are trusted. The rotation can finish when all holders have stored the new CA.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::{
    cluster::rotate_token,
    rules::{Handler, Rules},
};
use crate::{
    command::Command,
    event::Event,
    state::{Rejection, RejectionKind, State, redaction::redact_text},
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    AuditEntry, CertificateHolder, HolderRole, JoinRole, NewAuthority, Rotation, level::Level,
};

/// Largest number of holders that an error names.
const MAX_NAMED_HOLDERS: usize = 5;

fn find_or_create(state: &State, role: HolderRole, id: &str) -> CertificateHolder {
    let create = || CertificateHolder {
        role,
        id: id.to_owned(),
        created: state.now(),
        used: None,
        revoked: None,
        has_new_authority: false,
    };
    state.certificate_holder(role, id).map_or_else(create, |holder| (**holder).clone())
}

/// Records that a holder has a certificate, and has used it from `address`. `authority` is the hash of the
/// newest CA that the holder has stored.
///
/// Other holders than admins and registries cannot be revoked, so they are only recorded to track a rotation.
pub(crate) fn record<'a>(
    role: HolderRole,
    id: &'a str,
    address: Option<&'a str>,
    authority: Option<&'a str>,
) -> Handler<'a> {
    Rules::for_controllers(Level::FIFTH).with_events(move |state| {
        let knows_new_authority =
            state.rotation().is_some_and(|rotation| Some(&*rotation.authority.hash) == authority);
        if !role.is_revocable() && !knows_new_authority {
            return Vec::new();
        }
        let mut holder = find_or_create(state, role, id);
        holder.has_new_authority |= knows_new_authority;
        if let Some(address) = address {
            holder.used = Some((state.now(), address.to_owned()));
        }
        vec![Event::HolderRecorded { holder: Arc::new(holder) }]
    })
}

/// Revokes all certificates of an admin or a registry. A repeated revocation keeps the first time.
pub(crate) fn revoke(role: HolderRole, id: &str) -> Handler<'_> {
    let audit = move |_: &State| AuditEntry::new("certificate.revoke", format!("{role} {id}"));
    Rules::for_admins(Level::FIFTH, audit).with_effects(move |state| {
        if !role.is_revocable() {
            return Err(Rejection::Invalid(format!(
                "only the certificates of admins and registries are revoked; to lock out {role} {id}, remove it from the cluster"
            )));
        }
        let mut holder = find_or_create(state, role, id);
        holder.revoked.get_or_insert(state.now());
        Ok(vec![Event::HolderRecorded { holder: Arc::new(holder) }])
    })
}

/// Starts the rotation to a new CA, and gives the join tokens new secrets.
pub(crate) fn start_rotation<'a>(
    authority: &'a NewAuthority,
    tokens: &'a BTreeMap<JoinRole, String>,
) -> Handler<'a> {
    let audit = move |_: &State| AuditEntry::new("authority.rotate", &authority.hash);
    let redact = |command: &mut Command| {
        if let Command::StartRotation { authority, tokens } = command {
            redact_text(&mut authority.ca_key);
            tokens.values_mut().for_each(redact_text);
        }
    };
    let rules = Rules::for_admins(Level::FIFTH, audit).with_secrets(redact);
    rules.with_effects(move |state| {
        if state.rotation().is_some() {
            return Err(Rejection::Conflict(
                "a rotation of the authority is running; `wharf certificate ls` shows its state".to_owned(),
            ));
        }
        let rotation = Box::new(Rotation { authority: authority.clone(), started: state.now() });
        let mut events = vec![Event::RotationStarted { rotation }];
        // The join tokens are replaced too, because whoever has the old CA key from a backup also has the old
        // tokens, and could join with them after the rotation.
        for (role, secret) in tokens {
            let expires = state.token(*role).and_then(|token| token.expires);
            events.extend(rotate_token(*role, secret, expires).derive_events(state)?);
        }
        Ok(events)
    })
}

/// Ends the trust in the old CA. Without `force`, all holders must have stored the new CA.
pub(crate) fn finish_rotation(force: bool) -> Handler<'static> {
    let audit = move |_: &State| {
        AuditEntry::new("authority.finish-rotation", "").with_detail(if force { "forced" } else { "" })
    };
    Rules::for_admins(Level::FIFTH, audit).with_effects(move |state| {
        if state.rotation().is_none() {
            let start = ["certificate", "rotate-authority"];
            return Err(RejectionKind::NoRotation.advise(state.level(), [&start], |[command]| {
                format!("no rotation of the authority is running; to start one: {command}")
            }));
        }
        let identities = state.list_identities();
        let waiting: Vec<String> = identities
            .iter()
            .filter(|identity| identity.needs_new_authority)
            .map(|identity| format!("{} {}", identity.role, identity.name))
            .collect();
        if !waiting.is_empty() && !force {
            let more = if waiting.len() > MAX_NAMED_HOLDERS { " and others" } else { "" };
            return Err(Rejection::Precondition(format!(
                "the new authority is still unknown to {}{more}; see `wharf certificate ls`, or lock them out with --force",
                waiting[..waiting.len().min(MAX_NAMED_HOLDERS)].join(", ")
            )));
        }
        // All sessions of the web console end, because a stolen certificate of the old CA may have opened
        // one.
        Ok([Event::RotationFinished].into_iter().chain(crate::handlers::console_sessions::end_all(state)).collect())
    })
}

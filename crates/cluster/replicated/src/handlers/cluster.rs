//! Commands about the cluster itself: its creation, join tokens, feature level and controllers.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::rules::{Handler, Rules};
use crate::{
    command::Command,
    event::Event,
    migrate,
    state::{Rejection, State, redaction::redact_text},
};
use std::collections::BTreeMap;
use wharf_model::{
    AuditEntry, ClusterInfo, Controller, JoinRole, Token,
    ids::{ControllerId, Timestamp},
    level::Level,
};

pub(crate) fn init<'a>(
    id: &'a str,
    ca_cert: &'a str,
    ca_key: &'a str,
    tokens: &'a BTreeMap<JoinRole, String>,
) -> Handler<'a> {
    let redact = |command: &mut Command| {
        if let Command::InitCluster { ca_key, tokens, .. } = command {
            redact_text(ca_key);
            tokens.values_mut().for_each(redact_text);
        }
    };
    let rules = Rules::for_controllers(Level::FIRST).with_secrets(redact);
    rules.with_effects(move |state| {
        if state.cluster().is_some() {
            return Err(Rejection::Conflict("the cluster already exists".to_owned()));
        }
        let info = ClusterInfo {
            id: id.to_owned(),
            ca_cert: ca_cert.to_owned(),
            ca_key: ca_key.to_owned(),
            created: state.now(),
            // Set by `set_vault`.
            vault: String::new(),
            ..ClusterInfo::default()
        };
        let mut events = vec![Event::ClusterInitialized { info }];
        for (role, secret) in tokens {
            let token = Token { secret: secret.clone(), created: state.now(), expires: None, replaced: None };
            events.push(Event::TokenRotated { role: *role, token });
        }
        Ok(events)
    })
}

pub(crate) fn rotate_token(role: JoinRole, secret: &str, expires: Option<Timestamp>) -> Handler<'_> {
    let audit = move |_: &State| AuditEntry::new("join-token.rotate", role.to_string());
    let redact = |command: &mut Command| {
        if let Command::RotateToken { secret, .. } = command {
            redact_text(secret);
        }
    };
    let rules = Rules::for_admins(Level::FIRST, audit).with_secrets(redact);
    rules.with_effects(move |state| {
        let token = Token {
            secret: secret.to_owned(),
            created: state.now(),
            expires,
            // The previous secret is kept only for a clear error message when a machine joins with the
            // previous secret.
            replaced: state.token(role).map(|token| token.secret.clone()),
        };
        Ok(vec![Event::TokenRotated { role, token }])
    })
}

pub(crate) fn add_controller<'a>(name: &'a str, address: &'a str, level: Level) -> Handler<'a> {
    Rules::for_controllers(Level::FIRST).with_effects(move |state| {
        if level < state.level() {
            return Err(Rejection::Precondition(format!(
                "the cluster has feature level {}, but controller {name} supports only level {level}: upgrade it (or raise \
                 its --max-level), then join again",
                state.level()
            )));
        }
        if let Some(existing) = state.controllers().find(|existing| existing.address == address) {
            return Err(Rejection::Conflict(format!(
                "controller {} ({}) already has the address {address}: remove it first, or choose another --advertise address",
                existing.id, existing.name
            )));
        }
        let controller = Controller {
            id: ControllerId(state.next_id()),
            name: name.to_owned(),
            address: address.to_owned(),
            joined: state.now(),
            votes: true,
        };
        Ok(vec![Event::ControllerRecorded { controller }])
    })
}

pub(crate) fn set_controller_address<'a>(id: ControllerId, name: &'a str, address: &'a str) -> Handler<'a> {
    let handler = Rules::for_controllers(Level::FIRST).with_effects(move |state| {
        let existing = state.controller(id);
        let controller = Controller {
            id,
            name: name.to_owned(),
            address: address.to_owned(),
            joined: existing.map_or(state.now(), |existing| existing.joined),
            votes: existing.is_none_or(|existing| existing.votes),
        };
        if existing == Some(&controller) {
            return Ok(Vec::new());
        }
        Ok(vec![Event::ControllerRecorded { controller }])
    });
    // Only the first controller of a new cluster is added by this command, to the empty table. In any other
    // table, an unknown controller was removed after the leader had read its address, and must not return.
    handler.ignore_if(Level::REMOVED_CONTROLLER_CHECK, move |state| {
        state.controller(id).is_none() && state.controllers().next().is_some()
    })
}

pub(crate) fn remove_controller(id: ControllerId) -> Handler<'static> {
    let audit = move |state: &State| AuditEntry::new("controller.remove", format_controller_name(state, id));
    Rules::for_admins(Level::FIRST, audit)
        .with_effects(move |state| {
            Ok(vec![Event::ControllerRemoved { controller: find_controller(state, id)?.id }])
        })
        .add_check(Level::LAST_VOTER_CHECK, move |state| {
            check_other_voter(state, find_controller(state, id)?)
        })
}

pub(crate) fn set_controller_votes(id: ControllerId, votes: bool) -> Handler<'static> {
    let audit = move |state: &State| {
        let action = if votes { "controller.promote" } else { "controller.demote" };
        AuditEntry::new(action, format_controller_name(state, id))
    };
    Rules::for_admins(Level::SECOND, audit).with_effects(move |state| {
        let existing = find_controller(state, id)?;
        if existing.votes == votes {
            return Ok(Vec::new());
        }
        if !votes {
            check_other_voter(state, existing)?;
        }
        let controller = Controller { votes, ..existing.clone() };
        Ok(vec![Event::ControllerRecorded { controller }])
    })
}

/// Raises the feature level, and runs the migrations of the levels that the cluster reaches.
pub(crate) fn raise_level(to: Level) -> Handler<'static> {
    Rules::for_controllers(to).with_events(move |state| {
        if to <= state.level() {
            return Vec::new();
        }
        let mut events = vec![Event::LevelRaised { level: to }];
        events.extend(migrate::derive_events(state, to));
        events
    })
}

/// Ends the silence of a restored cluster.
pub(crate) fn activate() -> Handler<'static> {
    let audit = |_: &State| AuditEntry::new("cluster.activate", "");
    Rules::for_admins(Level::SILENT_RESTORES, audit)
        .with_events(|state| if state.is_silent() { vec![Event::ClusterActivated] } else { Vec::new() })
}

/// Sets the id of the key that encrypts secrets.
pub(crate) fn set_vault(id: &str) -> Handler<'_> {
    Rules::for_controllers(Level::THIRD).with_effects(move |state| {
        let Some(info) = state.cluster() else {
            return Err(Rejection::Precondition("the cluster does not exist yet".to_owned()));
        };
        if info.vault == id {
            return Ok(Vec::new());
        }
        // The key is never replaced, because existing secrets could not be decrypted with another key.
        if !info.vault.is_empty() {
            return Err(Rejection::Conflict(
                "the cluster already uses another key to encrypt secrets".to_owned(),
            ));
        }
        Ok(vec![Event::VaultSet { id: id.into() }])
    })
}

fn find_controller(state: &State, id: ControllerId) -> Result<&Controller, Rejection> {
    state.controller(id).ok_or_else(|| Rejection::missing("controller", id))
}

/// Rejects a change that would leave no voter.
fn check_other_voter(state: &State, controller: &Controller) -> Result<(), Rejection> {
    if controller.votes && !state.controllers().any(|other| other.votes && other.id != controller.id) {
        return Err(Rejection::Precondition(format!(
            "controller {} is the only voter: join or promote another one first",
            controller.name
        )));
    }
    Ok(())
}

fn format_controller_name(state: &State, id: ControllerId) -> String {
    state.controller(id).map_or_else(|| id.to_string(), |known| known.name.clone())
}

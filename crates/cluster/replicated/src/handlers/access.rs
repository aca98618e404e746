//! Commands that store and remove accounts, groups, permits, quotas and providers.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::rules::{Handler, Rules};
use crate::{
    command::Command,
    event::Event,
    state::{Rejection, RejectionKind, State, access::redact_access},
};
use std::sync::Arc;
use wharf_model::{
    AccessKind, AccessRecord, AccessValue, AccountKind, AuditEntry, Grant, HolderRole, level::Level,
    list_names,
};

/// Creates or replaces a record. `expected_version` is 0 for a new one. The groups and the provider to which
/// it refers must exist.
pub(crate) fn store<'a>(name: &'a str, value: &'a AccessValue, expected_version: u64) -> Handler<'a> {
    // Controllers below feature level 6 do not know the field `issued` of a secret.
    let level = match value {
        AccessValue::Account(account) if !account.addresses.is_empty() => Level::ACCOUNT_ADDRESSES,
        AccessValue::Account(account)
            if account.secret.as_ref().is_some_and(|secret| secret.issued.is_some()) =>
        {
            Level::SIXTH
        }
        _ => Level::FIFTH,
    };
    let audit = move |_: &State| {
        AuditEntry::new(&format!("{}.store", value.kind()), name).with_detail(describe_access(value))
    };
    let redact = |command: &mut Command| {
        if let Command::StoreAccess { value, .. } = command {
            redact_access(value);
        }
    };
    let rules = Rules::for_admins(level, audit).with_secrets(redact);
    let handler = rules.with_effects(move |state| {
        let kind = value.kind();
        match (state.access_record(kind, name), expected_version) {
            (None, 0) => {}
            (None, _) => return Err(create_missing_error(kind, name)),
            (Some(_), 0) => return Err(Rejection::Conflict(format!("{kind} {name} exists already"))),
            (Some(stored), expected) if stored.version != expected => {
                return Err(Rejection::Conflict(format!(
                    "{kind} {name} has changed in the meantime: try again"
                )));
            }
            (Some(_), _) => {}
        }
        if let Some(group) =
            list_groups(value).find(|group| state.access_record(AccessKind::Group, group).is_none())
        {
            return Err(RejectionKind::MissingGroup.advise(
                state.level(),
                [&["group", "add", group]],
                |[command]| format!("there is no group {group}; to create it: {command}"),
            ));
        }
        if let AccessValue::Account(account) = value {
            if let Some((other, _)) = state.account(&account.id).filter(|(other, _)| ***other != *name) {
                return Err(Rejection::Conflict(format!("account {other} has the same id")));
            }
            let provider = &account.provider;
            if !provider.is_empty() && state.access_record(AccessKind::Provider, provider).is_none() {
                return Err(create_missing_error(AccessKind::Provider, provider));
            }
        }
        let mut events = vec![derive_record(state, name, value.clone())];
        events.extend(end_logins(state, name, value));
        Ok(events)
    });
    handler.add_events(Level::TOKEN_RESET_LOGOUTS, move |state| end_token_sessions(state, name, value))
}

/// If `value` changes a provider, removes the logins that its new settings may no longer admit. A login is an
/// account that the provider has created.
fn end_logins(state: &State, name: &str, value: &AccessValue) -> Vec<Event> {
    let stored = state.access_record(value.kind(), name).map(|record| &record.value);
    let (Some(AccessValue::Provider(stored)), AccessValue::Provider(changed)) = (stored, value) else {
        return Vec::new();
    };
    let ended = state.access_records(AccessKind::Account).filter(|record| {
        matches!(&record.value, AccessValue::Account(login) if login.provider == name && stored.ends_login(changed, login))
    });
    ended
        .map(|record| Event::AccessRemoved {
            kind: AccessKind::Account,
            name: record.name.clone(),
            is_direct: false,
        })
        .collect()
}

/// If `value` gives a token a new text, ends the links and logins at the console that the old text has led
/// to.
fn end_token_sessions(state: &State, name: &str, value: &AccessValue) -> Vec<Event> {
    let AccessValue::Account(account) = value else { return Vec::new() };
    let stored = state.access_record(AccessKind::Account, name);
    let is_reset = stored.is_some_and(|stored| has_new_token_text(&stored.value, value));
    if !is_reset {
        return Vec::new();
    }
    let sessions = state.console_sessions().values();
    let own = sessions.filter(|session| session.role == HolderRole::User && *session.holder == *account.id);
    own.map(|session| Event::ConsoleSessionEnded { hash: session.hash.clone() }).collect()
}

/// Removes a record. The accounts of a provider are removed with it, and accounts leave a removed group, so
/// that a later record of the same name does not give them rights.
pub(crate) fn remove(kind: AccessKind, name: &str) -> Handler<'_> {
    let audit = move |_: &State| AuditEntry::new(&format!("{kind}.remove"), name);
    Rules::for_admins(Level::FIFTH, audit).with_effects(move |state| {
        let record = state.access_record(kind, name).ok_or_else(|| create_missing_error(kind, name))?;
        let uses_group = |record: &&Arc<AccessRecord>| {
            kind == AccessKind::Group && list_groups(&record.value).any(|group| group == name)
        };
        if let Some(provider) = state.access_records(AccessKind::Provider).find(uses_group) {
            return Err(Rejection::Precondition(format!(
                "a rule of provider {} uses group {name}: remove the rule first",
                provider.name
            )));
        }
        // `is_direct` marks the record that the command names, unlike the accounts that go with their
        // provider.
        let mut events = vec![Event::AccessRemoved { kind, name: record.name.clone(), is_direct: true }];
        for member in state.access_records(AccessKind::Account) {
            let AccessValue::Account(account) = &member.value else { continue };
            if kind == AccessKind::Provider && account.provider == name {
                events.push(Event::AccessRemoved {
                    kind: AccessKind::Account,
                    name: member.name.clone(),
                    is_direct: false,
                });
            } else if uses_group(&member) {
                let mut account = account.clone();
                account.groups.remove(name);
                events.push(derive_record(state, &member.name, AccessValue::Account(account)));
            }
        }
        Ok(events)
    })
}

/// Returns the event that stores a record with a new version.
fn derive_record(state: &State, name: &str, value: AccessValue) -> Event {
    // A CA rotation waits for the accounts that were created before it. So a token with a new secret, and a
    // user with a new code, get a new time of creation.
    let is_reset =
        |stored: &AccessValue| has_new_token_text(stored, &value) || has_new_user_id(stored, &value);
    let stored = state.access_record(value.kind(), name).filter(|stored| !is_reset(&stored.value));
    let created = stored.map_or(state.now(), |stored| stored.created);
    // The version is never 0, because an expected version of 0 stands for a missing record.
    let version = state.next_id().max(1);
    Event::AccessStored {
        record: Arc::new(AccessRecord { name: name.into(), version, created, updated: state.now(), value }),
    }
}

fn has_new_token_text(stored: &AccessValue, changed: &AccessValue) -> bool {
    let (AccessValue::Account(stored), AccessValue::Account(changed)) = (stored, changed) else {
        return false;
    };
    changed.kind == AccountKind::Token && stored.secret != changed.secret
}

fn has_new_user_id(stored: &AccessValue, changed: &AccessValue) -> bool {
    let (AccessValue::Account(stored), AccessValue::Account(changed)) = (stored, changed) else {
        return false;
    };
    changed.kind == AccountKind::User && stored.id != changed.id
}

/// Returns the groups that a record refers to.
fn list_groups(value: &AccessValue) -> Box<dyn Iterator<Item = &String> + '_> {
    match value {
        AccessValue::Account(account) => Box::new(account.groups.iter()),
        AccessValue::Provider(provider) => Box::new(provider.rules.iter().flat_map(|rule| &rule.groups)),
        _ => Box::new(std::iter::empty()),
    }
}

fn create_missing_error(kind: AccessKind, name: &str) -> Rejection {
    Rejection::missing(kind, name)
}

fn describe_access(value: &AccessValue) -> String {
    let roles = |grants: &[Grant]| grants.iter().map(ToString::to_string).collect::<Vec<_>>();
    match value {
        AccessValue::Account(account) => {
            let groups = account.groups.iter().map(|group| format!("group {group}"));
            let mut parts = vec![account.kind.to_string()];
            parts.extend(roles(&account.grants));
            parts.extend(groups);
            parts.extend(account.addresses.iter().map(|range| format!("from {range}")));
            if account.secret.is_some() {
                parts.push("with a secret".to_owned());
            }
            parts.join(", ")
        }
        AccessValue::Group(group) => roles(&group.grants).join(", "),
        AccessValue::Permit(permit) => {
            list_names(&format!("{} may use", permit.stacks), permit.allowed.iter().map(String::as_str))
        }
        AccessValue::Quota(_) | AccessValue::Provider(_) => String::new(),
    }
}

//! Commands that change the settings and credentials of registries.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::rules::{EventsResult, Handler, Rules};
use crate::{
    access::is_own_registry,
    command::Command,
    event::Event,
    state::{Rejection, RejectionKind, State, complete_advice, redaction::redact_blob},
};
use std::sync::Arc;
use wharf_model::{AuditEntry, DOCKER_HUB, Registry, RegistryLogin, RegistryRoles, level::Level};

/// Largest number of registries with settings. Every node gets all of them.
const MAX_REGISTRIES: usize = 256;

/// Changes the settings of a registry. `None` keeps a setting. `default` and `cache` tell whether the
/// registry has these roles: the default registry has the images whose names contain no registry, and nodes
/// pull images of other registries through the cache.
pub(crate) fn set<'a>(
    host: &'a str,
    mirrors: Option<&'a Vec<String>>,
    plain_http: Option<bool>,
    default: Option<bool>,
    cache: Option<bool>,
) -> Handler<'a> {
    let level = if cache.is_some() { Level::FOURTH } else { Level::THIRD };
    let audit = move |_: &State| AuditEntry::new("registry.set", host);
    Rules::for_admins(level, audit).with_effects(move |state| {
        let mut registry = get_settings(state, host);
        if let Some(mirrors) = mirrors {
            registry.mirrors.clone_from(mirrors);
        }
        registry.plain_http = plain_http.unwrap_or(registry.plain_http);
        // Docker Hub is the default whenever no other registry is, so it never stores this flag.
        registry.default = default.unwrap_or(registry.default) && host != DOCKER_HUB;
        registry.cache = cache.unwrap_or(registry.cache);
        // Only one registry is the default, and only one is the cache.
        let mut events = Vec::new();
        for other in state.registries().filter(|other| *other.host != *host) {
            let mut changed = Registry::clone(other);
            if default == Some(true) {
                changed.default = false;
            }
            if cache == Some(true) {
                changed.cache = false;
            }
            if changed != **other {
                events.extend(record(state, changed)?);
            }
        }
        events.extend(record(state, registry)?);
        Ok(events)
    })
}

/// Sets which replica of a registry is the primary, and which are standbys. `expected` is the version that
/// the present roles must have, or `None` if there must be none.
pub(crate) fn set_roles<'a>(host: &'a str, expected: Option<u64>, roles: &'a RegistryRoles) -> Handler<'a> {
    let audit = move |_: &State| AuditEntry::new("registry.set", host);
    let level = if *roles == roles.without_guards() { Level::SEVENTH } else { Level::REGISTRY_GUARDS };
    Rules::for_admins(level, audit).with_effects(move |state| {
        let registry = state.registry(host).ok_or_else(|| Rejection::missing("registry", host))?;
        if registry.roles.as_ref().map(|roles| roles.version) != expected {
            return Err(Rejection::Conflict(format!(
                "the replicas of registry {host} have changed; try again"
            )));
        }
        record(state, Registry { roles: Some(roles.clone()), ..Registry::clone(registry) })
    })
}

pub(crate) fn log_in<'a>(host: &'a str, login: &'a RegistryLogin) -> Handler<'a> {
    let audit = move |_: &State| AuditEntry::new("registry.login", host);
    let redact = |command: &mut Command| {
        if let Command::LogIn { login, .. } = command {
            redact_blob(&mut login.password);
        }
    };
    let rules = Rules::for_admins(Level::THIRD, audit).with_secrets(redact);
    rules.with_effects(move |state| {
        record(state, Registry { login: Some(login.clone()), ..get_settings(state, host) })
    })
}

pub(crate) fn log_out(host: &str) -> Handler<'_> {
    let audit = move |_: &State| AuditEntry::new("registry.logout", host);
    Rules::for_admins(Level::THIRD, audit).with_effects(move |state| {
        let registry = get_settings(state, host);
        if registry.login.is_none() {
            return Err(Rejection::not_found(format!("the cluster is not logged in to registry {host}")));
        }
        record(state, Registry { login: None, ..registry })
    })
}

/// Deletes all settings of a registry, unless it is the cluster's own and has replicas.
pub(crate) fn remove(host: &str) -> Handler<'_> {
    let audit = move |_: &State| AuditEntry::new("registry.remove", host);
    Rules::for_admins(Level::THIRD, audit).with_effects(move |state| match state.registry(host) {
        Some(known) if known.is_replicated() && is_own_registry(state, host) => {
            Err(RejectionKind::ReplicatedRegistry.advise(
                state.level(),
                [&["registry", "set", host, "--cache=false", "--default=false"]],
                |[command]| {
                    format!(
                        "nodes need these settings to find the replicas of registry {host}; to give it up, \
                         first run: {command}"
                    )
                },
            ))
        }
        Some(known) => Ok(vec![Event::RegistryRemoved { host: known.host.clone() }]),
        None => Err(Rejection::not_found(format!("there are no settings for registry {host}"))),
    })
}

fn get_settings(state: &State, host: &str) -> Registry {
    state.registry(host).map_or_else(|| Registry::new(host), |known| Registry::clone(known))
}

/// Returns the events that store `registry`; none if nothing changes. A registry without settings is deleted.
fn record(state: &State, registry: Registry) -> EventsResult {
    let known = state.registry(&registry.host);
    if !registry.has_settings() {
        return Ok(match known {
            Some(known) => vec![Event::RegistryRemoved { host: known.host.clone() }],
            None => Vec::new(),
        });
    }
    if known.is_some_and(|known| **known == registry) {
        return Ok(Vec::new());
    }
    if known.is_none() && state.registries().count() >= MAX_REGISTRIES {
        let words = complete_advice(state.level(), &["registry", "rm", "HOST"]);
        return Err(RejectionKind::TooManyRegistries.advise(state.level(), [words], |[command]| {
            format!(
                "there are already settings for {MAX_REGISTRIES} registries, the largest number; to remove \
                 one: {command}"
            )
        }));
    }
    let registry = Registry { updated: state.now(), ..registry };
    Ok(vec![Event::RegistryRecorded { registry: Arc::new(registry) }])
}

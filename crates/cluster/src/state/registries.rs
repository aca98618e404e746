//! Registries: how nodes connect to them, and the credentials for them.

use super::{
    Rejection, State,
    domain::Domain,
    handler::{EventsResult, Handler, Rules, redact_blob},
    history::Content,
};
use crate::{
    access::is_own_registry,
    command::Command,
    event::Event,
    level::Level,
    model::{AuditEntry, DOCKER_HUB, Registry, RegistryLogin, RegistryRoles, StackSpec, qualify_image_name},
};
use std::{collections::BTreeSet, sync::Arc};

impl State {
    /// Returns the registries that have settings, by host.
    pub fn registries(&self) -> impl Iterator<Item = &Arc<Registry>> {
        self.registries.values()
    }

    /// Returns the settings of a registry.
    #[must_use]
    pub fn registry(&self, host: &str) -> Option<&Arc<Registry>> {
        self.registries.get(host)
    }

    /// Returns the registry of images whose names contain no registry.
    #[must_use]
    pub fn default_registry(&self) -> &str {
        self.registries().find(|registry| registry.default).map_or(DOCKER_HUB, |registry| &registry.host)
    }

    /// Returns the registry through which nodes pull images of other registries, if there is one.
    #[must_use]
    pub fn cache_registry(&self) -> Option<&str> {
        self.registries().find(|registry| registry.cache).map(|registry| &*registry.host)
    }

    /// Returns whether the cluster is logged in to any registry.
    #[must_use]
    pub fn has_logins(&self) -> bool {
        self.registries().any(|registry| registry.login.is_some())
    }

    /// Returns the logins for these registries, their mirrors and the cache.
    #[must_use]
    pub fn logins_for<'a>(
        &'a self,
        registries: impl IntoIterator<Item = &'a str>,
    ) -> Vec<(&'a Arc<str>, &'a RegistryLogin)> {
        let mut hosts = BTreeSet::new();
        for host in registries {
            if hosts.insert(host)
                && let Some(registry) = self.registry(host)
            {
                hosts.extend(registry.mirrors.iter().map(String::as_str));
            }
        }
        if !hosts.is_empty() {
            hosts.extend(self.cache_registry());
        }
        let known = hosts.into_iter().filter_map(|host| self.registry(host));
        known.filter_map(|registry| Some((&registry.host, registry.login.as_ref()?))).collect()
    }

    /// Returns the images that nodes may need, by name: those of the services' current templates, of the
    /// templates that tasks run, and of older ones for rollbacks.
    #[must_use]
    pub fn images_in_use(&self) -> BTreeSet<&str> {
        let templates = self.services().flat_map(|service| service.templates.values());
        // A command in the container of another task has no image.
        templates.map(|template| &*template.spec.container.image).filter(|image| !image.is_empty()).collect()
    }

    /// Adds the default registry to the image names of a stack that contain none, so that a later change of
    /// the default does not affect them.
    pub fn qualify_images(&self, spec: &mut StackSpec) {
        for service in spec.services.values_mut() {
            self.qualify_image(&mut service.template.container.image);
        }
    }

    /// Adds the default registry to an image name that contains none.
    pub fn qualify_image(&self, image: &mut String) {
        *image = qualify_image_name(image, self.default_registry()).into_owned();
    }
}

/// Largest number of registries with settings. Every node gets all of them.
const MAX_REGISTRIES: usize = 256;

/// Changes the settings of a registry. `None` keeps a setting. `default` and `cache` tell whether the registry has these
/// roles: the default registry has the images whose names contain no registry, and nodes pull images of other registries
/// through the cache.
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
        // Docker Hub is the default if no other registry is.
        registry.default = default.unwrap_or(registry.default) && host != DOCKER_HUB;
        registry.cache = cache.unwrap_or(registry.cache);
        // Only one registry is the default, and only one is the cache.
        let mut events = Vec::new();
        for other in state.registries().filter(|other| *other.host != *host) {
            let mut changed = Registry::clone(other);
            changed.default &= default != Some(true);
            changed.cache &= cache != Some(true);
            if changed != **other {
                events.extend(record(state, changed)?);
            }
        }
        events.extend(record(state, registry)?);
        Ok(events)
    })
}

pub(crate) fn set_roles<'a>(host: &'a str, expected: Option<u64>, roles: &'a RegistryRoles) -> Handler<'a> {
    let audit = move |_: &State| AuditEntry::new("registry.set", host);
    Rules::for_admins(Level::SEVENTH, audit).with_effects(move |state| {
        let registry = state.registry(host).ok_or_else(|| Rejection::missing("registry", host))?;
        if registry.roles.as_ref().map(|roles| roles.version) != expected {
            return Err(Rejection::Conflict(format!(
                "the replicas of registry {host} have changed; try again"
            )));
        }
        record(state, Registry { roles: Some(roles.clone()), ..Registry::clone(registry) })
    })
}

/// A recovered state may be older than writes that a standby has missed. Primaries report them again.
pub(super) fn forget_in_sync_standbys(state: &mut State) {
    let registries: Vec<_> = state.registries().cloned().collect();
    for mut registry in registries {
        if let Some(roles) = &mut Arc::make_mut(&mut registry).roles {
            roles.in_sync.clear();
            state.registries.insert(registry.host.clone(), registry);
        }
    }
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

pub(crate) fn remove(host: &str) -> Handler<'_> {
    let audit = move |_: &State| AuditEntry::new("registry.remove", host);
    Rules::for_admins(Level::THIRD, audit).with_effects(move |state| match state.registry(host) {
        Some(known) if known.is_replicated() && is_own_registry(state, host) => {
            Err(Rejection::Precondition(format!(
                "nodes need these settings to find the replicas of registry {host}; to give it up, first run: \
                 wharf registry set {host} --cache=false --default=false"
            )))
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
        return Ok(known
            .map(|known| Event::RegistryRemoved { host: known.host.clone() })
            .into_iter()
            .collect());
    }
    if known.is_some_and(|known| **known == registry) {
        return Ok(Vec::new());
    }
    if known.is_none() && state.registries().count() >= MAX_REGISTRIES {
        return Err(Rejection::Precondition(format!(
            "there are already settings for {MAX_REGISTRIES} registries, the largest number; to remove one: wharf registry rm"
        )));
    }
    let registry = Registry { updated: state.now(), ..registry };
    Ok(vec![Event::RegistryRecorded { registry: Arc::new(registry) }])
}

pub(super) fn redact_registry(registry: &mut Registry) {
    registry.login.iter_mut().for_each(|login| redact_blob(&mut login.password));
}

/// Events about registries.
pub(crate) struct Registries;

impl Domain for Registries {
    fn apply(&self, state: &mut State, event: &Event) {
        match event {
            Event::RegistryRecorded { registry } => {
                state.registries.insert(registry.host.clone(), registry.clone());
            }
            Event::RegistryRemoved { host } => {
                state.registries.remove(host);
            }
            _ => {}
        }
    }

    fn describe(&self, state: &State, event: &Event) -> Option<Content> {
        Some(match event {
            Event::RegistryRecorded { registry } => {
                let known = state.registry(&registry.host);
                let epoch = known.and_then(|known| known.roles.as_ref()).map_or(0, |roles| roles.epoch);
                if let Some(roles) = registry.roles.as_ref().filter(|roles| roles.epoch != epoch) {
                    let message = format!("its primary is {}", roles.primary.address);
                    return Some(Content::new("registry", &registry.host, "moved", message.as_str()));
                }
                let before = known.and_then(|known| known.login.as_ref());
                let (action, user) = match (before, &registry.login) {
                    (before, Some(now)) if before != Some(now) => ("logged in", &*now.user),
                    (Some(_), None) => ("logged out", ""),
                    _ => ("changed", ""),
                };
                Content::new("registry", &registry.host, action, user)
            }
            Event::RegistryRemoved { host } => Content::new("registry", host, "forgotten", ""),
            _ => return None,
        })
    }
}

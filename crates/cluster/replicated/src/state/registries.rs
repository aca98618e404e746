//! Stores and queries the settings of image registries: how nodes connect to them, the credentials for them,
//! and the roles of their replicas.

use super::{State, domain::Domain, history::Content, redaction::redact_blob};
use crate::event::Event;
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{
    DOCKER_HUB, ImageParts, Registry, RegistryLogin, StackSpec, image_registry, qualify_image_name,
    strip_registry,
};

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

    /// Returns whether two images are from one repository. A registry and its mirrors count as one, because a
    /// registry that replaces a lost one is its mirror, and unchanged files then name the new address.
    #[must_use]
    pub fn is_same_repository(&self, first: &str, second: &str) -> bool {
        let [first_path, second_path] =
            [first, second].map(|image| ImageParts::split(strip_registry(image)).repository);
        if first_path != second_path {
            return false;
        }
        let [first_hosts, second_hosts] = [first, second].map(|image| {
            let host = image_registry(image);
            let mirrors = self.registry(host).into_iter().flat_map(|registry| &registry.mirrors);
            BTreeSet::from_iter(mirrors.map(String::as_str).chain([host]))
        });
        !first_hosts.is_disjoint(&second_hosts)
    }

    /// Returns whether two images have one tag of [one repository](Self::is_same_repository).
    #[must_use]
    pub fn is_same_tag(&self, first: &str, second: &str) -> bool {
        ImageParts::split(first).tag == ImageParts::split(second).tag
            && self.is_same_repository(first, second)
    }

    /// Returns whether two images have [one tag](Self::is_same_tag), and the same digest or none.
    #[must_use]
    pub fn is_same_build(&self, first: &str, second: &str) -> bool {
        ImageParts::split(first).digest == ImageParts::split(second).digest && self.is_same_tag(first, second)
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
            hosts.insert(host);
            if let Some(registry) = self.registry(host) {
                hosts.extend(registry.mirrors.iter().map(String::as_str));
            }
        }
        if !hosts.is_empty() {
            hosts.extend(self.cache_registry());
        }
        let configured = hosts.into_iter().filter_map(|host| self.registry(host));
        configured.filter_map(|registry| Some((&registry.host, registry.login.as_ref()?))).collect()
    }

    /// Returns the images that nodes may need, by name: the images of the services' current templates, of the
    /// templates that tasks run, and of older ones for rollbacks.
    #[must_use]
    pub fn images_in_use(&self) -> BTreeSet<&str> {
        let templates = self.services().flat_map(|service| service.templates.values());
        let removed = self.list_recently_removed_stacks().flat_map(|stack| stack.list_earlier_specs());
        let earlier = self.list_earlier_specs().chain(removed);
        let earlier = earlier.flat_map(|spec| spec.template.container.list_images());
        templates.flat_map(|template| template.spec.container.list_images()).chain(earlier).collect()
    }

    /// Adds the default registry to the image names of a stack that contain none, so that a later change of
    /// the default does not affect them.
    pub fn qualify_images(&self, spec: &mut StackSpec) {
        for service in spec.services.values_mut() {
            self.qualify_image(&mut service.template.container.image);
        }
        self.qualify_step_images(spec);
    }

    /// Adds the default registry to an image name that contains none.
    pub fn qualify_image(&self, image: &mut String) {
        *image = qualify_image_name(image, self.default_registry()).into_owned();
    }
}

/// Forgets which standbys of replicated registries have all writes. Called when the state is recovered, for
/// example from a backup: a standby may have missed writes since, and must not take over. The primaries
/// report their standbys again.
pub(super) fn forget_in_sync_standbys(state: &mut State) {
    let registries: Vec<_> = state.registries().cloned().collect();
    for mut registry in registries {
        if let Some(roles) = &mut Arc::make_mut(&mut registry).roles {
            roles.in_sync.clear();
            roles.guards.may_be_outdated = roles.is_replicated;
            state.registries.insert(registry.host.clone(), registry);
        }
    }
}

pub(super) fn redact_registry(registry: &mut Registry) {
    if let Some(login) = &mut registry.login {
        redact_blob(&mut login.password);
    }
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
                let stored = state.registry(&registry.host);
                // The epoch counts the changes of the primary replica.
                let epoch = stored.and_then(|stored| stored.roles.as_ref()).map_or(0, |roles| roles.epoch);
                if let Some(roles) = registry.roles.as_ref().filter(|roles| roles.epoch != epoch) {
                    let message = format!("its primary is {}", roles.primary.address);
                    return Some(Content::new("registry", &registry.host, "moved", message.as_str()));
                }
                let before = stored.and_then(|stored| stored.login.as_ref());
                let (action, user) = match (before, &registry.login) {
                    (before, Some(after)) if before != Some(after) => ("logged in", &*after.user),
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

//! Settings of registries, as clients read them.

use super::{Affected, Filter, SortKey, View};
use crate::core::Core;
use wharf_model as model;
use wharf_proto::v1;
use wharf_replicated::{access::Rights, event::Event, state::State};

impl View for v1::Registry {
    fn select(filter: &Filter, _: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        let selected = state.registries().filter(|registry| filter.selects_name(&registry.host));
        selected.map(|registry| (SortKey::from_name(&registry.host), convert_registry(registry)))
    }

    /// Every user sees all registries, but only admins see the user name of a login.
    fn restrict(&mut self, _: &State, _: &Rights) -> bool {
        self.user.clear();
        true
    }

    fn add_affected(event: &Event, _: &State, affected: &mut Affected) {
        affected.everything |=
            matches!(event, Event::RegistryRecorded { .. } | Event::RegistryRemoved { .. });
    }
}

/// Converts the settings of a registry, without the password.
pub(crate) fn convert_registry(registry: &model::Registry) -> v1::Registry {
    // A replicated registry has a primary and standbys. For other registries, these fields stay empty.
    let roles = registry.roles.clone().unwrap_or_default();
    v1::Registry {
        host: registry.host.to_string(),
        mirrors: registry.mirrors.clone(),
        plain_http: registry.plain_http,
        default: registry.default,
        user: registry.login.as_ref().map(|login| login.user.clone()).unwrap_or_default(),
        updated: registry.updated.0,
        cache: registry.cache,
        replica_identities: roles.guards.identities.clone(),
        primary: roles.primary.address,
        standbys: roles.in_sync.iter().map(|standby| standby.address.clone()).collect(),
        standbys_behind: roles
            .standbys
            .difference(&roles.in_sync)
            .map(|standby| standby.address.clone())
            .collect(),
    }
}

//! Converts `links`, which give other services additional names, to network aliases.

use indexmap::IndexMap;

use super::field::Field;
use super::names::is_host_name;
use crate::model::{NetworkMode, Service};
use crate::report::Report;
use crate::tree::Budget;

/// Adds the link names as aliases in the networks that both services use. An alias is visible to all services
/// in a network, so a name that is already in use there is an error. `definitions` contains the services as
/// they are defined in the Compose files.
pub(super) fn add_aliases(
    services: &mut IndexMap<String, Service>,
    definitions: &[(&str, Field<'_>)],
    report: &mut Report,
    budget: &Budget,
) {
    for (name, field) in definitions {
        // Services of disabled profiles are defined, but not part of the project.
        if !services.contains_key(*name) {
            continue;
        }
        let links = field.as_object().and_then(|service| service.field("links"));
        for link in links.map(|links| links.parse_non_empty_items(report)).unwrap_or_default() {
            let Some(text) = link.parse_text(report) else { continue };
            // A link is `SERVICE` or `SERVICE:ALIAS`. A service is reachable by its own name without an
            // alias.
            let Some((other, alias)) = text.split_once(':').filter(|(other, alias)| other != alias) else {
                continue;
            };
            if !is_host_name(alias) {
                link.error(report, format_args!("{alias:?} is not a valid host name"));
                continue;
            }
            // The alias is copied into each network of the other service, at most.
            let networks = services.get(other).map_or(0, |service| service.network.networks().count());
            if !budget.spend(networks * (1 + alias.len() / 32)) {
                link.error(report, "the project is too large after adding the aliases of links");
                return;
            }
            add_alias(services, name, other, alias, &link, report);
        }
    }
}

/// Returns whether `host_name` refers to `service` in the network `network_key`, as its name or as an alias.
fn has_host_name(service: &Service, network_key: &str, host_name: &str) -> bool {
    let Some((_, connection)) = service.network.networks().find(|(key, _)| *key == network_key) else {
        return false;
    };
    service.name == host_name || connection.aliases.iter().any(|alias| alias == host_name)
}

/// Gives the service `other` the name `alias` in all networks that it shares with the service `name`.
fn add_alias(
    services: &mut IndexMap<String, Service>,
    name: &str,
    other: &str,
    alias: &str,
    link: &Field<'_>,
    report: &mut Report,
) {
    let list_networks = |service_name: &str| -> Vec<String> {
        let Some(service) = services.get(service_name) else { return Vec::new() };
        service.network.networks().map(|(key, _)| key.to_owned()).collect()
    };
    let other_networks = list_networks(other);
    let shared: Vec<String> =
        list_networks(name).into_iter().filter(|key| other_networks.contains(key)).collect();
    // A link to a missing service needs no warning, because it is reported as a missing dependency.
    if shared.is_empty() && services.contains_key(other) {
        link.warn(report, "has no effect", "the two services have no network in common");
    }
    let is_bystander = |service: &Service| {
        service.name != name
            && service.name != other
            && service.network.networks().any(|(key, _)| shared.iter().any(|common| common == key))
    };
    if services.values().any(is_bystander) {
        let hint = "a name belongs to a network: to keep it from other services, put them into another one";
        link.warn(report, "the alias is visible to all services of the network", hint);
    }
    for key in shared {
        let conflict =
            services.values().find(|service| service.name != other && has_host_name(service, &key, alias));
        if let Some(conflict) = conflict {
            let message =
                format!("the name {alias:?} already refers to {:?} in the network {key:?}", conflict.name);
            let hint = format!("use the service name {other:?}, or put the services into separate networks");
            link.error_hint(report, message, hint);
            return;
        }
        if let Some(service) = services.get_mut(other)
            && let NetworkMode::Networks(networks) = &mut service.network
            && let Some(connection) = networks.get_mut(&key)
            && !connection.aliases.iter().any(|existing| existing == alias)
        {
            connection.aliases.push(alias.to_owned());
        }
    }
}

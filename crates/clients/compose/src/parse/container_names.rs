//! Parses `container_name`, which names a container in Docker's API, and is a host name in Docker's networks.

use indexmap::IndexMap;

use super::field::Field;
use super::names::is_host_name;
use crate::model::{NetworkMode, Service};
use crate::report::Report;

/// Longest alias in a network.
const MAX_ALIAS_LENGTH: usize = 63;

/// Records each `container_name`, and adds it as an alias in all networks of its service. `definitions`
/// contains the services as they are defined in the Compose files.
pub(super) fn add_aliases(
    services: &mut IndexMap<String, Service>,
    definitions: &[(&str, Field<'_>)],
    report: &mut Report,
) {
    for (name, definition) in definitions {
        let Some(field) = definition.as_object().and_then(|service| service.field("container_name")) else {
            continue;
        };
        // Services of disabled profiles are not part of the project.
        let Some(named) = services.get_mut(*name) else { continue };
        let Some(alias) = field.parse_text(report) else { continue };
        named.container_name = Some(alias.clone());
        if alias == *name {
            continue;
        }
        if !is_host_name(&alias) || alias.len() > MAX_ALIAS_LENGTH {
            field.warn(report, "has no effect in networks", "it cannot be a host name");
        } else if services.contains_key(&alias) {
            field.warn(report, "has no effect in networks", "another service has this name");
        } else if let Some(service) = services.get_mut(*name)
            && let NetworkMode::Networks(networks) = &mut service.network
        {
            for connection in networks.values_mut().filter(|connection| !connection.aliases.contains(&alias))
            {
                connection.aliases.push(alias.clone());
            }
        }
    }
}

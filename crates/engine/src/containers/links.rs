//! Links and other settings in networks that users change after the creation of a container:
//! `docker network connect`, and `docker rm --link`. The node stores them, because the cluster only keeps the
//! settings from the creation.

use std::sync::Arc;

use http::StatusCode;
use wharf_cluster::local_name::local_name;
use wharf_proto::v1::{self, HostEntries, HostEntry, Lifecycle, Live, UpdateContainer, interaction::What};

use super::{
    container::Container,
    definition::Definition,
    inspect, lookup,
    request::Endpoint,
    spec,
    spec::{parse_link, replace_named_links},
};
use crate::{
    engine::Engine,
    error::ApiError,
    networks,
    reply::{self, Reply},
};

/// Stores the settings of a container in a network that it has joined or, without `endpoint`, left. These are
/// its links, driver options and MAC address there. The cluster itself stores its aliases and IP addresses.
pub(crate) async fn change_endpoint(
    engine: &Engine,
    container: &Container,
    network: &v1::Network,
    endpoint: Option<Endpoint>,
) -> Result<(), ApiError> {
    let live = inspect::read_live(engine, container).await;
    let mut definition = inspect::current_definition(container, live.as_ref());
    let id = networks::id_of(network);
    // Remove the previous settings, which may be stored under a name of the network or under its id.
    let count_before = definition.networks.len();
    definition
        .networks
        .retain(|key, _| ![&network.name, local_name(&network.name), &id].contains(&key.as_str()));
    let had_settings = definition.networks.len() != count_before;
    let endpoint = endpoint.filter(has_settings_for_node);
    if endpoint.is_none() && !had_settings {
        return Ok(());
    }
    // The id is the key, because a node's Docker socket and the cluster's socket can name a network
    // differently.
    definition.networks.extend(endpoint.map(|endpoint| (id, endpoint)));
    let mut hosts = current_hosts(container, live.as_ref());
    replace_named_links(&mut hosts, &definition);
    store(engine, container, &definition, hosts).await
}

/// Returns whether an endpoint has any of the settings that only the node stores.
fn has_settings_for_node(endpoint: &Endpoint) -> bool {
    endpoint.links.as_ref().is_some_and(|links| !links.is_empty())
        || endpoint.driver_opts.as_ref().is_some_and(|options| !options.is_empty())
        || !endpoint.mac_address.is_empty()
}

/// Handles `DELETE /containers/{name}/{alias}?link=1`: removes the link `alias` of a container.
pub(super) async fn remove(engine: &Arc<Engine>, name: &str, alias: &str) -> Reply {
    let container = lookup::find(engine, name).await?;
    container.require_standalone("remove a link of")?;
    let live = inspect::read_live(engine, &container).await;
    let mut definition = inspect::current_definition(&container, live.as_ref());
    let mut hosts = current_hosts(&container, live.as_ref());
    if !remove_link(&mut definition, &mut hosts, alias) {
        return Err(ApiError::not_found(format!("No such link: {name}/{alias}")));
    }
    store(engine, &container, &definition, hosts).await?;
    Ok(reply::empty(StatusCode::NO_CONTENT))
}

/// Removes a link and its host names. Returns false if there is none with this name.
fn remove_link(definition: &mut Definition, hosts: &mut Vec<HostEntry>, alias: &str) -> bool {
    let Some(links) = &mut definition.host_config.links else { return false };
    let count = links.len();
    links.retain(|link| parse_link(link).1 != alias);
    if links.len() == count {
        return false;
    }
    let address = hosts.iter().find(|entry| entry.name == alias).map(|entry| entry.address.clone());
    hosts.retain(|entry| entry.name != alias);
    // The name of the linked container is also a host name, as long as another link leads to it.
    let has_address = |entry: &HostEntry| Some(&entry.address) == address.as_ref();
    let aliases: Vec<&str> = links.iter().map(|link| parse_link(link).1).collect();
    let is_still_linked =
        hosts.iter().any(|entry| has_address(entry) && aliases.contains(&entry.name.as_str()));
    if !is_still_linked {
        hosts.retain(|entry| !has_address(entry));
    }
    true
}

/// Returns the additional host names of a container, including links. A link has the address `task:ID` or
/// `name:NAME`, which the node resolves.
fn current_hosts(container: &Container, live: Option<&Live>) -> Vec<HostEntry> {
    let changed = live.and_then(|live| live.changed.as_ref()?.extra_hosts.as_ref());
    changed.map_or_else(|| container.spec().extra_hosts.clone(), |hosts| hosts.entries.clone())
}

/// Stores changed settings on the container's node, which applies them to a running program as far as
/// possible.
async fn store(
    engine: &Engine,
    container: &Container,
    definition: &Definition,
    hosts: Vec<HostEntry>,
) -> Result<(), ApiError> {
    let own_addresses = definition.networks.values().map(|endpoint| &endpoint.mac_address);
    // A container has one interface for all networks.
    let mac_address =
        own_addresses.chain([&definition.config.mac_address]).find(|address| !address.is_empty());
    let restart_policy = spec::convert_restart_policy(&definition.host_config)?;
    let request = UpdateContainer {
        lifecycle: Some(Lifecycle { request: definition.encode()?.into(), ..restart_policy }),
        extra_hosts: Some(HostEntries { entries: hosts }),
        mac_address: Some(mac_address.cloned().unwrap_or_default()),
        ..UpdateContainer::default()
    };
    engine.act(&container.task.id, What::Update(request)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::spec::tests::definition;
    use serde_json::json;

    #[test]
    fn a_removed_link_takes_its_host_names_with_it() {
        let links = ["db:sql", "/db:/web/data", "cache:cache"];
        let mut definition = definition(&json!({ "HostConfig": { "Links": links } }));
        let hosts =
            [("sql", "task:1"), ("data", "task:1"), ("db", "task:1"), ("cache", "task:2"), ("x", "10.0.0.7")];
        let hosts =
            hosts.map(|(name, address)| HostEntry { name: name.to_owned(), address: address.to_owned() });
        let mut hosts = hosts.to_vec();
        let names =
            |hosts: &[HostEntry]| -> Vec<String> { hosts.iter().map(|entry| entry.name.clone()).collect() };
        assert!(remove_link(&mut definition, &mut hosts, "data"));
        assert_eq!(names(&hosts), ["sql", "db", "cache", "x"]);
        assert!(remove_link(&mut definition, &mut hosts, "sql"));
        assert_eq!(names(&hosts), ["cache", "x"]);
        assert!(!remove_link(&mut definition, &mut hosts, "sql"));
        assert_eq!(definition.host_config.links, Some(vec!["cache:cache".to_owned()]));
    }
}

//! Changes the links and network settings of an existing container, for `docker network connect`,
//! `docker network disconnect` and `docker rm --link`.
//!
//! The cluster keeps only the settings from the container's creation, so the container's node stores the
//! changes. Each function reads the current settings from the node (`Live`), changes them, and sends them
//! back. A link is stored twice: in the `Definition`, which `docker inspect` shows, and as an entry of
//! `/etc/hosts`.

use std::sync::Arc;

use http::StatusCode;
use wharf_model::local_name::local_name;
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

/// Stores the settings of a container in a network: its links, driver options and MAC address there.
/// `endpoint` is `None` if the container has left the network, and the settings are then removed. Aliases and
/// IP addresses are not handled here, because the cluster stores them.
pub(crate) async fn change_endpoint(
    engine: &Engine,
    container: &Container,
    network: &v1::Network,
    endpoint: Option<Endpoint>,
) -> Result<(), ApiError> {
    let live = inspect::read_live(engine, container).await;
    let mut definition = inspect::current_definition(container, live.as_ref());
    let id = networks::id_of(network);
    // Remove the previous settings. Their key may be the network's name in the cluster (`net@node`), its name
    // at a node's socket (`net`), or its id.
    let count_before = definition.networks.len();
    definition
        .networks
        .retain(|key, _| ![&network.name, local_name(&network.name), &id].contains(&key.as_str()));
    let had_settings = definition.networks.len() != count_before;
    let endpoint = endpoint.filter(has_settings_for_node);
    if endpoint.is_none() && !had_settings {
        return Ok(());
    }
    if let Some(endpoint) = endpoint {
        // The id is the key, because a node's Docker socket and the cluster's socket can name a network
        // differently.
        definition.networks.insert(id, endpoint);
    }
    let mut hosts = current_hosts(container, live.as_ref());
    // Derive the host names for links in user-defined networks again, from the changed definition.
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
    let count_before = links.len();
    links.retain(|link| alias_of(link) != alias);
    if links.len() == count_before {
        return false;
    }
    let linked_address = hosts.iter().find(|entry| entry.name == alias).map(|entry| entry.address.clone());
    hosts.retain(|entry| entry.name != alias);
    // The link `db:sql` has added two host names with the same address: the alias `sql`, and the container's
    // name `db`. The container's name is removed together with the last link to that container.
    let is_linked_container = |entry: &HostEntry| Some(&entry.address) == linked_address.as_ref();
    let remaining_aliases: Vec<&str> = links.iter().map(|link| alias_of(link)).collect();
    let is_still_linked = hosts
        .iter()
        .any(|entry| is_linked_container(entry) && remaining_aliases.contains(&entry.name.as_str()));
    if !is_still_linked {
        hosts.retain(|entry| !is_linked_container(entry));
    }
    true
}

/// Returns the alias of a link: `sql` for `db:sql`.
fn alias_of(link: &str) -> &str {
    let (_container, alias) = parse_link(link);
    alias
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
    // A container has one interface for all networks, so the first MAC address that is set applies.
    let network_macs = definition.networks.values().map(|endpoint| &endpoint.mac_address);
    let mac_address =
        network_macs.chain([&definition.config.mac_address]).find(|address| !address.is_empty());
    // The encoded definition is part of `Lifecycle`, which also holds the restart policy. So the unchanged
    // policy is sent again.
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

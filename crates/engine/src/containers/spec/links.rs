//! Links to other containers (`docker run --link`): host names with the other container's address, and
//! variables that describe its ports and settings.

use std::collections::BTreeSet;

use wharf_cluster::local_name::local_name;
use wharf_proto::v1;

use super::{References, networks::requested_networks, parse_environment};
use crate::{
    containers::{container::Container, definition::Definition},
    error::ApiError,
};

/// Variables of the linked container that only its own programs need.
const PRIVATE_VARIABLES: [&str; 2] = ["HOME", "PATH"];
/// Text before the name of a container in place of a host's address. Nodes look up the address by this name.
const NAME_PREFIX: &str = "name:";

/// Returns the containers whose addresses a request needs: the name or id of each, and its name in this
/// container.
///
/// In user-defined networks, links need no address: they are only additional names, and the linked container
/// may not exist yet.
pub(in crate::containers) fn parse_address_links(
    definition: &Definition,
) -> impl Iterator<Item = (&str, &str)> {
    let mut links: Vec<_> = parse_links(definition).collect();
    if !links.is_empty() && !requested_networks(definition).is_empty() {
        links.clear();
    }
    links.into_iter()
}

/// Returns the name or id of the linked container, and the host name for it, for each link of a request.
fn parse_links(definition: &Definition) -> impl Iterator<Item = (&str, &str)> {
    let of_networks = definition.networks.values().flat_map(|endpoint| endpoint.links.iter().flatten());
    let links = definition.host_config.links.iter().flatten().chain(of_networks);
    links.map(|link| parse_link(link))
}

/// Parses a link: the name or id of the linked container, and the host name for it.
pub(in crate::containers) fn parse_link(link: &str) -> (&str, &str) {
    // Tools that create a container again send links as inspect shows them: `/db:/web/db`.
    let (name, alias) = link.split_once(':').unwrap_or((link, link));
    (name.trim_start_matches('/'), alias.rsplit('/').next().unwrap_or(alias))
}

/// Returns the host names for links in user-defined networks. The node's name server answers requests for
/// them with the address of the linked container.
fn list_named_links(definition: &Definition) -> impl Iterator<Item = v1::HostEntry> {
    // Without another name, a link needs no entry: the name server resolves the names of all containers in a
    // network.
    let links: BTreeSet<_> = parse_links(definition).filter(|(name, alias)| name != alias).collect();
    let entry = |(name, alias): (&str, &str)| v1::HostEntry {
        name: alias.to_owned(),
        address: format!("{NAME_PREFIX}{}", local_name(name)),
    };
    links.into_iter().map(entry)
}

/// Replaces the host names for links in user-defined networks, after the container joined or left a network.
pub(in crate::containers) fn replace_named_links(hosts: &mut Vec<v1::HostEntry>, definition: &Definition) {
    hosts.retain(|entry| !entry.address.starts_with(NAME_PREFIX));
    hosts.extend(list_named_links(definition));
}

/// Adds the host names and variables of all links. Adds the service of a container whose address is needed to
/// `beside`: both containers have to be on the same node.
pub(super) fn add_links(
    container: &mut v1::ContainerSpec,
    definition: &Definition,
    references: &References<'_>,
    beside: &mut BTreeSet<String>,
) -> Result<(), ApiError> {
    if !requested_networks(definition).is_empty() {
        container.extra_hosts.extend(list_named_links(definition));
        return Ok(());
    }
    for (name, alias) in parse_address_links(definition) {
        let target = references.container(name)?;
        beside.insert(target.service.name.clone());
        // The node replaces `task:ID` by the current address of this task at each start.
        let address = format!("task:{}", target.task.id);
        for name in BTreeSet::from([alias.to_owned(), target.name()]) {
            container.extra_hosts.push(v1::HostEntry { name, address: address.clone() });
        }
        for (variable, value) in link_variables(alias, target) {
            container.environment.entry(variable).or_insert(value);
        }
    }
    Ok(())
}

/// Returns the variables that describe a linked container. In place of its address they have its host name,
/// which stays valid when the container gets another address.
fn link_variables(alias: &str, target: &Container) -> Vec<(String, String)> {
    let prefix = alias.to_uppercase().replace('-', "_");
    let mut variables = vec![(format!("{prefix}_NAME"), format!("/{}/{alias}", target.name()))];
    let config = target.definition().unwrap_or_default().config;
    let parse_port = |name: &String| {
        let (number, protocol) = name.split_once('/').unwrap_or((name, "tcp"));
        // `false` is less than `true`, so ports of TCP come first.
        Some((protocol != "tcp", protocol.to_owned(), number.parse::<u16>().ok()?))
    };
    let ports: BTreeSet<_> =
        config.exposed_ports.iter().flat_map(|ports| ports.keys()).filter_map(parse_port).collect();
    for (index, (_, protocol, port)) in ports.iter().enumerate() {
        let url = format!("{protocol}://{alias}:{port}");
        if index == 0 {
            variables.push((format!("{prefix}_PORT"), url.clone()));
        }
        let name = format!("{prefix}_PORT_{port}_{}", protocol.to_uppercase());
        let parts = [("ADDR", alias.to_owned()), ("PORT", port.to_string()), ("PROTO", protocol.clone())];
        variables.extend(parts.into_iter().map(|(part, value)| (format!("{name}_{part}"), value)));
        variables.push((name, url));
    }
    let settings = parse_environment(config.env.as_deref().unwrap_or_default());
    let shared = settings.into_iter().filter(|(name, _)| !PRIVATE_VARIABLES.contains(&name.as_str()));
    variables.extend(shared.map(|(name, value)| (format!("{prefix}_ENV_{name}"), value)));
    variables
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::spec::tests::definition;
    use serde_json::json;
    use std::{collections::BTreeMap, sync::Arc};

    #[test]
    fn variables_describe_a_linked_container() {
        let mut target = crate::containers::container::tests::container("db-1", "running");
        let stored = definition(&json!({
            "Env": ["PATH=/bin", "USER=web"], "ExposedPorts": { "53/udp": {}, "80/tcp": {}, "9/tcp": {} }
        }));
        let mut service = v1::Service::clone(&target.service);
        let template = service.spec.as_mut().and_then(|spec| spec.template.as_mut());
        let spec = template.and_then(|template| template.container.as_mut()).unwrap();
        spec.lifecycle =
            Some(v1::Lifecycle { request: stored.encode().unwrap().into(), ..Default::default() });
        target.service = Arc::new(service);
        let variables: BTreeMap<String, String> = link_variables("my-db", &target).into_iter().collect();
        let value = |name: &str| variables[name].as_str();
        // `MY_DB_PORT` has the lowest port of TCP.
        assert_eq!((value("MY_DB_NAME"), value("MY_DB_PORT")), ("/db-1/my-db", "tcp://my-db:9"));
        assert_eq!(
            (value("MY_DB_PORT_53_UDP"), value("MY_DB_PORT_80_TCP_ADDR")),
            ("udp://my-db:53", "my-db")
        );
        assert_eq!((value("MY_DB_PORT_80_TCP_PORT"), value("MY_DB_PORT_80_TCP_PROTO")), ("80", "tcp"));
        assert_eq!(value("MY_DB_ENV_USER"), "web");
        assert!(!variables.contains_key("MY_DB_ENV_PATH"), "{variables:?}");
    }
}

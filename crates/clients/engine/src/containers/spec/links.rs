//! Links to other containers (`docker run --link NAME:ALIAS`). As in Docker, there are two kinds:
//!
//! * Address links, in the default network: the alias is a host name with the linked container's address, and
//!   environment variables describe the ports and settings of the linked container.
//! * Named links, in user-defined networks: the alias is only an additional DNS name for the linked
//!   container.
//!
//! Both are stored as `HostEntry`, with a reference in place of the address: `task:ID` or `name:NAME`.

use std::collections::BTreeSet;

use wharf_model::local_name::local_name;
use wharf_proto::v1;

use super::{References, networks::requested_networks, parse_environment};
use crate::{
    containers::{container::Container, definition::Definition},
    error::ApiError,
};

/// Environment variables of the linked container that are not passed on, because only its own processes need
/// them.
const PRIVATE_VARIABLES: [&str; 2] = ["HOME", "PATH"];
/// Prefix of a `HostEntry`'s address that refers to a container by name: `name:db`.
const NAME_PREFIX: &str = "name:";

/// Returns the address links of a request, each as the name or id of the linked container and its alias.
///
/// Returns nothing if the request uses user-defined networks. Links need no address there, and the linked
/// container may not exist yet.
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

/// Parses a link into the name or id of the linked container and its alias: `db:sql` gives `("db", "sql")`,
/// and `db` gives `("db", "db")`.
pub(in crate::containers) fn parse_link(link: &str) -> (&str, &str) {
    // Tools that create a container again send links as inspect shows them: `/db:/web/db`.
    let (name, alias) = link.split_once(':').unwrap_or((link, link));
    (name.trim_start_matches('/'), alias.rsplit('/').next().unwrap_or(alias))
}

/// Returns the host names for links in user-defined networks. The node's name server answers requests for
/// them with the address of the linked container.
fn list_named_links(definition: &Definition) -> impl Iterator<Item = v1::HostEntry> {
    // A link whose alias is the container's name needs no entry: the name server resolves the names of all
    // containers in a network.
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

/// Adds the host names and variables of all links. An address link needs both containers on the same node, so
/// the linked container's service is added to `beside`, the set of services whose node the new container must
/// share.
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

/// Returns the environment variables that describe a linked container. For the alias `db`, the exposed port
/// 5432 and the variable `USER=app`, they are:
///
/// ```text
/// DB_NAME=/CONTAINER/db
/// DB_PORT=tcp://db:5432
/// DB_PORT_5432_TCP=tcp://db:5432
/// DB_PORT_5432_TCP_ADDR=db
/// DB_PORT_5432_TCP_PORT=5432
/// DB_PORT_5432_TCP_PROTO=tcp
/// DB_ENV_USER=app
/// ```
///
/// They have the alias in place of an IP address, because it stays valid when the linked container gets
/// another address.
fn link_variables(alias: &str, target: &Container) -> Vec<(String, String)> {
    let prefix = alias.to_uppercase().replace('-', "_");
    let mut variables = vec![(format!("{prefix}_NAME"), format!("/{}/{alias}", target.name()))];
    let config = target.definition().unwrap_or_default().config;
    let parse_port = |name: &String| {
        let (number, protocol) = name.split_once('/').unwrap_or((name, "tcp"));
        // The first element is only a sort key: `false` is less than `true`, so TCP ports come first.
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

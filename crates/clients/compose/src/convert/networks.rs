//! Converts networks, the connections of services to them, and published ports.

use super::{cluster, compose};
use std::collections::BTreeMap;

use anyhow::{Context, Result};

/// Returns the specs of the project's networks by full name.
pub(super) fn network_specs(project: &compose::Project) -> BTreeMap<String, cluster::NetworkSpec> {
    let convert = |network: &compose::Network| cluster::NetworkSpec {
        driver: network.driver,
        internal: network.internal,
        attachable: network.attachable,
        ipv6: network.enable_ipv6,
        encrypted: network.encrypted,
        subnet: network.subnet.map(|subnet| cluster::Subnet::new(subnet.network(), subnet.prefix_len())),
        external: network.external,
        labels: network.labels.clone(),
        conf_list: network.conf_list.clone().unwrap_or_default(),
        mtu: network.mtu,
    };
    project.networks.values().map(|network| (network.name.clone(), convert(network))).collect()
}

pub(super) fn convert_mode(network: &compose::NetworkMode) -> cluster::NetworkMode {
    match network {
        compose::NetworkMode::Networks(_) | compose::NetworkMode::Bridge => cluster::NetworkMode::Bridge,
        compose::NetworkMode::Host => cluster::NetworkMode::Host,
        // With `service:NAME`, the container has no network of its own, because it shares the network of the
        // other service.
        compose::NetworkMode::None | compose::NetworkMode::Service(_) => cluster::NetworkMode::None,
    }
}

/// Returns the networks of a service by full name.
pub(super) fn network_uses(
    project: &compose::Project,
    network: &compose::NetworkMode,
) -> Result<BTreeMap<String, cluster::NetworkUse>> {
    let convert = |(key, used): (&str, &cluster::NetworkUse)| {
        let declared = project.networks.get(key).with_context(|| format!("network {key} is not declared"))?;
        Ok((declared.name.clone(), used.clone()))
    };
    network.networks().map(convert).collect()
}

/// Converts a port. Compose has a range of published ports, while the cluster stores either a single port or
/// a range.
pub(super) fn convert_port(port: &compose::Port) -> cluster::Port {
    let published = port.published.and_then(cluster::PortRange::single);
    cluster::Port {
        target: port.target,
        published,
        host_ip: port.host_ip.map(|address| address.to_string()),
        protocol: port.protocol,
        mode: port.mode,
        published_range: if published.is_none() { port.published } else { None },
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::load_stack, cluster};
    use cluster::{NetworkDriver, NetworkMode, NetworkSpec, NetworkUse, PortMode, PortRange, Protocol};

    #[test]
    fn networks_are_identified_by_full_names() {
        let stack = load_stack(
            "
name: shop
networks:
  back: {internal: true, driver_opts: {encrypted: }, ipam: {config: [{subnet: 10.90.0.0/16}]}}
  near: {name: near, driver: bridge, attachable: true, labels: {a: b}}
  shared: {external: true}
services:
  web: {image: a, networks: {back: {aliases: [w], priority: 3}, shared: }, x-wharf-traffic: local}
  all: {image: a, networks: [near], deploy: {mode: global}}
  job: {image: a, networks: [back], deploy: {mode: replicated-job}}
  alone: {image: a, network_mode: bridge}
  host: {image: a, network_mode: host}
",
        );
        let back = NetworkSpec {
            internal: true,
            encrypted: true,
            subnet: Some("10.90.0.0/16".parse().unwrap()),
            ..NetworkSpec::default()
        };
        let near = NetworkSpec {
            driver: NetworkDriver::Bridge,
            attachable: true,
            labels: [("a".to_owned(), "b".to_owned())].into(),
            ..NetworkSpec::default()
        };
        let shared = NetworkSpec { external: true, ..NetworkSpec::default() };
        let expected = [("near", near), ("shared", shared), ("shop_back", back)];
        assert_eq!(stack.networks, expected.map(|(name, spec)| (name.to_owned(), spec)).into());

        let names = |service: &str| {
            stack.services[service].template.container.networks.keys().cloned().collect::<Vec<_>>().join(" ")
        };
        let all = ["web", "all", "job", "alone", "host"].map(names);
        assert_eq!(all, ["shared shop_back", "near", "shop_back", "", ""]);
        let web = &stack.services["web"];
        let used = NetworkUse { aliases: vec!["w".to_owned()], address: None, priority: 3 };
        assert_eq!(web.template.container.networks["shop_back"], used);
        assert!(web.local_traffic && !stack.services["all"].local_traffic);
        assert_eq!(stack.services["host"].template.container.network_mode, NetworkMode::Host);
        // The spec must not change when it is sent to the controller.
        let sent = wharf_proto::v1::StackSpec::from(&stack);
        assert_eq!(cluster::StackSpec::try_from(sent).unwrap(), stack);
    }

    #[test]
    fn ports_are_published_on_every_node_unless_the_mode_is_host() {
        let stack = load_stack(
            "
name: shop
services:
  web:
    image: a
    ports: ['80', '5353:53/udp', {target: 81, mode: host}, '127.0.0.1:82:82', '8000-8010:83']
",
        );
        let ports = stack.services["web"].template.container.ports.iter();
        let ports: Vec<_> =
            ports.map(|port| (port.published, port.target, port.protocol, port.mode)).collect();
        let expected = [
            (None, 80, Protocol::Tcp, PortMode::Ingress),
            (Some(5353), 53, Protocol::Udp, PortMode::Ingress),
            (None, 81, Protocol::Tcp, PortMode::Host),
            (Some(82), 82, Protocol::Tcp, PortMode::Host),
        ];
        assert_eq!(ports[..4], expected);
        let range = stack.services["web"].template.container.ports[4].published_range;
        assert_eq!((ports[4].0, range), (None, Some(PortRange { first: 8000, last: 8010 })));
    }
}

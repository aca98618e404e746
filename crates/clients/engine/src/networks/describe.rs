//! Describes networks in the JSON format of Docker's API: the predefined networks (`bridge`, `host` and
//! `none`), which every node has, and the networks that the cluster stores.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use wharf_model::{IPV6_PREFIX_LENGTH, Subnet, ipv6_of};
use wharf_proto::v1;

use super::{
    PREDEFINED, id_of, id_of_predefined,
    settings::{LABEL, StoredSettings},
    shown_name,
};
use crate::{
    containers::Container,
    engine::{Engine, Scope},
    ids, system, times,
};

/// Network of ports that are published on every node.
pub(super) const INGRESS: &str = "ingress";

/// Describes the networks that every node has. Without a connection to a node, their addresses are unknown.
pub(super) async fn predefined(engine: &Engine) -> Vec<Value> {
    let node = system::describe_node(engine, engine.node()).await.unwrap_or_default();
    let describe = |name: &str| {
        let is_bridge = name == "bridge";
        let pools = if is_bridge && !node.subnet.is_empty() {
            json!([{ "Subnet": node.subnet, "Gateway": node.gateway }])
        } else {
            json!([])
        };
        // Tools identify the default network by this option.
        let options = if is_bridge {
            json!({ "com.docker.network.bridge.default_bridge": "true", "com.docker.network.bridge.enable_icc": "true" })
        } else {
            json!({})
        };
        json!({
            "Name": name,
            "Id": id_of_predefined(name),
            "Created": times::UNSET,
            "Scope": "local",
            "Driver": if name == "none" { "null" } else { name },
            "EnableIPv4": true,
            "EnableIPv6": false,
            "IPAM": { "Driver": "default", "Options": null, "Config": pools },
            "Internal": false,
            "Attachable": false,
            "Ingress": false,
            "ConfigFrom": { "Network": "" },
            "ConfigOnly": false,
            "Containers": {},
            "Options": options,
            "Labels": {},
        })
    };
    PREDEFINED.map(describe).into()
}

/// Describes a network of the cluster. Each node in it has a part of its subnet, with a gateway of its own.
/// The endpoint of a node shows the gateway on this node. The cluster's endpoint shows the gateway of the
/// whole subnet.
pub(super) fn network(network: &v1::Network, scope: &Scope) -> Value {
    let node = match scope {
        Scope::Node(id) => id,
        Scope::Cluster => "",
    };
    let spec = network.spec.clone().unwrap_or_default();
    let name = shown_name(network, scope);
    // Settings that the cluster does not store itself. They are kept in a label.
    let stored = StoredSettings::of(&spec);
    // If the client sent address settings when it created the network, it gets them back unchanged.
    let pools = if stored.ipam.config.is_empty() {
        let part = network.parts.iter().find(|part| part.node_id == node).map(|part| &part.subnet);
        let subnet: Option<Subnet> = part.unwrap_or(&network.subnet).parse().ok();
        let gateway = subnet.map(|subnet| subnet.gateway().to_string()).unwrap_or_default();
        json!([{ "Subnet": network.subnet, "Gateway": gateway }])
    } else {
        json!(stored.ipam.config)
    };
    json!({
        "Name": name,
        "Id": id_of(network),
        "Created": times::rfc3339(network.created),
        "Scope": if stored.driver == "overlay" { "swarm" } else { "local" },
        "Driver": stored.driver,
        "EnableIPv4": true,
        "EnableIPv6": spec.ipv6,
        "IPAM": { "Driver": "default", "Options": stored.ipam.options, "Config": pools },
        "Internal": spec.internal,
        "Attachable": spec.attachable && stored.driver == "overlay",
        "Ingress": network.name == INGRESS,
        "ConfigFrom": { "Network": "" },
        "ConfigOnly": false,
        "Containers": {},
        "Options": stored.options,
        "Labels": labels(network, scope),
    })
}

/// Returns the labels that clients see, without the label that holds the `StoredSettings`.
pub(super) fn labels(network: &v1::Network, scope: &Scope) -> BTreeMap<String, String> {
    let stored = network.spec.as_ref().map(|spec| spec.labels.clone()).unwrap_or_default();
    let mut labels = scope.shown_labels(&network.name, stored);
    labels.remove(LABEL);
    labels
}

/// Returns the running containers in a network, by id. `name` is the network's name in the cluster, and
/// `network` its description. `node_addresses` has the addresses in the network `bridge`, by the id of the
/// task.
pub(super) fn members(
    name: &str,
    network: &Value,
    containers: &[Container],
    node_addresses: &BTreeMap<String, String>,
) -> Value {
    let network_id = network["Id"].as_str().unwrap_or_default();
    let subnet = network["IPAM"]["Config"][0]["Subnet"].as_str();
    let prefix = subnet.and_then(|subnet| subnet.parse().ok()).map_or(32, Subnet::prefix);
    let mut members = Map::new();
    for container in containers.iter().filter(|container| container.is_running()) {
        let assigned = container.addresses().find(|assigned| assigned.network == name);
        let address = match assigned {
            Some(assigned) => Some(&assigned.address),
            None if !is_in_predefined(container, name) => continue,
            None if name == "bridge" => node_addresses.get(&container.task.id),
            // Containers have no address in `host` and `none`.
            None => None,
        };
        // An IPv6 address consists of a fixed prefix of `IPV6_PREFIX_LENGTH` bits and the IPv4 address.
        let ipv6_address = match address.and_then(|address| address.parse().ok()) {
            Some(ipv4) if network["EnableIPv6"] == true => {
                Some(format!("{}/{}", ipv6_of(ipv4), IPV6_PREFIX_LENGTH + prefix))
            }
            _ => None,
        };
        let address = address.map(|address| format!("{address}/{prefix}"));
        let id = container.id();
        let member = json!({
            "Name": container.name(),
            "EndpointID": ids::endpoint_id(&id, network_id),
            "MacAddress": "",
            "IPv4Address": address.unwrap_or_default(),
            "IPv6Address": ipv6_address.unwrap_or_default(),
        });
        members.insert(id, member);
    }
    Value::Object(members)
}

/// Returns whether `name` is a predefined network, and the container is in it. A container without addresses
/// in the cluster's networks is in the predefined network that its mode names.
fn is_in_predefined(container: &Container, name: &str) -> bool {
    let mode = container.summary().network_mode.as_str();
    PREDEFINED.contains(&name)
        && container.addresses().next().is_none()
        && (mode == name || (name == "bridge" && matches!(mode, "" | "default")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_have_all_fields_that_clients_read() {
        let known = v1::Network {
            name: "shop_back".to_owned(),
            vni: 4,
            subnet: "10.64.0.0/18".to_owned(),
            parts: vec![v1::NetworkPart {
                node_id: "1x".to_owned(),
                subnet: "10.64.4.0/24".to_owned(),
                ..v1::NetworkPart::default()
            }],
            created: 1_700_000_000_000,
            spec: Some(v1::NetworkSpec::default()),
            ..v1::Network::default()
        };
        let described = network(&known, &Scope::Node("1x".to_owned()));
        assert_eq!(
            described["IPAM"]["Config"],
            json!([{ "Subnet": "10.64.0.0/18", "Gateway": "10.64.4.1" }])
        );
        assert_eq!((&described["Driver"], &described["Scope"]), (&json!("overlay"), &json!("swarm")));
        assert_eq!(described["Created"], "2023-11-14T22:13:20Z");
        assert_eq!(described["Id"].as_str().map(str::len), Some(64));
        let container = Container {
            task: v1::Task {
                id: "2".to_owned(),
                state: "running".to_owned(),
                addresses: vec![v1::TaskAddress {
                    network: known.name.clone(),
                    address: "10.64.4.7".to_owned(),
                }],
                ..v1::Task::default()
            },
            ..Container::default()
        };
        let none = BTreeMap::new();
        let found = members("shop_back", &described, std::slice::from_ref(&container), &none);
        assert_eq!(found[container.id()]["IPv4Address"], "10.64.4.7/18");
        assert_eq!(members("shop_back", &described, &[], &none), json!({}));
    }
}

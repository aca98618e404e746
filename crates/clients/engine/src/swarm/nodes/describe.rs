//! Nodes in the format of the Docker Engine API. A node is a machine with an agent, a controller, or both.

use serde_json::{Value, json};

use super::Node;
use crate::{swarm::settings_version, times};

impl Node {
    /// Describes the node.
    pub(super) fn describe(&self) -> Value {
        let spec = self.spec();
        let description = self.agent.as_ref().and_then(|agent| agent.description.clone()).unwrap_or_default();
        let platform = description.platform.clone().unwrap_or_default();
        // The name of a device has the form `KIND=NAME`, such as `nvidia.com/gpu=0`.
        let devices = description.devices.iter().filter_map(|device| device.name.split_once('='));
        let devices: Vec<Value> = devices
            .map(|(kind, name)| json!({ "NamedResourceSpec": { "Kind": kind, "Value": name } }))
            .collect();
        let controller = self.controller.as_ref();
        // The agent's record has priority. A machine without an agent is described by its controller.
        let agent = self.agent.as_ref();
        let controller_joined = controller.map_or(0, |controller| controller.joined);
        let created = agent.map_or(controller_joined, |agent| agent.joined);
        let updated = agent.map_or(controller_joined, |agent| agent.since);
        let state = match agent {
            Some(agent) => agent.state.as_str(),
            None if controller.is_some_and(|controller| controller.reachable) => "ready",
            None => "down",
        };
        let message = agent.map_or("", |agent| agent.message.as_str());
        let address = match agent {
            Some(_) => description.address.as_str(),
            None => controller.map_or("", |controller| host(&controller.address)),
        };
        let version = controller.map_or("", |controller| &controller.version);
        let mut value = json!({
            "ID": self.id(),
            "Version": { "Index": settings_version(&spec) },
            "CreatedAt": times::rfc3339(created),
            "UpdatedAt": times::rfc3339(updated),
            "Spec": { "Labels": spec.labels, "Role": spec.role, "Availability": spec.availability },
            "Description": {
                "Hostname": if description.hostname.is_empty() { self.name() } else { &description.hostname },
                "Platform": {
                    // Docker shows the kernel's names.
                    "Architecture": match platform.architecture.as_str() {
                        "amd64" => "x86_64",
                        "arm64" => "aarch64",
                        other => other,
                    },
                    "OS": if platform.os.is_empty() { "linux" } else { platform.os.as_str() },
                },
                "Resources": {
                    "NanoCPUs": description.nano_cpus,
                    "MemoryBytes": description.memory,
                    "GenericResources": devices,
                },
                "Engine": {
                    "EngineVersion": if description.version.is_empty() { version } else { &description.version },
                    "Labels": description.labels,
                    "Plugins": list_plugins(&description),
                },
                "TLSInfo": {},
            },
            "Status": { "State": state, "Message": message, "Addr": address },
        });
        // A demoted controller is not a manager: clients see it as a worker.
        if let Some(manager) = self.manager() {
            value["ManagerStatus"] = json!({
                "Leader": manager.role == "leader",
                "Reachability": if manager.reachable { "reachable" } else { "unreachable" },
                "Addr": manager.address,
            });
        }
        value
    }
}

/// Returns the host of an address with a port.
fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

fn list_plugins(description: &wharf_proto::v1::NodeDescription) -> Vec<Value> {
    let networks = ["bridge", "overlay"].map(|name| json!({ "Type": "Network", "Name": name }));
    let volumes =
        crate::volumes::list_drivers(description).map(|name| json!({ "Type": "Volume", "Name": name }));
    networks.into_iter().chain(volumes).collect()
}

#[cfg(test)]
mod tests {
    use super::{super::join, *};
    use crate::ids;
    use wharf_proto::v1;

    fn controller(name: &str, demoted: bool) -> v1::Controller {
        v1::Controller {
            id: "1".to_owned(),
            name: name.to_owned(),
            address: format!("{name}:7400"),
            role: "leader".to_owned(),
            reachable: true,
            demoted,
            ..v1::Controller::default()
        }
    }

    fn agent(name: &str) -> v1::Node {
        let description = v1::NodeDescription {
            hostname: name.to_owned(),
            address: "10.0.0.7".to_owned(),
            ..v1::NodeDescription::default()
        };
        v1::Node {
            id: "7".to_owned(),
            name: name.to_owned(),
            availability: "cordoned".to_owned(),
            state: "ready".to_owned(),
            description: Some(description),
            ..v1::Node::default()
        }
    }

    #[test]
    fn a_machine_with_agent_and_controller_is_one_node() {
        let nodes =
            join(vec![agent("a1"), agent("a2")], vec![controller("c1", false), controller("a1", false)]);
        let described: Vec<Value> = nodes.iter().map(Node::describe).collect();
        assert_eq!(described.len(), 3);
        assert_eq!(described[0]["ID"], ids::node_id(7));
        assert_eq!(described[0]["Spec"], json!({ "Labels": {}, "Role": "manager", "Availability": "pause" }));
        assert_eq!(described[0]["ManagerStatus"]["Leader"], true);
        assert_eq!(described[0]["Status"]["Addr"], "10.0.0.7");
        assert_eq!(
            (&described[1]["Spec"]["Role"], &described[1]["ManagerStatus"]),
            (&json!("worker"), &Value::Null)
        );
        // `c1` has no agent, so it runs no tasks.
        assert_eq!(described[2]["Spec"]["Availability"], "drain");
        assert_eq!(
            (&described[2]["Status"]["State"], &described[2]["Status"]["Addr"]),
            (&json!("ready"), &json!("c1"))
        );
    }

    #[test]
    fn a_demoted_controller_is_no_manager() {
        let nodes = join(vec![agent("a1")], vec![controller("a1", true)]);
        assert_eq!(nodes[0].describe()["Spec"]["Role"], "worker");
        let promoted = join(vec![agent("a1")], vec![controller("a1", false)]);
        assert_ne!(nodes[0].describe()["Version"], promoted[0].describe()["Version"]);
    }
}

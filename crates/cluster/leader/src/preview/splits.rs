//! Tells in a plan which services of a stack would run on different nodes, although they belong together, and
//! on which node their ports at an address are.

use wharf_model::{Service, ServiceName};
use wharf_replicated::state::State;

/// Returns a note on the node of a service's loopback ports. A Docker host has no such choice.
pub(super) fn explain_loopback_ports(after: &State, service: &Service) -> Option<String> {
    let template = &service.spec.template;
    if after.node_count() < 2
        || !template.container.list_port_addresses().any(|address| address.is_loopback())
        || !after.is_local_publisher(service)
    {
        return None;
    }
    let id = after.tasks_of(service.id).filter(|task| task.is_wanted()).find_map(|task| task.node)?;
    let node = after.node(id)?;
    let advice = if template.placement.constraints.is_empty() {
        format!(
            "; to keep them on this machine for good, add the constraint node.hostname == {}",
            node.description.hostname
        )
    } else {
        String::new()
    };
    Some(format!("its loopback ports are open only on {}{advice}", node.name))
}

/// Returns the warnings about a stack. `after` is the state that the plan predicts.
pub(super) fn create_warnings(after: &State, stack: &str) -> Vec<(ServiceName, String)> {
    let mut warnings = Vec::new();
    if let Some(split) = after.find_split_network(stack) {
        let text = format!(
            "it does not reach {}, because network {} is separate on each node; to connect all nodes, {}",
            split.other.name,
            split.network.name,
            split.describe_remedy()
        );
        warnings.push((split.service.name.clone(), text));
    }
    if let Some(split) = after.find_split_ports(stack) {
        let text = format!(
            "its ports at an address are on {}, but those of {} on {}, so no reverse proxy of one machine reaches both",
            after.node_name(split.node),
            split.other.name,
            split.common_node.name
        );
        warnings.push((split.service.name.clone(), text));
    }
    for service in after.services_of(stack) {
        let addresses = service.spec.template.container.list_port_addresses();
        let unknown = addresses
            .filter(|address| !address.is_loopback())
            .map(|address| address.to_string())
            .filter(|address| address != DOCKER_GATEWAY)
            .find(|address| !after.nodes().any(|node| node.description.has_address(address)));
        if let Some(address) = unknown {
            let text =
                format!("no node reports {address}, the address of its port, so its tasks may be rejected");
            warnings.push((service.name.clone(), text));
        }
    }
    warnings
}

/// Default address of Docker's bridge. Nodes do not report that bridge, so their silence says nothing.
const DOCKER_GATEWAY: &str = "172.17.0.1";

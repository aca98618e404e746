//! Networks, as clients read them.

use super::{
    Filter, SortKey, View,
    visibility::{find_owner_by_id, is_visible, restrict_labels},
};
use crate::core::Core;
use wharf_model as model;
use wharf_model::INGRESS_NETWORK;
use wharf_proto::v1;
use wharf_replicated::{
    access::{Action, Rights, Subject, find_network_owner},
    state::State,
};

impl View for v1::Network {
    fn select(filter: &Filter, _: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        let selected = state.networks().filter(|network| {
            filter.selects_stack(network.stack.as_deref(), || find_network_owner(network))
                && filter.selects_any_node(state, |node| network.nodes.contains_key(&node))
                && filter.selects_name(&network.name)
        });
        selected.map(|network| (SortKey::from_name(&network.name), convert_network(filter, state, network)))
    }

    fn restrict(&mut self, state: &State, rights: &Rights) -> bool {
        self.services
            .retain(|member| rights.allows(Action::Read, find_owner_by_id(state, &member.service_id)));
        if let Some(spec) = &mut self.spec {
            restrict_labels(state, rights, Subject::Network(&self.name), &mut spec.labels);
        }
        // The ingress network carries the published ports of all stacks, so every user may see it.
        self.name == INGRESS_NETWORK || is_visible(state, rights, Subject::Network(&self.name))
    }
}

/// Converts a network, with its nodes and services.
fn convert_network(filter: &Filter, state: &State, network: &model::Network) -> v1::Network {
    // The protocol calls the subnets of the nodes `parts`.
    let parts = network.nodes.iter().map(|(id, subnet)| v1::NetworkPart {
        node_id: id.to_string(),
        node: state.node(*id).map(|node| node.name.clone()).unwrap_or_default(),
        subnet: subnet.to_string(),
    });
    let only_member = filter.service.as_ref().and_then(|name| Some(state.service_named(name)?.id));
    let members = network.services.iter().filter(|(id, _)| !filter.is_brief || Some(**id) == only_member);
    // A service keeps its virtual IP after it has left the network, for a rollback. It is not listed then.
    let services = members.filter_map(|(id, address)| {
        let service = state.service(*id).filter(|service| state.is_in_network(service, &network.name))?;
        let service_id = id.to_string();
        let service = service.name.to_string();
        Some(v1::NetworkMember { service_id, service, address: address.to_string() })
    });
    v1::Network {
        name: network.name.to_string(),
        spec: Some((&network.spec).into()),
        stack: network.stack.as_deref().unwrap_or_default().to_owned(),
        vni: network.vni,
        subnet: network.subnet.to_string(),
        parts: parts.collect(),
        services: services.collect(),
        removing: network.removing,
        created: network.created.0,
    }
}

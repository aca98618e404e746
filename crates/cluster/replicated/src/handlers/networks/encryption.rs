//! Declares networks private, and takes pairs of nodes from plain to encrypted tunnels.
//!
//! A firewall between two nodes may admit only their plain packets. So a pair that has to stop sending those
//! is first recorded in `Node::plain_peers`, and leaves that list once both nodes report a working tunnel.

use crate::{
    event::Event,
    handlers::rules::{Handler, Rules},
    peer_paths::{Protection, choose_protection, is_declared_private},
    state::{Rejection, State},
};
use std::net::Ipv4Addr;
use wharf_model::{
    AddressRange, AuditEntry, Node, NodeState,
    ids::NodeId,
    level::Level,
    planted_bugs::{self, Bug},
};

/// Replaces the private ranges.
pub(crate) fn set_private_ranges(ranges: &[AddressRange]) -> Handler<'_> {
    let audit = move |_: &State| {
        let texts = Vec::from_iter(ranges.iter().map(ToString::to_string));
        AuditEntry::new("cluster.set-private-ranges", "").with_detail(texts.join(", "))
    };
    Rules::for_admins(Level::ENCRYPTION_WITHIN_SITE, audit).with_effects(move |state| {
        if let Some(range) = ranges.iter().find(|range| range.first().is_ipv6()) {
            return Err(Rejection::Invalid(format!(
                "{range} matches no tunnel, because nodes reach each other by IPv4: name their IPv4 addresses"
            )));
        }
        Ok(derive_range_change(state, ranges.to_vec()))
    })
}

/// Returns the events that make `ranges` the only private ones. Each pair that sends plain packets in
/// `state`, and is outside of these ranges, continues with that until its encrypted tunnel works. If
/// both nodes still report that it does, the pair switches at once, because no new report would follow.
pub(crate) fn derive_range_change(state: &State, mut ranges: Vec<AddressRange>) -> Vec<Event> {
    // A range sorts before the ranges that it contains.
    ranges.sort_unstable();
    ranges.dedup_by(|later, earlier| earlier.contains(later.first()));
    let nodes = state.nodes().filter(|node| node.description.address.parse::<Ipv4Addr>().is_ok());
    let nodes = Vec::from_iter(nodes.map(|node| (&**node, is_declared_private(&ranges, node))));
    let mut events = Vec::new();
    for (position, (node, is_private)) in nodes.iter().enumerate() {
        let peers = nodes[..position].iter().filter(|(peer, is_peer_private)| {
            let stays_private = *is_private && *is_peer_private;
            let has_tunnel = reports_tunnel(node, peer) && reports_tunnel(peer, node);
            !stays_private && !has_tunnel && choose_protection(state, node, peer) == Protection::Private
        });
        let peers = Vec::from_iter(peers.map(|(peer, _)| peer.id));
        if !peers.is_empty() {
            events.push(Event::PlainPeersAdded { node: node.id, peers });
        }
    }
    if ranges != state.private_ranges() {
        events.push(Event::PrivateRangesSet { ranges });
    }
    events
}

fn reports_tunnel(node: &Node, peer: &Node) -> bool {
    node.status.state == NodeState::Ready && node.description.working_tunnels.contains(&peer.id)
}

/// Returns the event that encrypts the traffic between a node and each of its `working_tunnels` that has
/// reported the same. The peer must be ready: a node without its agent would go on with plain packets, which
/// the other one then drops.
pub(in crate::handlers) fn switch_pairs(
    state: &State,
    node: NodeId,
    working_tunnels: &[NodeId],
    is_ready: impl Fn(&Node) -> bool,
) -> Option<Event> {
    let agrees = |peer: &Node| {
        let has_reported = peer.description.working_tunnels.contains(&node)
            || planted_bugs::is_active(Bug::OneDirectionSuffices);
        peer.plain_peers.contains(&node) && has_reported && is_ready(peer)
    };
    let peers = working_tunnels.iter().copied().filter(|id| state.node(*id).is_some_and(|peer| agrees(peer)));
    let peers = Vec::from_iter(peers);
    let switches = !peers.is_empty() && !planted_bugs::is_active(Bug::PairNeverSwitches);
    switches.then_some(Event::PlainPeersRemoved { node, peers })
}

//! Chooses trusted nodes, which may act in the cluster's name
//! (docs/adr/0048-only-trusted-nodes-speak-for-the-cluster.md).
//!
//! Every node reports on its own tasks. Work whose result affects other nodes needs a trusted node: resolving
//! tags, builds, proxies and Docker's socket. Trust depends only on the labels that admins set, because an
//! agent can report any label and any address.

pub use wharf_model::{TRUST_LABEL, is_labelled_trusted, is_trusted};

use crate::state::State;
use std::cmp::Reverse;
use wharf_model::Node;

/// Returns the nodes for work whose result leaves the node, with the highest rating first. `rate` returns
/// `None` for a node that cannot do the work.
pub fn choose_trusted_nodes<R: Ord>(state: &State, rate: impl Fn(&Node) -> Option<R>) -> Vec<&Node> {
    let trusted = state.nodes().map(|node| &**node).filter(|node| state.is_trusted(node));
    let mut rated: Vec<(Reverse<R>, &Node)> =
        trusted.filter_map(|node| Some((Reverse(rate(node)?), node))).collect();
    rated.sort_by(|(first, _), (second, _)| first.cmp(second));
    rated.into_iter().map(|(_, node)| node).collect()
}

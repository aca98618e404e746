//! Decides which nodes may speak for the cluster (docs/adr/0048-only-trusted-nodes-speak-for-the-cluster.md).
//!
//! Every node reports on its own tasks. Work whose result leaves a node needs a trusted node: resolving tags, builds, proxies and
//! Docker's socket. Only the labels that admins set count, because an agent can report any label and any address.

use crate::{model::Node, state::State};
use std::{cmp::Reverse, collections::BTreeMap};

/// Label of a node with which an admin trusts it (`true`) or distrusts it (`false`).
pub const TRUST_LABEL: &str = "wharf.trusted";

/// Returns whether an admin has explicitly trusted the node with these labels.
#[must_use]
pub fn is_labelled_trusted(labels: &BTreeMap<String, String>) -> bool {
    labels.get(TRUST_LABEL).is_some_and(|value| value == "true")
}

/// Returns whether the node with these labels is trusted. A node without the label is trusted until an admin has explicitly
/// trusted any node, so that a small cluster needs no setting.
#[must_use]
pub fn is_trusted(labels: &BTreeMap<String, String>, is_any_node_labelled_trusted: bool) -> bool {
    is_labelled_trusted(labels) || !labels.contains_key(TRUST_LABEL) && !is_any_node_labelled_trusted
}

/// Returns the nodes for work whose result leaves the node, with the highest rating first. `rate` returns `None` for a node that
/// cannot do the work.
pub fn choose_trusted_nodes<R: Ord>(state: &State, rate: impl Fn(&Node) -> Option<R>) -> Vec<&Node> {
    let trusted = state.nodes().map(|node| &**node).filter(|node| state.is_trusted(node));
    let mut rated: Vec<(Reverse<R>, &Node)> =
        trusted.filter_map(|node| Some((Reverse(rate(node)?), node))).collect();
    rated.sort_by(|(first, _), (second, _)| first.cmp(second));
    rated.into_iter().map(|(_, node)| node).collect()
}

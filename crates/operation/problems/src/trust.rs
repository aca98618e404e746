//! Reports a cluster in which no node may act for the others.

use wharf_proto::v1::Problem;
use wharf_replicated::state::State;

use crate::{
    Kind, Severity,
    machines::CLUSTER,
    problem::{advise, create_problem},
};

/// Returns a problem if the cluster has nodes, and trusts none of them.
#[must_use]
pub fn find_trust_problem(state: &State) -> Option<Problem> {
    state.nodes().next()?;
    if state.nodes().any(|node| state.is_trusted(node)) {
        return None;
    }
    let title = "No node is trusted".to_owned();
    let reason = "Builds, proxies and containers with Docker's socket need a trusted node. After the last trusted \
                  node is gone, a node without the label wharf.trusted stays untrusted";
    let remedies = vec![advise(
        "Choose a node to trust. If you take this label off again, all nodes without a label are trusted:",
        &["node", "label", "NODE", "wharf.trusted=true"],
    )];
    Some(create_problem(Kind::NoTrustedNode, CLUSTER, Severity::Warning, title, reason, remedies))
}

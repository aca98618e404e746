//! Tells what a removal or a label changes about the trust in nodes.

use crate::output::advise_wharf;
use wharf_proto::v1::Node;
use wharf_replicated::trust::{TRUST_LABEL, is_labelled_trusted};

/// Returns whether only the node `name` is labelled as trusted, and another node has no label.
fn is_last_trusted(nodes: &[Node], name: &str) -> bool {
    let (named, others): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| node.name == name || node.id == name);
    named.iter().any(|node| is_labelled_trusted(&node.labels))
        && !others.iter().any(|node| is_labelled_trusted(&node.labels))
        && others.iter().any(|node| !node.labels.contains_key(TRUST_LABEL))
}

/// Warns before the last node that is labelled as trusted is removed, or distrusted.
pub fn warn_of_loss(nodes: &[Node], name: &str) {
    if is_last_trusted(nodes, name) {
        eprintln!(
            "warning: {name} is the last trusted node, and proxies and builds need one. The others stay untrusted, \
             unless an upgrade is unfinished. To trust another one, run: {}",
            advise_wharf(["node", "label", "NODE", &format!("{TRUST_LABEL}=true")])
        );
    }
}

/// Warns after a node has lost its label, if that was the last one. `nodes` are those from before.
pub fn warn_of_end(nodes: &[Node], name: &str) {
    if is_last_trusted(nodes, name) {
        eprintln!(
            "warning: that was the last label {TRUST_LABEL}=true, so all nodes without the label are trusted now; to \
             take that back, run: {}",
            advise_wharf(["node", "label", name, &format!("{TRUST_LABEL}=true")])
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_nodes(values: [Option<&str>; 2]) -> [Node; 2] {
        [("a1", values[0]), ("a2", values[1])].map(|(name, value)| Node {
            name: name.to_owned(),
            labels: value.iter().map(|value| (TRUST_LABEL.to_owned(), (*value).to_owned())).collect(),
            ..Node::default()
        })
    }

    #[test]
    fn only_the_last_trusted_node_beside_unlabelled_ones_causes_a_warning() {
        assert!(is_last_trusted(&create_nodes([Some("true"), None]), "a1"));
        for values in [[None, None], [Some("true"), Some("true")], [Some("true"), Some("false")]] {
            assert!(!is_last_trusted(&create_nodes(values), "a1"), "{values:?}");
        }
    }
}

//! Limits the harm that a compromised node can do to the rest of the cluster:
//! * Only *trusted* nodes may act in the cluster's name, for example by running a proxy with its TLS keys.
//!   The state has an index of the nodes with the trust label.
//! * Containers that mount the socket of the cluster's Docker endpoint run only on allowed nodes.
//! * A node cannot claim the WireGuard key of another node. The state has an index of the keys' owners.

use super::{Candidate, Reason, State};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    AccessRole, Node, NodeDescription, ROLE_LABEL, TRUST_LABEL, docker_socket::SOCKET_NODE_LABEL,
    ids::NodeId, is_labelled_trusted, is_trusted, keywords::Keyword, level::Level, mounts_socket,
};

type Labels = BTreeMap<String, String>;

/// Number of leading Base64 characters in which the WireGuard keys of two nodes must differ. Agents derive an
/// address from the first 8 bytes of a key, and the kernel accepts each address from one peer only.
const DISTINCT_KEY_LENGTH: usize = 10;

/// Returns the beginnings of the current and the next public key of a node.
fn list_wireguard_keys(description: &NodeDescription) -> impl Iterator<Item = &str> {
    description.wireguard_key.split_whitespace().map(|key| key.get(..DISTINCT_KEY_LENGTH).unwrap_or(key))
}

impl State {
    /// Returns whether a node is trusted. [`crate::trust`] has the rule. Below feature level 7, all nodes
    /// are.
    #[must_use]
    pub fn is_trusted(&self, node: &Node) -> bool {
        self.level < Level::TRUSTED_NODES || is_trusted(&node.labels, self.trust_needs_label())
    }

    fn trust_needs_label(&self) -> bool {
        !self.trusted_nodes.is_empty() || self.cluster().is_some_and(|cluster| cluster.trust_needs_label)
    }

    /// Stores the mode of trust before a node gets these `labels`, or before it is removed. The mode outlasts
    /// the last trusted node, unless an admin just takes its label away.
    pub(super) fn record_trust_mode(&mut self, node: NodeId, labels: Option<&Labels>) {
        let concerns_trust = self.trusted_nodes.contains(&node) || labels.is_some_and(is_labelled_trusted);
        if !concerns_trust {
            return;
        }
        let ends =
            self.trusted_nodes.len() == 1 && labels.is_some_and(|labels| !labels.contains_key(TRUST_LABEL));
        if let Some(cluster) = &mut self.cluster {
            cluster.trust_needs_label = !ends;
        }
    }

    /// Updates the indexes of the labels that admins have set. A removed node has no labels.
    pub(super) fn index_node_labels(&mut self, node: NodeId, labels: &Labels) {
        let (name, value) = SOCKET_NODE_LABEL;
        for (index, is_member) in [
            (&mut self.socket_nodes, labels.get(name).is_some_and(|found| found == value)),
            (&mut self.trusted_nodes, is_labelled_trusted(labels)),
        ] {
            if is_member {
                index.insert(node);
            } else {
                index.remove(&node);
            }
        }
    }

    /// Checks whether a new task that mounts the socket of the cluster's Docker endpoint may run on a node.
    /// The node's root user can enter the container, and so gets its permissions in the cluster.
    ///
    /// If any node has the label for the socket, only such nodes are allowed. Otherwise, all trusted nodes
    /// are.
    pub(crate) fn check_socket_node(&self, candidate: Candidate<'_>, node: &Node) -> Result<(), Reason> {
        let container = &candidate.template.container;
        let (is_allowed, reason) = if self.socket_nodes.is_empty() {
            (self.is_trusted(node), Reason::UntrustedForSocket)
        } else {
            (self.socket_nodes.contains(&node.id), Reason::ClusterSocket)
        };
        if is_allowed || self.level < Level::SOCKET_NODES || !mounts_socket(container) {
            return Ok(());
        }
        // A container that is limited to the role `view` can change nothing, so it may run on any node.
        let role = container.labels.get(ROLE_LABEL).and_then(|role| AccessRole::from_keyword(role));
        if role == Some(AccessRole::View) { Ok(()) } else { Err(reason) }
    }

    pub(super) fn add_wireguard_keys(&mut self, node: NodeId, description: &NodeDescription) {
        for key in list_wireguard_keys(description) {
            self.wireguard_keys.insert((key.into(), node));
        }
    }

    pub(super) fn remove_wireguard_keys(&mut self, node: NodeId, description: &NodeDescription) {
        for key in list_wireguard_keys(description) {
            self.wireguard_keys.remove(&(Arc::from(key), node));
        }
    }

    /// Returns a reported description as it is stored: the node keeps its previous keys if it claims a key of
    /// another node. The kernel has one peer for each key, so such a claim would take the other node's
    /// traffic away.
    pub(crate) fn reject_foreign_keys(&self, node: NodeId, reported: &NodeDescription) -> NodeDescription {
        let is_foreign = |key: &str| {
            let owners = self.wireguard_keys.range((Arc::<str>::from(key), NodeId(0))..);
            let mut owners = owners.take_while(|(indexed_key, _)| **indexed_key == *key).peekable();
            // A key is foreign if it has owners, and this node is none of them. So nodes that have shared a
            // key before feature level 7 keep it until they replace it.
            owners.peek().is_some() && owners.all(|(_, owner)| *owner != node)
        };
        let mut description = reported.clone();
        if self.level >= Level::UNIQUE_WIREGUARD_KEYS && list_wireguard_keys(reported).any(is_foreign) {
            description.wireguard_key = self
                .node(node)
                .map(|stored_node| stored_node.description.wireguard_key.clone())
                .unwrap_or_default();
        }
        description
    }
}

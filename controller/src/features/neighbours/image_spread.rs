//! Decides from where each node downloads the layers of an image, so that many nodes do not all pull from the
//! registry (docs/adr/0044-the-leader-arranges-nodes-in-trees.md).
//!
//! Each node *offers* the images that it has, as 64-bit *keys*. A node that needs a blob sends a *question*,
//! and `choose_source` answers at once with another node or with the registry. Nodes pass a layer on while
//! they are still receiving it, so the nodes that need a layer form a `Tree`:
//!
//! ```text
//! registry, or a node with the image --> a1 --> a2 --> a4
//!                                           \-> a3
//! ```
//!
//! The cost of an answer is constant, because it compares only a sample of the nodes.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use bytes::Bytes;

use crate::leader::decide::dispatcher::SessionKey;
use wharf_cluster::{
    ids::NodeId,
    peer_paths::{PeerPath, Relays},
    state::State,
};
use wharf_proto::{
    neighbours::{MAX_OFFERED_KEYS, TICKET_KEY_LENGTH, sign_ticket},
    v1::{FindNeighbour, FoundNeighbour, ImageBlob, OfferedImages},
};

/// Number of nodes that read a layer from one node, unless there is no other. They share its link.
const READERS_PER_NODE: u32 = 2;
/// Number of nodes with the image, and of nodes that are getting the layer, among which a source is chosen.
const SAMPLE_SIZE: usize = 48;
/// Number of downloads of a layer from the registry after which nodes also read it from other sites. Links
/// between sites are often slow or cost money.
const REGISTRY_READS_BEFORE_OTHER_SITES: u32 = 2;
/// Largest number of failed nodes that are read from a question.
const MAX_FAILED: usize = 16;
/// Time for which the downloads of a layer from the registry are remembered after the last question.
const TREE_LIFETIME: Duration = Duration::from_secs(600);
/// Number of trees above which trees without members are not remembered.
const MAX_TREES: usize = 10_000;

/// Key of an image as nodes offer it, and the digest of one of its layers.
pub type LayerKey = (u64, String);

/// Position of a node on a hash ring. Each node samples the nodes that follow it on the ring, which spreads
/// the load independently of the order in which nodes ask.
type Place = (u64, NodeId);

fn find_place(node: NodeId) -> Place {
    // Fibonacci hashing spreads consecutive ids evenly.
    (node.0.wrapping_mul(0x9e37_79b9_7f4a_7c15), node)
}

/// Images that the nodes have, and layers that they are getting.
#[derive(Debug, Default)]
pub struct ImageSpread {
    offers: HashMap<NodeId, Offer>,
    /// Nodes by the keys in their offers.
    holders: HashMap<u64, BTreeSet<Place>>,
    trees: HashMap<LayerKey, Tree>,
    next_cleanup: Duration,
}

struct Offer {
    session: u64,
    port: u16,
    ticket_key: Bytes,
    keys: BTreeSet<u64>,
}

impl std::fmt::Debug for Offer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Offer").field("port", &self.port).finish_non_exhaustive()
    }
}

/// Nodes whose running pulls need one layer.
#[derive(Debug, Default)]
struct Tree {
    members: BTreeMap<Place, Stage>,
    /// Number of members that read from each node.
    readers: HashMap<NodeId, u32>,
    /// Nodes from which a download has failed. They are chosen last.
    suspects: BTreeSet<NodeId>,
    registry_reads: u32,
    last_question: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The layer comes from the registry, or through the leader.
    Root,
    ReadsFrom(NodeId),
    Complete,
}

impl Tree {
    /// Sets or removes a member. Returns the node from which it has read so far.
    fn set_stage(&mut self, node: NodeId, stage: Option<Stage>) -> Option<NodeId> {
        let previous = match stage {
            Some(stage) => self.members.insert(find_place(node), stage),
            None => self.members.remove(&find_place(node)),
        };
        if let Some(Stage::ReadsFrom(source)) = stage {
            *self.readers.entry(source).or_default() += 1;
        }
        let Some(Stage::ReadsFrom(source)) = previous else { return None };
        match self.readers.get_mut(&source) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.readers.remove(&source)),
        }
        Some(source)
    }

    /// Returns a node, the one from which it reads, and so on. No node gets a source that reads from it, so
    /// this ends.
    fn list_upstream(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        std::iter::successors(Some(node), move |node| match self.members.get(&find_place(*node)) {
            Some(Stage::ReadsFrom(source)) => Some(*source),
            _ => None,
        })
    }
}

/// Node that has a blob or is getting it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    node: NodeId,
    is_complete: bool,
}

/// Properties of a source, in the order of importance. The source with the smallest rank is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_in_other_site: bool,
    is_suspect: bool,
    is_busy: bool,
    depth: usize,
    readers: u32,
}

impl ImageSpread {
    /// Replaces what a node offers.
    pub fn set_offer(&mut self, session: SessionKey, offer: &OfferedImages) {
        let is_outdated = self.offers.get(&session.node).is_some_and(|known| known.session > session.number);
        if is_outdated || offer.ticket_key.len() != TICKET_KEY_LENGTH {
            return;
        }
        let keys: BTreeSet<u64> = offer.keys.iter().take(MAX_OFFERED_KEYS).copied().collect();
        let previous = self.offers.remove(&session.node).map(|known| known.keys).unwrap_or_default();
        for key in previous.difference(&keys) {
            self.remove_holder(session.node, *key);
        }
        for key in keys.difference(&previous) {
            self.holders.entry(*key).or_default().insert(find_place(session.node));
        }
        let port = u16::try_from(offer.port).unwrap_or_default();
        // A copy, because the original would keep the whole buffer of its connection.
        let ticket_key = Bytes::copy_from_slice(&offer.ticket_key);
        self.offers.insert(session.node, Offer { session: session.number, port, ticket_key, keys });
    }

    /// Forgets what a node has offered in a session that has ended.
    pub fn remove_offer(&mut self, session: SessionKey) {
        if self.offers.get(&session.node).is_some_and(|known| known.session == session.number) {
            for key in self.offers.remove(&session.node).into_iter().flat_map(|offer| offer.keys) {
                self.remove_holder(session.node, key);
            }
        }
    }

    fn remove_holder(&mut self, node: NodeId, key: u64) {
        if let Some(holders) = self.holders.get_mut(&key) {
            holders.remove(&find_place(node));
            if holders.is_empty() {
                self.holders.remove(&key);
            }
        }
    }

    /// Returns whether a node has sent its offer. Until then, nobody can be sent to it.
    #[must_use]
    pub fn has_offer(&self, node: NodeId) -> bool {
        self.offers.contains_key(&node)
    }

    /// Adds an image to the offer of a node.
    pub fn add_image(&mut self, node: NodeId, key: u64) {
        if let Some(offer) = self.offers.get_mut(&node).filter(|offer| offer.keys.len() < MAX_OFFERED_KEYS) {
            offer.keys.insert(key);
            self.holders.entry(key).or_default().insert(find_place(node));
        }
    }

    /// Records that a node has verified a layer.
    pub fn complete_layer(&mut self, node: NodeId, layer: &LayerKey) {
        if let Some(tree) = self.trees.get_mut(layer) {
            tree.set_stage(node, Some(Stage::Complete));
        }
    }

    /// Records that the pull for which a node has needed a layer has ended.
    pub fn leave_layer(&mut self, node: NodeId, layer: &LayerKey) {
        let has_capacity = self.trees.len() <= MAX_TREES;
        let Some(tree) = self.trees.get_mut(layer) else { return };
        tree.set_stage(node, None);
        if tree.members.is_empty() && (tree.registry_reads == 0 || !has_capacity) {
            self.trees.remove(layer);
        }
    }

    /// Answers the question of a node about a blob. The caller has checked that the node may have it.
    pub fn choose_source(
        &mut self,
        state: &State,
        node: NodeId,
        blob: &ImageBlob,
        question: &FindNeighbour,
        now: Duration,
    ) -> FoundNeighbour {
        self.remove_old_trees(now);
        let layer = (question.key, blob.digest.clone());
        // Manifests and configurations come only from nodes with the whole image, and need no tree.
        let known = if question.is_layer { self.trees.remove(&layer) } else { None };
        let mut tree = known.unwrap_or_default();
        tree.last_question = now;
        let failed = parse_nodes(&question.failed);
        let previous = tree.set_stage(node, None);
        tree.suspects.extend(previous.filter(|source| failed.contains(source)));

        // The first manifest proves that the repository has this image, so it must come from a trusted node.
        // All other blobs are verified by the digests in it.
        let is_vouching = !question.is_layer && blob.digest == blob.target;
        let is_allowed =
            |source: NodeId| !is_vouching || state.node(source).is_some_and(|found| state.is_trusted(found));
        let candidates = self.list_candidates(&tree, node, question.key, is_allowed);
        let prefers_registry =
            !question.lacks_registry && tree.registry_reads < REGISTRY_READS_BEFORE_OTHER_SITES;
        // An isolated node reaches no other node directly.
        let reachable = if question.is_isolated { &[][..] } else { &candidates[..] };
        let direct = reachable.iter().filter_map(|candidate| {
            let (rank, address) = self.rank_source(state, &tree, node, candidate.node, &failed)?;
            (!(rank.is_in_other_site && prefers_registry)).then_some((rank, *candidate, address))
        });
        let failed_relayed = parse_nodes(&question.failed_relayed);
        let can_relay = |candidate: &&Candidate| {
            question.lacks_registry && candidate.is_complete && !failed_relayed.contains(&candidate.node)
        };
        // In the order of preference: another node, a relay through the leader, the registry. Among equal
        // ranks the first candidate is chosen, which differs from node to node.
        let (stage, found) = if let Some((_, source, address)) = direct.min_by_key(|(rank, ..)| *rank) {
            let found = self.describe_source(state, node, blob, source);
            (Some(Stage::ReadsFrom(source.node)), FoundNeighbour { address: address.to_string(), ..found })
        } else if let Some(source) = candidates.iter().find(can_relay) {
            (Some(Stage::Root), self.describe_source(state, node, blob, *source))
        } else if question.lacks_registry {
            (None, FoundNeighbour::default())
        } else {
            tree.registry_reads += 1;
            (Some(Stage::Root), FoundNeighbour::default())
        };
        if question.is_layer {
            tree.set_stage(node, stage);
            self.trees.insert(layer, tree);
        }
        found
    }

    /// Returns some of the nodes that have a blob or are getting it: the nodes that follow `node` in the
    /// order of places.
    fn list_candidates(
        &self,
        tree: &Tree,
        node: NodeId,
        key: u64,
        is_allowed: impl Fn(NodeId) -> bool,
    ) -> Vec<Candidate> {
        let start = find_place(node);
        let holders =
            self.holders.get(&key).into_iter().flat_map(|all| all.range(start..).chain(all.range(..start)));
        let holders = holders.filter(|(_, node)| is_allowed(*node));
        let holders = holders.map(|(_, node)| Candidate { node: *node, is_complete: true });
        let members = tree.members.range(start..).chain(tree.members.range(..start));
        let members = members
            .map(|((_, node), stage)| Candidate { node: *node, is_complete: *stage == Stage::Complete });
        let sample = holders.take(SAMPLE_SIZE).chain(members.take(SAMPLE_SIZE));
        sample.filter(|candidate| candidate.node != node && self.has_offer(candidate.node)).collect()
    }

    /// Returns the rank and the address of a source, or `None` if `reader` cannot use it.
    fn rank_source(
        &self,
        state: &State,
        tree: &Tree,
        reader: NodeId,
        source: NodeId,
        failed: &[NodeId],
    ) -> Option<(Rank, SocketAddr)> {
        let port = Some(self.offers.get(&source)?.port).filter(|port| *port != 0)?;
        let from = state.node(reader)?;
        let to = state.node(source)?;
        let address: IpAddr = to.description.address.parse().ok()?;
        // Relays carry only the packets of containers.
        let way = Some(Relays::default().choose_path(from, to)).filter(|way| way.has_fixed_endpoint())?;
        // Rejects a source that reads, even indirectly, from `reader` (a cycle) or from a failed node.
        let depth = tree
            .list_upstream(source)
            .try_fold(0, |depth, node| (node != reader && !failed.contains(&node)).then_some(depth + 1))?;
        let readers = tree.readers.get(&source).copied().unwrap_or_default();
        let rank = Rank {
            is_in_other_site: way != PeerPath::Plain,
            is_suspect: tree.suspects.contains(&source),
            is_busy: readers >= READERS_PER_NODE,
            depth,
            readers,
        };
        Some((rank, SocketAddr::new(address, port)))
    }

    /// Returns the answer for a source, without its address.
    fn describe_source(
        &self,
        state: &State,
        reader: NodeId,
        blob: &ImageBlob,
        source: Candidate,
    ) -> FoundNeighbour {
        let offer = self.offers.get(&source.node);
        let ticket = offer.map(|offer| sign_ticket(&offer.ticket_key, &reader.to_string(), blob));
        FoundNeighbour {
            node: source.node.to_string(),
            name: state.node_name(source.node),
            address: String::new(),
            ticket: ticket.unwrap_or_default().into(),
            is_complete: source.is_complete,
        }
    }

    fn remove_old_trees(&mut self, now: Duration) {
        if now >= self.next_cleanup {
            self.trees.retain(|_, tree| !tree.members.is_empty() || now < tree.last_question + TREE_LIFETIME);
            self.next_cleanup = now + TREE_LIFETIME / 10;
        }
    }
}

fn parse_nodes(ids: &[String]) -> Vec<NodeId> {
    ids.iter().take(MAX_FAILED).filter_map(|id| id.parse().ok()).collect()
}

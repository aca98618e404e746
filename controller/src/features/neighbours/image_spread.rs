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
use wharf_model::ids::NodeId;
use wharf_proto::{
    neighbours::{MAX_OFFERED_KEYS, TICKET_KEY_LENGTH, sign_ticket},
    v1::{FindNeighbour, FoundNeighbour, ImageBlob, OfferedImages},
};
use wharf_replicated::{
    peer_paths::{Relays, share_site},
    state::State,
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

/// Images that one node offers, and how other nodes get them.
struct Offer {
    /// Number of the agent's session that has sent the offer.
    session: u64,
    /// Port at which the node serves blobs, or 0.
    port: u16,
    /// Key for signing *tickets*, with which a reader proves to this node that the leader has sent it there.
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
    /// Number of times that a node was sent to the registry for this layer.
    registry_reads: u32,
    last_question: Duration,
}

/// From where a member of a tree gets the layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The layer comes from the registry, or through the leader.
    Root,
    ReadsFrom(NodeId),
    /// The member has the whole layer.
    Complete,
}

impl Tree {
    /// Sets the stage of a member, or removes the member if `stage` is `None`. Returns the node from which it
    /// has read so far, if any.
    fn set_stage(&mut self, node: NodeId, stage: Option<Stage>) -> Option<NodeId> {
        let previous = match stage {
            Some(stage) => self.members.insert(find_place(node), stage),
            None => self.members.remove(&find_place(node)),
        };
        if let Some(Stage::ReadsFrom(source)) = stage {
            *self.readers.entry(source).or_default() += 1;
        }
        let Some(Stage::ReadsFrom(source)) = previous else { return None };
        // The previous source has one reader less.
        match self.readers.get_mut(&source) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                self.readers.remove(&source);
            }
        }
        Some(source)
    }

    /// Returns `node`, the node from which it reads, and so on up to the root. `rank_source` prevents cycles,
    /// so this ends.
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
    /// True if it has `READERS_PER_NODE` readers or more.
    is_busy: bool,
    /// Number of nodes that the layer passes up to and including this source.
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
        // The bytes are copied, because a slice of the message would keep the whole buffer of its connection
        // in memory.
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

    /// Returns whether a node has sent its offer. Until then, it cannot be a source, because its port and
    /// ticket key are unknown.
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
        // A tree without members is kept only to remember its number of registry reads, and only while there
        // are few trees.
        if tree.members.is_empty() && (tree.registry_reads == 0 || !has_capacity) {
            self.trees.remove(layer);
        }
    }

    /// Tells `node` from where to get a blob. The caller has checked that the node may have it. In the order
    /// of preference, the answer is:
    ///
    /// 1. another node with its address, for a direct download
    /// 2. if `node` cannot reach the registry, another node without an address, for a download through the
    ///    leader
    /// 3. no node, which leaves only the registry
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
        // A layer's tree is taken out of the map here, and put back at the end. Manifests and configurations
        // come only from nodes with the whole image, so they get an empty tree that is discarded.
        let stored_tree = if question.is_layer { self.trees.remove(&layer) } else { None };
        let mut tree = stored_tree.unwrap_or_default();
        tree.last_question = now;
        // A node asks again if a download fails. It then leaves its previous source, which becomes a suspect
        // if it has failed.
        let failed = parse_nodes(&question.failed);
        if let Some(previous_source) = tree.set_stage(node, None)
            && failed.contains(&previous_source)
        {
            tree.suspects.insert(previous_source);
        }

        // The top manifest (`blob.target`) proves that the repository has this image, so it must come from a
        // trusted node. All other blobs are verified by the digests in it.
        let is_top_manifest = !question.is_layer && blob.digest == blob.target;
        let is_allowed = |source: NodeId| {
            !is_top_manifest || state.node(source).is_some_and(|source| state.is_trusted(source))
        };
        let candidates = self.list_candidates(&tree, node, question.key, is_allowed);
        let direct = self.choose_direct_source(state, &tree, node, question, &candidates, &failed);
        let (stage, found) = if let Some((source, address)) = direct {
            let found = self.describe_source(state, node, blob, source);
            (Some(Stage::ReadsFrom(source.node)), FoundNeighbour { address: address.to_string(), ..found })
        } else if !question.lacks_registry {
            tree.registry_reads += 1;
            (Some(Stage::Root), FoundNeighbour::default())
        } else if let Some(source) = choose_relayed_source(question, &candidates) {
            (Some(Stage::Root), self.describe_source(state, node, blob, source))
        } else {
            // The node gets the blob from nowhere, so it does not become a member from which others could
            // read.
            (None, FoundNeighbour::default())
        };
        if question.is_layer {
            tree.set_stage(node, stage);
            self.trees.insert(layer, tree);
        }
        found
    }

    /// Returns the best candidate from which `reader` can download directly, with its address.
    fn choose_direct_source(
        &self,
        state: &State,
        tree: &Tree,
        reader: NodeId,
        question: &FindNeighbour,
        candidates: &[Candidate],
        failed: &[NodeId],
    ) -> Option<(Candidate, SocketAddr)> {
        // An isolated node does not connect to other nodes.
        if question.is_isolated {
            return None;
        }
        let prefers_registry =
            !question.lacks_registry && tree.registry_reads < REGISTRY_READS_BEFORE_OTHER_SITES;
        let usable = candidates.iter().filter_map(|candidate| {
            let (rank, address) = self.rank_source(state, tree, reader, candidate.node, failed)?;
            if rank.is_in_other_site && prefers_registry {
                return None;
            }
            Some((rank, *candidate, address))
        });
        // Among equal ranks, the first candidate is chosen. The order of candidates differs from reader to
        // reader.
        let (_, source, address) = usable.min_by_key(|(rank, ..)| *rank)?;
        Some((source, address))
    }

    /// Returns a sample of the nodes that have the whole image `key` and pass `is_allowed`, and of the
    /// members of `tree`. Each sample consists of the nodes that follow `node` on the hash ring.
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
        let holders = holders.filter(|(_, holder)| is_allowed(*holder));
        let holders = holders.map(|(_, holder)| Candidate { node: *holder, is_complete: true });
        let members = tree.members.range(start..).chain(tree.members.range(..start));
        let members = members
            .map(|((_, member), stage)| Candidate { node: *member, is_complete: *stage == Stage::Complete });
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
        let port = self.offers.get(&source)?.port;
        if port == 0 {
            return None;
        }
        let reader_node = state.node(reader)?;
        let source_node = state.node(source)?;
        let address: IpAddr = source_node.description.address.parse().ok()?;
        // The source must be reachable at its own address. The nodes that relay the overlay network around
        // NAT do not help here, because they carry only the packets of containers. So the path is computed
        // without any relays.
        let path = Relays::default().choose_path(reader_node, source_node);
        if !path.has_fixed_endpoint() {
            return None;
        }
        let mut depth = 0;
        for upstream in tree.list_upstream(source) {
            // The source is unusable if it gets the layer from `reader` (a cycle), or if it is or reads from
            // a failed node.
            if upstream == reader || failed.contains(&upstream) {
                return None;
            }
            depth += 1;
        }
        let readers = tree.readers.get(&source).copied().unwrap_or_default();
        let rank = Rank {
            is_in_other_site: !share_site(reader_node, source_node),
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

/// Returns a candidate whose blob the leader can relay: it has the whole blob, and no relay from it has
/// failed.
fn choose_relayed_source(question: &FindNeighbour, candidates: &[Candidate]) -> Option<Candidate> {
    let failed = parse_nodes(&question.failed_relayed);
    candidates.iter().find(|candidate| candidate.is_complete && !failed.contains(&candidate.node)).copied()
}

fn parse_nodes(ids: &[String]) -> Vec<NodeId> {
    ids.iter().take(MAX_FAILED).filter_map(|id| id.parse().ok()).collect()
}

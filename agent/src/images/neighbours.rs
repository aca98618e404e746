//! Peer-to-peer distribution of images: pulls the images of tasks from other nodes (neighbours), and serves
//! them to further nodes (docs/adr/0044-the-leader-arranges-nodes-in-trees.md).
//!
//! 1. Each node sends the leader an *offer*: a hash for each image that it can serve, its port, and a random
//!    key.
//! 2. For each blob of a pull, a node asks the leader for a neighbour (`pull`). The answer contains a
//!    *ticket*, which the leader creates with the neighbour's key, and which authorizes the download of this
//!    blob.
//! 3. The node reads the blob from the neighbour's port, or through the leader (`transfer`). It abandons a
//!    slow neighbour (`timeouts`).
//! 4. The neighbour verifies the ticket and sends the blob (`server`).
//!
//! The replication of volumes to their standby nodes uses the same port (`links`).

mod links;
mod pull;
mod server;
#[cfg(test)]
mod tests;
mod timeouts;
mod transfer;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use parking_lot::Mutex;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};
use tonic::transport::Channel;
use wharf_identity::CredentialsCell;
use wharf_image::{Digest, ImageName, Images, Neighbours};
use wharf_proto::neighbours::{MAX_OFFERED_KEYS, TICKET_KEY_LENGTH};
use wharf_proto::v1::{AgentMessage, OfferedImages, agent_message};

pub(crate) use links::NodeLink;
use pull::PullNeighbours;
use timeouts::UnreachableNodes;

/// Time after the end of a session in which pulls wait for the next one. Otherwise, an election would send
/// all nodes to the registry.
const ELECTION_TIME: Duration = Duration::from_secs(5);

/// This node's client and server for the peer-to-peer distribution of images.
pub struct NodeNeighbours {
    images: Images,
    credentials: CredentialsCell,
    /// Port for other nodes; 0 if there is none.
    port: u16,
    /// Key with which the leader creates the tickets for this node, and with which this node verifies them.
    ticket_key: [u8; TICKET_KEY_LENGTH],
    leader: watch::Sender<Leader>,
    unreachable_nodes: Mutex<UnreachableNodes>,
    link_handler: std::sync::OnceLock<links::LinkHandler>,
}

/// State of this node's session with the leader.
#[derive(Clone)]
enum Leader {
    Connected(Channel),
    LostAt(Instant),
}

impl NodeNeighbours {
    /// Starts to answer other nodes at a port, unless it is 0. The node also works without the port.
    pub(crate) fn start(images: Images, credentials: CredentialsCell, port: u16) -> Result<Arc<Self>> {
        let mut ticket_key = [0; TICKET_KEY_LENGTH];
        SystemRandom::new().fill(&mut ticket_key).map_err(|_| anyhow!("cannot generate random numbers"))?;
        let incoming = server::listen(port, &credentials);
        let neighbours = Arc::new(NodeNeighbours {
            images,
            credentials,
            port: if incoming.is_some() { port } else { 0 },
            ticket_key,
            leader: watch::Sender::new(Leader::LostAt(Instant::now())),
            unreachable_nodes: Mutex::default(),
            link_handler: std::sync::OnceLock::new(),
        });
        if let Some(incoming) = incoming {
            tokio::spawn(neighbours.clone().serve(incoming));
        }
        Ok(neighbours)
    }

    /// Returns the neighbours for one pull. `text` is the name as it is written in the task.
    pub(super) fn begin_pull(self: &Arc<Self>, text: &str, name: &ImageName) -> Arc<dyn Neighbours> {
        Arc::new(PullNeighbours::new(self.clone(), text.to_owned(), name.clone()))
    }

    /// Makes a session's connection to the leader available to pulls, and sends the leader a new offer
    /// whenever this node's images change. Dropping the future marks the leader as lost.
    pub(crate) async fn follow_session(
        &self,
        leader: Channel,
        to_controller: mpsc::Sender<AgentMessage>,
    ) -> Infallible {
        struct LoseOnDrop<'a>(&'a watch::Sender<Leader>);
        impl Drop for LoseOnDrop<'_> {
            fn drop(&mut self) {
                self.0.send_replace(Leader::LostAt(Instant::now()));
            }
        }
        let _session = LoseOnDrop(&self.leader);
        self.leader.send_replace(Leader::Connected(leader));
        let mut records = self.images.watch_records();
        let mut last_offer = None;
        loop {
            let offer = self.build_offer();
            if last_offer.as_ref() != Some(&offer) {
                last_offer = Some(offer.clone());
                let message = Some(agent_message::Message::OfferedImages(offer));
                // If this fails, the session is ending.
                let _ = to_controller.send(AgentMessage { message }).await;
            }
            // Cannot fail, because `self` keeps the images open.
            let _ = records.changed().await;
        }
    }

    /// Returns the offer of this node. It has only the images that are marked for sharing with other nodes.
    fn build_offer(&self) -> OfferedImages {
        let mut images = self.images.list();
        images.retain(|image| image.is_offered);
        images.sort_by_key(|image| std::cmp::Reverse(image.stored_at));
        let mut keys = BTreeSet::new();
        // Each image has up to two keys: one for its index, and one for the manifest of its platform. If not
        // all images fit, the newest ones are offered.
        for image in images.iter().take(MAX_OFFERED_KEYS / 2) {
            let manifests = [image.target, image.manifest.digest];
            keys.extend(manifests.map(|manifest| build_key(&image.name, &image.target, &manifest)));
        }
        OfferedImages {
            keys: keys.into_iter().collect(),
            port: self.port.into(),
            ticket_key: self.ticket_key.to_vec().into(),
        }
    }

    /// Returns the connection to the leader. Without one, waits for it, and returns `None` if it has been
    /// lost for `ELECTION_TIME`.
    async fn wait_for_leader(leader: &mut watch::Receiver<Leader>) -> Option<Channel> {
        loop {
            let current = leader.borrow_and_update().clone();
            match current {
                Leader::Connected(channel) => return Some(channel),
                Leader::LostAt(at) => timeout_at(at + ELECTION_TIME, leader.changed()).await.ok()?.ok()?,
            }
        }
    }
}

/// Returns the 64-bit hash by which offers and requests identify an image to the leader. `target` is the
/// digest that the image name resolves to. `manifest` is either `target` again, or the manifest of one
/// platform in the index `target`.
fn build_key(name: &ImageName, target: &Digest, manifest: &Digest) -> u64 {
    let text = format!("{}/{} {target} {manifest}", name.registry(), name.repository());
    // The first 8 bytes of the hash, as a big-endian number.
    blake3::hash(text.as_bytes()).as_bytes().iter().take(8).fold(0, |key, byte| (key << 8) | u64::from(*byte))
}

//! Peer-to-peer distribution of images: pulls the images of tasks from other nodes (neighbours), and serves
//! them to further nodes (docs/adr/0044-the-leader-arranges-nodes-in-trees.md).
//!
//! * `pull`: asks the leader for a neighbour; `transfer`: reads a blob from it; `timeouts`: decides when to
//!   give it up
//! * `server`: answers other nodes; `links`: lets the standbys of volumes use its port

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

/// This node's part in spreading images.
pub struct NodeNeighbours {
    images: Images,
    credentials: CredentialsCell,
    /// Port for other nodes; 0 if there is none.
    port: u16,
    ticket_key: [u8; TICKET_KEY_LENGTH],
    leader: watch::Sender<Leader>,
    silent_ports: Mutex<UnreachableNodes>,
    link_handler: std::sync::OnceLock<links::LinkHandler>,
}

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
            silent_ports: Mutex::default(),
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

    /// Lets pulls ask the leader of a session, and tells it about this node's images, until the future is
    /// dropped.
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
        let mut sent = None;
        loop {
            let offer = self.build_offer();
            if sent.as_ref() != Some(&offer) {
                sent = Some(offer.clone());
                let message = Some(agent_message::Message::OfferedImages(offer));
                // If this fails, the session is ending.
                let _ = to_controller.send(AgentMessage { message }).await;
            }
            // Cannot fail, because `self` keeps the images open.
            let _ = records.changed().await;
        }
    }

    fn build_offer(&self) -> OfferedImages {
        let mut images = self.images.list();
        images.retain(|image| image.is_offered);
        images.sort_by_key(|image| std::cmp::Reverse(image.stored_at));
        let mut keys = BTreeSet::new();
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

    /// Returns the connection to the leader, or `None` if the node has been without one for a while.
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

/// Returns the key under which the leader knows the nodes with a manifest or index, and with all that it
/// names for their platform.
fn build_key(name: &ImageName, target: &Digest, manifest: &Digest) -> u64 {
    let text = format!("{}/{} {target} {manifest}", name.registry(), name.repository());
    blake3::hash(text.as_bytes()).as_bytes().iter().take(8).fold(0, |key, byte| (key << 8) | u64::from(*byte))
}

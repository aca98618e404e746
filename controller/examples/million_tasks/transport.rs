//! Raft transport between replicas in one process.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::mpsc;

use wharf_controller::raft::{OutgoingSnapshot, RaftHandle, Transport, Unreachable};
use wharf_replicated::state::Outcome;

/// Capacity of the queue to a peer, in messages.
const QUEUE_CAPACITY: usize = 1024;

/// Running replicas.
#[derive(Default)]
pub struct Replicas(RwLock<HashMap<u64, RaftHandle<Outcome>>>);

impl Replicas {
    pub fn insert(&self, id: u64, handle: RaftHandle<Outcome>) {
        self.0.write().insert(id, handle);
    }

    pub fn remove(&self, id: u64) {
        self.0.write().remove(&id);
    }

    fn find(&self, id: u64) -> Option<RaftHandle<Outcome>> {
        self.0.read().get(&id).cloned()
    }
}

/// Transport of one replica.
pub struct QueueTransport {
    own_id: u64,
    replicas: Arc<Replicas>,
    runtime: tokio::runtime::Handle,
    queues: RwLock<HashMap<u64, mpsc::Sender<Bytes>>>,
}

impl QueueTransport {
    pub fn new(own_id: u64, replicas: Arc<Replicas>) -> Arc<Self> {
        let runtime = tokio::runtime::Handle::current();
        Arc::new(QueueTransport { own_id, replicas, runtime, queues: RwLock::default() })
    }

    /// Returns the queue to a peer, which is created for the first message.
    fn queue(&self, to: u64) -> mpsc::Sender<Bytes> {
        if let Some(queue) = self.queues.read().get(&to) {
            return queue.clone();
        }
        let (sender, mut receiver) = mpsc::channel::<Bytes>(QUEUE_CAPACITY);
        let replicas = self.replicas.clone();
        let from = self.own_id;
        self.runtime.spawn(async move {
            while let Some(message) = receiver.recv().await {
                if let Some(peer) = replicas.find(to) {
                    // Fails while the receiver is stopping.
                    let _ = peer.step(from, &message).await;
                }
            }
        });
        self.queues.write().insert(to, sender.clone());
        sender
    }
}

impl Transport for QueueTransport {
    fn send(&self, to: u64, messages: Vec<Bytes>) -> Result<(), Unreachable> {
        self.replicas.find(to).ok_or(Unreachable)?;
        let queue = self.queue(to);
        messages.into_iter().try_for_each(|message| queue.try_send(message)).map_err(|_| Unreachable)
    }

    fn send_snapshot(&self, mut snapshot: OutgoingSnapshot) {
        let replicas = self.replicas.clone();
        let from = self.own_id;
        self.runtime.spawn(async move {
            // Dropping the snapshot reports a failed transfer to Raft.
            let Some(peer) = replicas.find(snapshot.to()) else { return };
            while let Ok(Some(chunk)) = snapshot.next_chunk() {
                if let Err(error) = peer.receive_snapshot_chunk(from, chunk).await {
                    eprintln!("a snapshot was rejected: {error}");
                    return;
                }
            }
            snapshot.mark_delivered();
        });
    }
}

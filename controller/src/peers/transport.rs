//! Connects controllers with each other: one long-lived stream to each peer for Raft messages, and one stream
//! for each snapshot.

mod error_message;
mod link;
mod peers;
mod snapshot;

pub(crate) use error_message::describe_error;
pub use peers::{OWN_VERSION, PeerInfo, Peers};

use std::sync::Arc;

use bytes::Bytes;

use crate::raft::{OutgoingSnapshot, Transport, Unreachable};

/// Largest gRPC message between controllers, in bytes. It has room for a batch of Raft messages, or for one
/// log entry of maximum size.
pub(crate) const MAX_GRPC_MESSAGE_BYTES: usize = 8 << 20;

/// Raft transport over gRPC.
pub struct GrpcTransport(Arc<Peers>);

impl GrpcTransport {
    /// Creates a transport to these peers.
    #[must_use]
    pub fn new(peers: Arc<Peers>) -> Self {
        GrpcTransport(peers)
    }
}

impl Transport for GrpcTransport {
    fn send(&self, to: u64, messages: Vec<Bytes>) -> Result<(), Unreachable> {
        link::get_or_create(&self.0, to).send(messages)
    }

    fn send_snapshot(&self, snapshot: OutgoingSnapshot) {
        snapshot::spawn_transfer(self.0.clone(), snapshot);
    }
}

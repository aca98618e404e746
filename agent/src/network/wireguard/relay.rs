//! Passes datagrams on between nodes that do not reach each other (see `endpoints.rs`). This module performs
//! no I/O.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddrV4;

use super::batch::Batch;
use super::endpoints::Tag;

/// Nodes that use this node as a relay, and have proven their address recently.
#[derive(Debug, Default)]
pub(super) struct RelayClients {
    senders: HashSet<SocketAddrV4>,
    receivers: HashMap<Tag, HashSet<SocketAddrV4>>,
}

impl RelayClients {
    pub(super) fn insert(&mut self, tag: Tag, address: SocketAddrV4) {
        self.senders.insert(address);
        self.receivers.entry(tag).or_default().insert(address);
    }

    /// Adds a client's datagram to `out` for the client with this tag. Datagrams of strangers go nowhere.
    pub(super) fn pass_on(&self, datagram: &[u8], from: SocketAddrV4, tag: Tag, out: &mut Batch) {
        if self.senders.contains(&from)
            && let Some(receivers) = self.receivers.get(&tag)
        {
            receivers.iter().for_each(|to| out.push_copy(*to, datagram));
        }
    }
}

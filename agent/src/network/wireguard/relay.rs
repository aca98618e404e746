//! Makes this node a *relay*: it passes WireGuard datagrams on between nodes that do not reach each other,
//! its *clients*. A datagram names its receiver by a *tag*, a short hash of that node's address (see
//! `endpoints.rs`). This module performs no I/O.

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

    /// Adds a client's datagram to `out` for each client with this tag. Datagrams from other senders are
    /// dropped.
    pub(super) fn pass_on(&self, datagram: &[u8], from: SocketAddrV4, tag: Tag, out: &mut Batch) {
        if self.senders.contains(&from)
            && let Some(receivers) = self.receivers.get(&tag)
        {
            for receiver in receivers {
                out.push_copy(*receiver, datagram);
            }
        }
    }
}

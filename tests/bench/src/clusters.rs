//! Ports and targets for benchmarks of three Wharf controllers or three members of etcd. All run on this
//! machine and listen on the loopback interface.

use std::{
    net::TcpListener,
    sync::atomic::{AtomicU32, Ordering},
};

/// Returns a free port from 10000 to 29999. The kernel uses higher ports for outgoing connections, so a
/// member that is restarted finds its port still free.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        // Benchmarks that run at the same time start at different ports.
        let next = NEXT.fetch_add(1, Ordering::Relaxed).wrapping_add(std::process::id().wrapping_mul(61));
        let port = 10_000 + u16::try_from(next % 20_000).unwrap_or_default();
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

/// Members that clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// Only the leader.
    Leader,
    /// All members, each with the same number of connections.
    All,
}

impl Target {
    /// Returns the member for each connection in a cluster of three.
    pub fn members(self, leader: usize, connections: usize) -> impl Iterator<Item = usize> {
        (0..connections).map(move |connection| match self {
            Target::Leader => leader,
            Target::All => connection % 3,
        })
    }

    /// Returns a readable name.
    pub fn as_str(self) -> &'static str {
        match self {
            Target::Leader => "the leader",
            Target::All => "all three",
        }
    }
}

//! Tracks the *taken* ports: ports that every node should publish, but on which another process of this node
//! listens. The node leaves such a port to that process, also for a grace period after the process has
//! stopped listening.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::NodePort;

/// Longest grace period. An SSH server, for example, must get its port back after a restart.
pub(crate) const MAX_ABSENCE: Duration = Duration::from_secs(60);

/// Ports that the node leaves to other processes.
#[derive(Debug, Default)]
pub(super) struct TakenPorts(BTreeMap<NodePort, Listener>);

#[derive(Debug)]
struct Listener {
    /// Time at which it was first seen; `None` if an earlier agent process has seen it.
    since: Option<Instant>,
    last_seen: Instant,
}

impl TakenPorts {
    /// Continues with the ports of an earlier agent process. They get the longest grace period, because their
    /// processes may not run yet after a start of the machine.
    pub(super) fn restore(ports: &BTreeSet<NodePort>, now: Instant) -> Self {
        TakenPorts(ports.iter().map(|port| (*port, Listener { since: None, last_seen: now })).collect())
    }

    /// Records whether a process listens on a port, and returns whether the port is taken.
    ///
    /// The grace period is as long as the process was seen listening, up to `MAX_ABSENCE`. So a listener that
    /// was seen only briefly, such as a container that is just being replaced, delays the publishing only
    /// briefly.
    pub(super) fn observe(&mut self, port: NodePort, is_listening: bool, now: Instant) -> bool {
        if is_listening {
            let listener = self.0.entry(port).or_insert(Listener { since: Some(now), last_seen: now });
            listener.last_seen = now;
        } else if let Some(Listener { since, last_seen }) = self.0.get(&port) {
            let grace_period = match since {
                Some(since) => last_seen.duration_since(*since).min(MAX_ABSENCE),
                None => MAX_ABSENCE,
            };
            if now.duration_since(*last_seen) >= grace_period {
                self.0.remove(&port);
            }
        }
        self.0.contains_key(&port)
    }

    /// Forgets the ports that are no longer published.
    pub(super) fn retain(&mut self, published: &BTreeSet<NodePort>) {
        self.0.retain(|port, _| published.contains(port));
    }

    pub(super) fn list(&self) -> BTreeSet<NodePort> {
        self.0.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::Protocol;

    #[test]
    fn a_program_keeps_its_port_while_it_restarts() {
        let port = (Protocol::Tcp, 22);
        let start = Instant::now();
        let run = |mut taken: TakenPorts, steps: &[(u64, bool, bool)]| {
            for (second, is_listening, is_taken) in steps {
                let now = start + Duration::from_secs(*second);
                assert_eq!(taken.observe(port, *is_listening, now), *is_taken, "at second {second}");
            }
        };
        let long = [(0, true, true), (900, true, true), (959, false, true), (960, false, false)];
        run(TakenPorts::default(), &long);
        run(TakenPorts::default(), &[(0, true, true), (2, true, true), (3, false, true), (4, false, false)]);
        run(TakenPorts::restore(&[port].into(), start), &[(59, false, true), (60, false, false)]);
    }
}

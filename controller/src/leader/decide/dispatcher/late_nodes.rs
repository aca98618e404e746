//! Distinguishes a lost machine from a slow agent, so that the tasks of a lost machine are replaced sooner.
//!
//! If a heartbeat is late, the leader sends the agent a message as a probe, and watches the TCP connection. A
//! live kernel acknowledges the packet even if the agent is stopped or gets no processor time. So only a node
//! whose packets stay unacknowledged gets an earlier deadline.

use std::time::Duration;

use super::{DispatcherState, SessionKey};
use wharf_identity::TcpState;

/// Number of unanswered retransmissions that show that a machine is unreachable. A long silence alone does
/// not, because this controller may have asked late.
const MIN_RETRANSMISSIONS: u32 = 3;

impl DispatcherState {
    /// Examines the connections of the agents whose heartbeat is late. Call this before each call of
    /// [`DispatcherState::take_proposals`]. `read_connection` returns the current state of a session's
    /// connection.
    pub fn check_late_nodes(
        &mut self,
        now: Duration,
        read_connection: impl Fn(SessionKey) -> Option<TcpState>,
    ) {
        let heartbeat = self.heartbeat_interval();
        // The margin of a quarter covers the variation of the agents' intervals.
        let late_after = heartbeat + heartbeat / 4;
        let unreachable_timeout = heartbeat.saturating_mul(self.timings.missed_if_unreachable);
        // A node's deadline is `node_timeout` after its last message, so this selects the nodes that have
        // been silent for `late_after`.
        let late_nodes =
            self.failure_detector.list_due_by((now + self.node_timeout()).saturating_sub(late_after));
        for node in late_nodes {
            let connection = self.sessions.get(&node).and_then(|session| read_connection(session.key));
            match connection {
                Some(connection) if connection.awaits_acknowledgement => {
                    // The early deadline is `unreachable_timeout` after the last packet from the machine.
                    let mut deadline = (now + unreachable_timeout).saturating_sub(connection.silence);
                    if connection.retransmissions < MIN_RETRANSMISSIONS {
                        // There is too little evidence so far, so keep the deadline in the future.
                        deadline = deadline.max(now + heartbeat / 4);
                    }
                    self.failure_detector.set_early_deadline(node, Some(deadline));
                }
                // The machine has acknowledged everything. If it has been silent for a while, send a probe.
                Some(connection) => {
                    self.failure_detector.set_early_deadline(node, None);
                    if connection.silence >= heartbeat / 2 {
                        // The probe acknowledges a heartbeat, because agents of all versions accept that
                        // message at any time.
                        self.update_outbox(node, |outbox| outbox.acknowledges_heartbeat = true);
                    }
                }
                // Without a connection, nothing is known about the machine. Its agent may be restarting.
                None => self.failure_detector.set_early_deadline(node, None),
            }
        }
    }
}

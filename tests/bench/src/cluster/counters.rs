//! Counts what all nodes do and receive.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use prost::Message as _;
use serde::Serialize;
use wharf_agent::controllers::session::exchange::SessionEvent;
use wharf_proto::v1::controller_message::Message;

/// Numbers of all nodes together.
#[derive(Default)]
pub struct Counters {
    /// Tasks that run now.
    pub running: AtomicU64,
    /// Tasks that have ever run.
    pub started: AtomicU64,
    /// Tasks that have stopped before all nodes had confirmed that they send them no connections.
    pub unreleased: AtomicU64,
    /// Latest term of a leader.
    pub term: AtomicU64,
    /// Heartbeats that the leader has answered.
    pub heartbeats: AtomicU64,
    traffic: Mutex<Traffic>,
    /// Numbers of the open sessions that have their assignment, by term.
    sessions: Mutex<BTreeMap<u64, usize>>,
}

/// Messages between the leader and the nodes. Sizes are the encoded sizes of protobuf, without gRPC and TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Traffic {
    /// Messages with changes of assignments and networks.
    pub changes: u64,
    /// Size of these messages.
    pub change_bytes: u64,
    /// Messages with a whole assignment or with all networks, as at the start of a session.
    pub full_messages: u64,
    /// Size of these messages.
    pub full_bytes: u64,
    /// States of tasks that the nodes have sent.
    pub reports: u64,
}

impl Traffic {
    /// Returns the traffic since an earlier moment.
    pub fn since(self, earlier: Traffic) -> Traffic {
        Traffic {
            changes: self.changes - earlier.changes,
            change_bytes: self.change_bytes - earlier.change_bytes,
            full_messages: self.full_messages - earlier.full_messages,
            full_bytes: self.full_bytes - earlier.full_bytes,
            reports: self.reports - earlier.reports,
        }
    }
}

/// Session that counts as open until this is dropped.
pub struct CountedSession(Arc<Counters>, u64);

impl Drop for CountedSession {
    fn drop(&mut self) {
        *lock(&self.0.sessions).entry(self.1).or_default() -= 1;
    }
}

impl Counters {
    /// Counts a message of a session.
    pub fn count(&self, due: &SessionEvent) {
        let received = match due {
            SessionEvent::Received(received) => received,
            SessionEvent::Reports(reports) => {
                lock(&self.traffic).reports += reports.len() as u64;
                return;
            }
            SessionEvent::Heartbeat => return,
        };
        let is_full = match &received.message {
            Some(Message::Full(_)) => true,
            Some(Message::NetworkNews(news)) => news.full,
            Some(Message::Difference(_) | Message::TasksReleased(_) | Message::ProxyNews(_)) => false,
            Some(Message::HeartbeatTaken(_)) => {
                self.heartbeats.fetch_add(1, Relaxed);
                return;
            }
            _ => return,
        };
        let bytes = received.encoded_len() as u64;
        let mut traffic = lock(&self.traffic);
        if is_full {
            traffic.full_messages += 1;
            traffic.full_bytes += bytes;
        } else {
            traffic.changes += 1;
            traffic.change_bytes += bytes;
        }
    }

    /// Counts a session with the leader of `term`.
    pub fn count_session(self: &Arc<Self>, term: u64) -> CountedSession {
        *lock(&self.sessions).entry(term).or_default() += 1;
        CountedSession(self.clone(), term)
    }

    /// Returns the number of sessions with leaders after the one of `term`.
    pub fn count_sessions_after(&self, term: u64) -> usize {
        lock(&self.sessions).range(term + 1..).map(|(_, count)| count).sum()
    }

    /// Returns the traffic so far.
    pub fn read_traffic(&self) -> Traffic {
        *lock(&self.traffic)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics while it holds the lock")
}

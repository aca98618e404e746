//! Open connections. If their maximum number is reached, a new connection replaces the one that has been idle
//! for longest.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Connections of a server.
pub(super) struct Connections {
    maximum: usize,
    table: Mutex<Table>,
    /// Notified when a connection becomes idle or ends.
    changed: Notify,
    gauge: IntGauge,
}

#[derive(Default)]
struct Table {
    next_id: u64,
    open: HashMap<u64, State>,
}

struct State {
    running_requests: usize,
    /// Time when the connection was opened, or when its last response was sent.
    idle_since: Instant,
    /// Cancelled to close the connection. It then does not count towards the maximum.
    close: CancellationToken,
}

impl Connections {
    pub(super) fn new(maximum: usize, gauge: IntGauge) -> Arc<Self> {
        Arc::new(Connections { maximum, table: Mutex::default(), changed: Notify::new(), gauge })
    }

    /// Adds a connection. If the maximum number is reached, closes an idle connection, or waits until one is
    /// idle. Calls must not overlap, because two callers could both take the room that `make_room` has found.
    pub(super) async fn add(self: &Arc<Self>) -> Connection {
        while !self.make_room() {
            self.changed.notified().await;
        }
        let close = CancellationToken::new();
        let mut table = self.table.lock();
        let id = table.next_id;
        table.next_id += 1;
        let state = State { running_requests: 0, idle_since: Instant::now(), close: close.clone() };
        table.open.insert(id, state);
        self.gauge.inc();
        Connection { connections: Arc::clone(self), id, close }
    }

    /// Returns whether a connection can be added, after closing an idle one if necessary.
    fn make_room(&self) -> bool {
        let table = self.table.lock();
        let open = || table.open.values().filter(|state| !state.close.is_cancelled());
        if open().count() < self.maximum {
            return true;
        }
        let idle = open().filter(|state| state.running_requests == 0).min_by_key(|state| state.idle_since);
        if let Some(state) = idle {
            state.close.cancel();
        }
        idle.is_some()
    }

    /// Closes all connections after their running requests, and waits until they have ended.
    pub(super) async fn close_all(&self) {
        for state in self.table.lock().open.values() {
            state.close.cancel();
        }
        while !self.table.lock().open.is_empty() {
            self.changed.notified().await;
        }
    }
}

/// Connection that is open until this is dropped.
pub(super) struct Connection {
    connections: Arc<Connections>,
    id: u64,
    close: CancellationToken,
}

impl Connection {
    /// Waits until the connection has to be closed.
    pub(super) async fn closing(&self) {
        self.close.cancelled().await;
    }

    /// Returns whether no request is running.
    pub(super) fn is_idle(&self) -> bool {
        let table = self.connections.table.lock();
        table.open.get(&self.id).is_none_or(|state| state.running_requests == 0)
    }

    /// Marks the connection as busy until the returned value is dropped.
    pub(super) fn start_request(&self) -> RunningRequest {
        if let Some(state) = self.connections.table.lock().open.get_mut(&self.id) {
            state.running_requests += 1;
        }
        RunningRequest { connections: Arc::clone(&self.connections), id: self.id }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.connections.table.lock().open.remove(&self.id);
        self.connections.gauge.dec();
        self.connections.changed.notify_one();
    }
}

/// Request that runs until this is dropped.
pub(crate) struct RunningRequest {
    connections: Arc<Connections>,
    id: u64,
}

impl Drop for RunningRequest {
    fn drop(&mut self) {
        if let Some(state) = self.connections.table.lock().open.get_mut(&self.id) {
            state.running_requests -= 1;
            state.idle_since = Instant::now();
        }
        self.connections.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn connections() -> Arc<Connections> {
        Connections::new(2, IntGauge::new("connections", "Open connections").unwrap())
    }

    #[tokio::test]
    async fn a_new_connection_replaces_the_one_that_was_idle_for_longest() {
        let connections = connections();
        let first = connections.add().await;
        let second = connections.add().await;
        drop(first.start_request());
        let third = connections.add().await;
        let closed = [&first, &second, &third].map(|connection| connection.close.is_cancelled());
        assert_eq!(closed, [false, true, false]);
    }

    #[tokio::test]
    async fn a_new_connection_waits_while_all_others_are_busy() {
        let connections = connections();
        let first = connections.add().await;
        let second = connections.add().await;
        let requests = (first.start_request(), second.start_request());
        let mut next = Box::pin(connections.add());
        assert!(next.as_mut().now_or_never().is_none());
        drop(requests.1);
        next.await;
        assert!(second.close.is_cancelled() && !first.close.is_cancelled());
        assert!(second.is_idle() && !first.is_idle());
    }
}

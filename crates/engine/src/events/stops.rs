//! Orders the events of a container that a client stops or restarts. Clients expect `kill`, `die`, `stop`,
//! and for a restart then `start`, `restart`. But `die` and `start` come from the watch of the cluster, a
//! moment after the node has answered the request. So:
//!
//! 1. `begin_stop` publishes `kill`, and adds the container to the set `stopping`.
//! 2. The watch publishes `stop` right after the `die` of a container in that set.
//! 3. `finish_stop` or `finish_restart` waits for the watch, and publishes `stop` itself if the watch has
//!    not.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::sync::broadcast;

use super::{Event, Events};
use crate::containers::Container;

/// Longest wait until the cluster reports what the node has done.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Stop of a container's program that is in progress.
pub(crate) struct PendingStop<'a> {
    events: &'a Events,
    container: &'a Container,
    published: broadcast::Receiver<Arc<Event>>,
}

impl Events {
    /// Publishes that a container is about to get a signal. Afterwards, `die` may have been published
    /// already.
    pub(crate) fn publish_signal(&self, container: &Container, signal: i32) {
        if container.status().has_process() {
            self.publish_container("kill", container, &[("signal", signal.to_string())]);
        }
    }

    /// Publishes the stop signal of a container, and arranges that `stop` follows its exit.
    pub(crate) fn begin_stop<'a>(&'a self, container: &'a Container, signal: i32) -> PendingStop<'a> {
        let published = self.log.subscribers.subscribe();
        if container.is_running() {
            self.log.stopping.lock().insert(container.id());
        }
        self.publish_signal(container, signal);
        PendingStop { events: self, container, published }
    }
}

impl PendingStop<'_> {
    /// Returns when `stop` has been published. The program has exited.
    pub(crate) async fn finish_stop(mut self) {
        if self.container.status().has_process() {
            self.wait_for("stop").await;
        }
        self.publish_missing_stop();
    }

    /// Publishes `restart`, after `start`. The program has been started again.
    pub(crate) async fn finish_restart(mut self) {
        self.wait_for("start").await;
        self.publish_missing_stop();
        self.events.publish_container("restart", self.container, &[]);
    }

    async fn wait_for(&mut self, action: &str) {
        if !self.events.log.follows_containers.load(Ordering::Relaxed) {
            return;
        }
        let id = self.container.id();
        let waiting = async {
            while self.published.recv().await.is_ok_and(|event| event.id != id || event.action != action) {}
        };
        let _ = tokio::time::timeout(REPORT_TIMEOUT, waiting).await;
    }

    /// Publishes `stop` if no exit was reported: no controller answers, or the program was waiting for its
    /// restart.
    fn publish_missing_stop(&self) {
        if self.events.log.stopping.lock().remove(&self.container.id()) {
            self.events.publish_container("stop", self.container, &[]);
        }
    }
}

impl Drop for PendingStop<'_> {
    fn drop(&mut self) {
        // The request has failed, so the next exit has another cause.
        self.events.log.stopping.lock().remove(&self.container.id());
    }
}

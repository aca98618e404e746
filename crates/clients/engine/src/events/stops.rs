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
    /// Receives all events that are published after `begin_stop`.
    published: broadcast::Receiver<Arc<Event>>,
}

impl Events {
    /// Publishes the event `kill`. Call this before the signal is sent, or `die` could be published first.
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
    /// Returns when `stop` has been published. Call this after the node has reported the exit.
    pub(crate) async fn finish_stop(mut self) {
        if self.container.status().has_process() {
            self.wait_for("stop").await;
        }
        self.publish_missing_stop();
    }

    /// Waits for the event `start`, and publishes `restart`. Call this after the node has reported the new
    /// start.
    pub(crate) async fn finish_restart(mut self) {
        self.wait_for("start").await;
        self.publish_missing_stop();
        self.events.publish_container("restart", self.container, &[]);
    }

    /// Waits up to `REPORT_TIMEOUT` until the watch publishes the event `action` for this container.
    async fn wait_for(&mut self, action: &str) {
        // Without a connection to a controller, the watch cannot publish anything.
        if !self.events.log.follows_containers.load(Ordering::Relaxed) {
            return;
        }
        let id = self.container.id();
        let waiting = async {
            while let Ok(event) = self.published.recv().await {
                if event.id == id && event.action == action {
                    break;
                }
            }
        };
        let _ = tokio::time::timeout(REPORT_TIMEOUT, waiting).await;
    }

    /// Publishes `stop` if the watch has not done so. This happens if no controller answers, or if there was
    /// no exit because the container was waiting for its restart.
    fn publish_missing_stop(&self) {
        if self.events.log.stopping.lock().remove(&self.container.id()) {
            self.events.publish_container("stop", self.container, &[]);
        }
    }
}

impl Drop for PendingStop<'_> {
    fn drop(&mut self) {
        // If the container is still in the set, the request has failed or was cancelled. Its next exit then
        // has another cause, and must not be followed by `stop`.
        self.events.log.stopping.lock().remove(&self.container.id());
    }
}

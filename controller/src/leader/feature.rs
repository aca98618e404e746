//! The interface through which the leader and the server call features without knowing them.
//!
//! A feature is a module below `features/`, such as autoscaling, with its own state, loops and API.

use std::{sync::Arc, time::Duration};

use tonic::service::Routes;

use super::{LoopResult, Loops, decide::dispatcher::SessionKey, dispatcher::Sessions};
use crate::core::Core;
use wharf_model::RemovedNode;
use wharf_proto::v1::agent_message::Message;

/// Interval at which the loops of a silent cluster look whether it was activated.
const ACTIVATION_INTERVAL: Duration = Duration::from_millis(500);

/// List of all features.
pub(crate) type Features = &'static [&'static dyn Feature];

/// Hooks of a feature. They do nothing by default, and must not depend on the order of the features.
pub(crate) trait Feature: Sync {
    /// Runs once when the controller starts, before it serves calls or leads.
    fn prepare(&self, _core: &Core) {}

    /// Adds the feature's gRPC service for clients. The web console can call it too, and so can the leader
    /// itself when it acts for a user (`access/delegation.rs`).
    fn add_client_service(&self, routes: Routes, _core: &Arc<Core>) -> Routes {
        routes
    }

    /// Adds the gRPC service that only agents call.
    fn add_agent_service(&self, routes: Routes, _core: &Arc<Core>) -> Routes {
        routes
    }

    /// Starts the loops that run while this controller leads. A loop can be cancelled at any `await`, so the
    /// progress that the next leader needs belongs in the replicated state. A loop that acts on anything
    /// outside of the cluster must be started with [`spawn_outward`].
    fn spawn_loops(&self, _loops: &mut Loops, _core: &Arc<Core>, _sessions: &Arc<Sessions>) {}

    /// Consumes an agent's message and returns `None` if the message is meant for this feature. Returns any
    /// other message unchanged.
    fn intercept_message(&self, _sessions: &Sessions, _key: SessionKey, message: Message) -> Option<Message> {
        Some(message)
    }

    /// Runs after a session has ended. Its node may already have a newer session.
    fn on_session_closed(&self, _sessions: &Sessions, _key: SessionKey) {}

    /// Runs when an agent is refused because its node was removed.
    fn on_removed_node_refused(&self, _core: &Core, _node: &Arc<RemovedNode>) {}
}

/// Starts a loop that acts on the outside world. It waits while the cluster is silent after a restore. Only a
/// restore makes a cluster silent, and that starts a new controller, so a running loop never has to stop.
pub(crate) fn spawn_outward(
    loops: &mut Loops,
    core: &Arc<Core>,
    work: impl Future<Output = LoopResult> + Send + 'static,
) {
    let core = core.clone();
    loops.spawn(async move {
        while core.published.state().is_silent() {
            tokio::time::sleep(ACTIVATION_INTERVAL).await;
        }
        work.await
    });
}

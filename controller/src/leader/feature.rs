//! The interface through which the leader and the server call features without knowing them.
//!
//! A feature is a module below `features/`, such as autoscaling, with its own state, loops and API.

use std::sync::Arc;

use tonic::service::Routes;

use super::{Loops, decide::dispatcher::SessionKey, dispatcher::Sessions};
use crate::core::Core;
use wharf_cluster::model::RemovedNode;
use wharf_proto::v1::agent_message::Message;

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
    /// progress that the next leader needs belongs in the replicated state.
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

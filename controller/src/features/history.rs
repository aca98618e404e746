//! Historical usage metrics, and the logs of removed tasks. The agents store both. For each request, the
//! leader asks the agents and merges their answers.
//!
//! * `api`: the gRPC service
//! * `reported`: recent measurements, which agents send without being asked
//! * `usage`: the time steps of a graph, and the sum of the nodes' answers
//! * `removed_logs`: finds the logs of removed tasks

mod api;
mod removed_logs;
mod reported;
mod usage;

pub(crate) use removed_logs::{list_removed_logs, select_named_logs};
pub use reported::{Recent, Reported};

use std::sync::Arc;

use tonic::service::Routes;

use crate::{
    core::Core,
    leader::{Feature, decide::dispatcher::SessionKey, dispatcher::Sessions},
};
use wharf_proto::v1::agent_message::Message;

pub(super) struct Hooks;

impl Feature for Hooks {
    fn add_client_service(&self, routes: Routes, core: &Arc<Core>) -> Routes {
        routes.add_service(api::HistoryService::server(core.clone()))
    }

    /// Consumes the agents' reports of measurements and stored names. Returns all other messages for further
    /// handling.
    fn intercept_message(&self, sessions: &Sessions, key: SessionKey, message: Message) -> Option<Message> {
        let reported = || sessions.extension::<Reported>();
        match message {
            Message::RecentUsage(usage) => {
                reported().set_usage(key.node, usage, sessions.core.proposer.read_clocks());
            }
            Message::StoredNames(names) => reported().set_names(key.node, names),
            other => return Some(other),
        }
        None
    }
}

//! Measurements and logs of the past. The agents store them, and the leader merges them for each request.
//!
//! * `api`: the gRPC service; `readable`: the part of the past that a user may read
//! * `reported`: what agents send without being asked; `agents`: asks them for the rest
//! * `usage`: the steps of a graph, and the sum of the nodes' answers; `removed_logs`: finds the logs of removed tasks

mod agents;
mod api;
mod readable;
mod removed_logs;
mod reported;
mod usage;

pub(crate) use agents::ask_agents;
pub(crate) use api::HistoryService;
pub(crate) use removed_logs::{list_removed_logs, select_named_logs};
pub use reported::{Recent, Reported};

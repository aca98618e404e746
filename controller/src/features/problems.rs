//! The list of problems that `wharf status` shows, such as a failing service or a full disk.
//!
//! The leader keeps the list in memory and updates it in *rounds*. The crate `wharf-problems` decides what
//! counts as a problem; this module collects the facts for it.
//!
//! * `rounds`: the leader's loop; `api`: serves the list on every controller
//! * `queue`: the parts of the cluster that have to be examined, after an event or when a timer expires
//! * `examiner`: examines these parts
//! * `services`, `routes`, `directories`, `splits`, `standbys`, `timing`: the facts about each kind of part
//! * `node_loss`: simulates the loss of each node; `log_tails`: reads the logs of failed tasks
//! * `registries`: checks the cluster's registries; `removed_nodes`: removed nodes that still try to connect
//! * `repository_access`: has the nodes read the repository for backups

mod api;
mod directories;
mod examiner;
mod log_tails;
mod node_loss;
mod queue;
mod registries;
mod removed_nodes;
mod repository_access;
mod rounds;
mod routes;
mod services;
mod splits;
mod standbys;
#[cfg(test)]
mod tests;
mod timing;

pub(crate) use api::{collect_problems, read_own_problems};
pub use examiner::{Examiner, Facts, Measurements};
pub(crate) use wharf_problems::ProblemList;

use std::sync::Arc;

use crate::{
    core::{Core, Extension},
    leader::{Feature, Loops, dispatcher::Sessions},
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tonic::service::Routes;
use wharf_model::RemovedNode;

pub(super) struct Hooks;

impl Feature for Hooks {
    fn add_client_service(&self, routes: Routes, core: &Arc<Core>) -> Routes {
        routes.add_service(api::ProblemService::server(core.clone()))
    }

    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, sessions: &Arc<Sessions>) {
        loops.spawn(rounds::run(core.clone(), sessions.clone()));
    }

    fn on_removed_node_refused(&self, core: &Core, node: &Arc<RemovedNode>) {
        core.extension::<PublishedProblems>().removed_nodes.record_attempt(node);
    }
}

/// State that the leader's loop shares with the API. The lists are empty unless this controller leads.
#[derive(Default)]
pub(crate) struct PublishedProblems {
    /// Current problems, as of the last round.
    list: watch::Sender<Option<Arc<ProblemList>>>,
    /// Problems that have ended during this term.
    past: Mutex<wharf_problems::PastProblems>,
    /// API requests that wait for the end of the next round.
    readers: Mutex<Vec<oneshot::Sender<()>>>,
    /// Wakes the loop when a request is added to `readers`.
    reader_arrived: Notify,
    pub(crate) removed_nodes: removed_nodes::RemovedNodes,
}

impl Extension<Core> for PublishedProblems {
    fn create(_: &Core) -> Self {
        Self::default()
    }
}

impl PublishedProblems {
    /// Returns the list and its changes. It is `None` unless this controller leads and has finished a round.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Arc<ProblemList>>> {
        self.list.subscribe()
    }

    /// Asks the leader's loop to start a round soon. The receiver completes when that round has ended.
    fn request_round(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut readers = self.readers.lock();
        readers.retain(|reader| !reader.is_closed());
        readers.push(sender);
        self.reader_arrived.notify_one();
        receiver
    }
}

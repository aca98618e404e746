//! Serves the sessions of the agents. A session is the long-lived gRPC stream on which an agent reports to
//! the leader and receives its assignment.
//!
//! This module contains the streams, tokio tasks and timers. The decisions, such as which messages are sent,
//! are made without I/O by the dispatcher's state in [`super::decide::dispatcher`].
//!
//! [`Sessions`] exist for one term of this controller as leader. When the term ends, the sessions end too,
//! and the agents connect to the next leader.
//!
//! * `sessions`: access to the dispatcher's state, and notifications when it changes
//! * `session_stream`: reads and writes the stream of one session
//! * `agent_streams`: further streams that agents open on request
//! * `pushes`: the images that each agent may currently push
//! * `changes`: passes changes of the cluster's state to the dispatcher
//! * `proposals`: proposes the dispatcher's commands to Raft

mod agent_streams;
mod changes;
mod proposals;
mod pushes;
mod session_stream;
mod sessions;

pub use agent_streams::{AgentStream, OpenStreamError, Replies};
pub use pushes::PushPermission;
pub use sessions::Sessions;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use tokio::sync::watch;
use tonic::Status;

use super::{Features, Loops, agent_errors::not_leader_error};
use crate::core::{Core, Extension};

/// Access to the agents' sessions while this controller leads.
pub struct Dispatcher {
    /// Sessions of the current term. `None` while this controller is not the leader.
    current: watch::Sender<Option<Arc<Sessions>>>,
    /// Number of the latest session, as of the last call of `end_term`. The leader's loops can be restarted
    /// within one term, which creates new `Sessions`. These continue to count from this number, because the
    /// assignments of one term are ordered by their session's number.
    last_session: AtomicU64,
}

impl Extension<Core> for Dispatcher {
    fn create(_: &Core) -> Self {
        Self::default()
    }
}

impl Default for Dispatcher {
    fn default() -> Self {
        Dispatcher { current: watch::Sender::new(None), last_session: AtomicU64::new(0) }
    }
}

impl Dispatcher {
    /// Starts accepting sessions in `term`, and starts the loops that serve them.
    pub(super) fn start_term(
        &self,
        core: &Arc<Core>,
        term: u64,
        features: Features,
        loops: &mut Loops,
    ) -> Arc<Sessions> {
        // Subscribe before the state is read, so that no change in between is missed.
        let changes = core.published.subscribe();
        let sessions = Sessions::new(core.clone(), features, term, self.last_session.load(Ordering::Relaxed));
        loops.spawn(changes::run(sessions.clone(), changes));
        loops.spawn(proposals::run(sessions.clone()));
        self.current.send_replace(Some(sessions.clone()));
        sessions
    }

    /// Ends all sessions of a term, and stops accepting new ones.
    pub(super) fn end_term(&self, sessions: &Arc<Sessions>) {
        self.current.send_replace(None);
        let last_session = sessions.end_all();
        self.last_session.store(last_session, Ordering::Relaxed);
    }

    /// Returns the agents' sessions if this controller is the leader.
    #[must_use]
    pub fn current_sessions(&self) -> Option<Arc<Sessions>> {
        self.current.borrow().clone()
    }

    /// Waits until this controller is the leader, and returns the agents' sessions.
    pub async fn wait_for_sessions(&self) -> Arc<Sessions> {
        let mut current = self.current.subscribe();
        loop {
            if let Some(sessions) = current.borrow_and_update().clone() {
                return sessions;
            }
            if current.changed().await.is_err() {
                // Never reached, because `self` owns the sender.
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Returns the agents' sessions for a client's request. Fails unless this controller is the leader.
pub(crate) fn require_sessions(core: &Core) -> Result<Arc<Sessions>, Status> {
    core.extension::<Dispatcher>().current_sessions().ok_or_else(not_leader_error)
}

//! Work of a controller while it is the leader: loops that read the applied state, decide what to do and propose
//! commands. Each loop waits until its last command is applied before it decides again.
//!
//! * [`decide`]: the decisions themselves, without clock, threads or network
//! * [`dispatcher`]: sessions of the agents
//! * `orchestrate`: creates, replaces and stops tasks
//! * `schedule`: selects the nodes of new tasks
//! * `backups`: starts the backups of volumes that are due; [`crate::csi`] has the loop for CSI volumes, and `crate::proxy`
//!   those for routes
//! * `canaries`: collects the figures of canaries, and promotes or rejects them
//! * `rebalance`: moves tasks to better nodes
//! * `members`: changes the Raft group when controllers are added or removed
//! * `reachability`: gives leadership to a controller that more agents reach
//! * `vault`: gives all controllers the key that encrypts secrets
//! * `offload`: runs long decisions on other threads

mod backups;
mod canaries;
pub mod decide;
pub mod dispatcher;
mod members;
pub(crate) mod offload;
mod orchestrate;
mod reachability;
mod rebalance;
mod schedule;
mod vault;

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Mutex, MutexGuard, Notify},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use crate::{core::Core, propose::WriteError};

/// Delay before restarting the leader's loops after one of them exited while this controller still leads.
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// Lets a request stop the leader's loops for a moment.
#[derive(Default)]
pub(crate) struct LoopControl {
    /// Held while the loops run.
    running: Mutex<()>,
    pause_requested: Notify,
}

impl LoopControl {
    /// Waits until the loops have ended. When the result is dropped, they start as they do on a new leader.
    pub(crate) async fn pause(&self) -> MutexGuard<'_, ()> {
        // The lock is fair, so the request has to wait for it before the loops can release it.
        futures::future::join(self.running.lock(), async { self.pause_requested.notify_one() }).await.0
    }
}

/// Runs the leader's loops whenever this controller is the leader, until `stop` is cancelled.
pub(crate) async fn run(core: Arc<Core>, stop: CancellationToken) {
    let mut leadership = core.leadership.clone();
    loop {
        let current = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            current = leadership.wait_for(|current| current.leading) => current.map(|current| *current),
        };
        // An error means that the replica has stopped.
        let Ok(current) = current else { return };
        tracing::info!(term = current.term, "this controller is now the leader");
        let running = core.leader_loops.running.lock().await;
        // The timestamps of commands continue from those of the previous leader.
        core.proposer.start_clock(core.published.state().now());
        let mut loops = JoinSet::new();
        let sessions = core.dispatcher.start_term(&core, current.term, &mut loops);
        loops.spawn(crate::audit::delivery::run(core.clone()));
        loops.spawn(backups::run(core.clone(), sessions.clone()));
        loops.spawn(canaries::run(core.clone(), sessions.clone()));
        loops.spawn(crate::csi::run(core.clone(), sessions.clone()));
        loops.spawn(crate::image_updates::run(core.clone(), sessions.clone()));
        loops.spawn(crate::login::cleanup::run(core.clone()));
        loops.spawn(members::run(core.clone(), current.term));
        loops.spawn(crate::notify::run(core.clone()));
        loops.spawn(orchestrate::run(core.clone()));
        loops.spawn(crate::problems::run(core.clone(), sessions.clone()));
        loops.spawn(crate::proxy::extend_networks(core.clone(), sessions.clone()));
        loops.spawn(crate::proxy::keep_addresses(core.clone(), sessions.clone()));
        loops.spawn(crate::proxy::keep_certificates(core.clone(), sessions.clone()));
        loops.spawn(reachability::run(core.clone(), sessions.clone()));
        loops.spawn(crate::scaling::run(core.clone(), sessions.clone()));
        loops.spawn(rebalance::run(core.clone(), sessions.clone()));
        loops.spawn(schedule::run(core.clone()));
        loops.spawn(crate::forges::statuses::run(core.clone()));
        loops.spawn(crate::sources::run(core.clone()));
        loops.spawn(crate::standbys::run(core.clone(), sessions.clone()));
        loops.spawn(vault::run(core.clone(), current.term));
        let has_loop_ended = tokio::select! {
            _ = leadership.wait_for(|next| !next.leading || next.term != current.term) => false,
            () = stop.cancelled() => false,
            () = core.leader_loops.pause_requested.notified() => false,
            ended_loop = loops.join_next() => {
                if let Some(Ok(Err(error))) = ended_loop {
                    tracing::debug!(%error, "a leader loop ended");
                }
                true
            }
        };
        core.dispatcher.end_term(&sessions);
        loops.shutdown().await;
        core.proposer.stop_clock();
        drop(running);
        if has_loop_ended {
            // Usually this controller has lost leadership, and the loop noticed it before `leadership` changed.
            let leadership_lost = leadership.wait_for(|next| !next.leading || next.term != current.term);
            let _ = tokio::time::timeout(RESTART_DELAY, leadership_lost).await;
        }
        if !leadership.borrow().leading {
            tracing::info!(term = current.term, "this controller is no longer the leader");
        }
    }
}

/// Result of a leader loop, which ends only with an error: this controller lost leadership, or its replica stopped.
type LoopResult = Result<(), WriteError>;

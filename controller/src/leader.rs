//! Work of a controller while it is the leader: loops that read the applied state, decide what to do and
//! propose commands. Each loop waits until its last command is applied before it decides again.
//!
//! * [`decide`]: the decisions themselves, without clock, threads or network
//! * [`dispatcher`]: sessions of the agents
//! * `orchestrate`: creates, replaces and stops tasks
//! * `schedule`: selects the nodes of new tasks
//! * `feature`: the hooks through which features add their loops
//! * `agent_queries`, `agent_errors`: a query to many agents; the errors of streams to agents
//! * `members`: changes the Raft group when controllers are added or removed
//! * `reachability`: gives leadership to a controller that more agents reach
//! * `vault`: gives all controllers the key that encrypts secrets
//! * `offload`: runs long decisions on other threads
//!
//! ```text
//!             elected, and has applied the log of earlier leaders
//!  waiting -------------------------------------------------------> leading: sessions and loops run
//!     ^                                                                |
//!     +----------------------------------------------------------------+
//!             the term has ended, a loop has failed, or a pause was requested
//! ```
//!
//! Each entry into `leading` starts with new sessions and loops, even within the same term. They know no
//! feature level below that of the previous release, so a leader first raises a lower one.

pub(crate) mod agent_errors;
pub(crate) mod agent_queries;
pub mod decide;
pub mod dispatcher;
mod feature;
mod members;
pub(crate) mod offload;
mod orchestrate;
mod reachability;
mod schedule;
mod vault;

pub(crate) use feature::{Feature, Features, spawn_outward};

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Mutex, MutexGuard, Notify},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;

use crate::{
    core::{Core, Extension, propose::WriteError},
    leader::dispatcher::Dispatcher,
};
use wharf_model::level::Level;

/// Delay before restarting the leader's loops after one of them exited while this controller still leads.
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// Lets a request stop the leader's loops for a moment.
#[derive(Default)]
pub(crate) struct LoopControl {
    /// Held while the loops run.
    running: Mutex<()>,
    pause_requested: Notify,
}

impl Extension<Core> for LoopControl {
    fn create(_: &Core) -> Self {
        Self::default()
    }
}

impl LoopControl {
    /// Waits until the loops have ended. When the result is dropped, they start as they do on a new leader.
    pub(crate) async fn pause(&self) -> MutexGuard<'_, ()> {
        // Queue for the lock first, and only then ask `run` to stop the loops. The lock is fair, so this
        // caller gets it before `run` can start the loops again.
        let (guard, ()) =
            futures::future::join(self.running.lock(), async { self.pause_requested.notify_one() }).await;
        guard
    }
}

/// Runs the leader's loops whenever this controller is the leader, until `stop` is cancelled.
pub(crate) async fn run(core: Arc<Core>, features: Features, stop: CancellationToken) {
    let mut leadership = core.leadership.clone();
    loop {
        let current = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            current = leadership.wait_for(|current| current.leading) => current.map(|current| *current),
        };
        // An error means that the replica has stopped.
        let Ok(current) = current else { return };
        if core.published.state().level() < Level::PREVIOUS {
            let Some(raised) = stop.run_until_cancelled(members::raise_level(&core)).await else { return };
            if let Err(error) = raised {
                tracing::debug!(%error, "cannot raise the feature level yet");
                tokio::time::sleep(RESTART_DELAY).await;
            }
            continue;
        }
        tracing::info!(term = current.term, "this controller is now the leader");
        let running = core.extension::<LoopControl>().running.lock().await;
        // The timestamps of commands continue from the timestamps of the previous leader.
        core.proposer.start_clock(core.published.state().now());
        let mut loops = JoinSet::new();
        let sessions = core.extension::<Dispatcher>().start_term(&core, current.term, features, &mut loops);
        loops.spawn(members::run(core.clone(), current.term));
        loops.spawn(orchestrate::run(core.clone()));
        loops.spawn(reachability::run(core.clone(), sessions.clone()));
        loops.spawn(schedule::run(core.clone()));
        loops.spawn(vault::run(core.clone(), current.term));
        for feature in features {
            feature.spawn_loops(&mut loops, &core, &sessions);
        }
        let has_loop_ended = tokio::select! {
            _ = leadership.wait_for(|next| !next.leading || next.term != current.term) => false,
            () = stop.cancelled() => false,
            () = core.extension::<LoopControl>().pause_requested.notified() => false,
            ended_loop = loops.join_next() => {
                if let Some(Ok(Err(error))) = ended_loop {
                    tracing::debug!(%error, "a leader loop ended");
                }
                true
            }
        };
        core.extension::<Dispatcher>().end_term(&sessions);
        loops.shutdown().await;
        // Stop the clock after the loops, which stamp their commands with it. Stop it before releasing the
        // lock, because the caller of `pause` may reset the time as soon as it has the lock.
        core.proposer.stop_clock();
        drop(running);
        if has_loop_ended {
            // Usually this controller has lost leadership, and the loop noticed it before `leadership`
            // changed.
            let leadership_lost = leadership.wait_for(|next| !next.leading || next.term != current.term);
            let _ = tokio::time::timeout(RESTART_DELAY, leadership_lost).await;
        }
        if !leadership.borrow().leading {
            tracing::info!(term = current.term, "this controller is no longer the leader");
        }
    }
}

/// Result of a leader loop, which ends only with an error: this controller lost leadership, or its replica
/// stopped.
pub(crate) type LoopResult = Result<(), WriteError>;

/// Loops of the leader. If any loop ends, all are cancelled.
pub(crate) type Loops = JoinSet<LoopResult>;

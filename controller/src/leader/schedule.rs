//! Loop of the scheduler: waits until there may be a task to place and proposes the placements that it
//! decides on.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{LoopResult, decide::Scheduler, offload, orchestrate::MAX_SLEEP};
use crate::{
    base::instruments::record_scheduling,
    core::Core,
    raft::ProposeError,
    replica::{Change, Changes},
};

/// Time in which new tasks are collected, so that one decision places them together.
const COLLECTION_TIME: Duration = Duration::from_millis(1);
/// Delay after the scheduler panicked.
const FAILURE_DELAY: Duration = Duration::from_secs(1);

/// Runs until this controller is no longer the leader, or stops.
pub(super) async fn run(core: Arc<Core>) -> LoopResult {
    let mut changes = core.published.subscribe();
    let mut scheduler = Scheduler::default();
    loop {
        wait_until_due(&core, &mut changes, &mut scheduler).await?;
        let state = core.published.state();
        let snapshot = state.clone();
        let now = core.proposer.now();
        // The closure may run on another thread, so it takes the scheduler and hands it back with the
        // commands.
        let decide = move || {
            let started = Instant::now();
            let commands = scheduler.decide(&snapshot, now);
            record_scheduling(started.elapsed());
            (scheduler, commands)
        };
        // `state` only tells how large the decision is, and so whether it runs on another thread.
        match offload::run_decision(&state, decide).await {
            Some((returned_scheduler, commands)) => {
                scheduler = returned_scheduler;
                core.proposer.propose_all(commands).await?;
            }
            None => {
                tracing::error!("the scheduler panicked; restarting it");
                tokio::time::sleep(FAILURE_DELAY).await;
                // A new scheduler is due at once, and checks all pending tasks.
                scheduler = Scheduler::default();
            }
        }
    }
}

/// Waits until there may be a task to place.
async fn wait_until_due(
    core: &Core,
    changes: &mut Changes,
    scheduler: &mut Scheduler,
) -> Result<(), ProposeError> {
    loop {
        while let Some(change) = changes.try_next() {
            observe(core, scheduler, &change);
        }
        let now = core.proposer.now();
        if scheduler.is_due(now) {
            // Waiting for further new tasks is only useful if a task needs a node. That is not always so,
            // because a changed node also makes the scheduler due.
            let has_unplaced_tasks = core.published.state().unplaced_groups().next().is_some();
            if has_unplaced_tasks {
                tokio::time::sleep(COLLECTION_TIME).await;
                while let Some(change) = changes.try_next() {
                    observe(core, scheduler, &change);
                }
            }
            return Ok(());
        }
        let sleep = scheduler.next_wake().map_or(MAX_SLEEP, |wake| wake.duration_since(now));
        tokio::select! {
            change = changes.next() => observe(core, scheduler, &change.ok_or(ProposeError::Stopped)?),
            () = tokio::time::sleep(sleep.min(MAX_SLEEP)) => {}
        }
    }
}

fn observe(core: &Core, scheduler: &mut Scheduler, change: &Change) {
    match change {
        // Changes were missed, or the state was restored from a snapshot.
        Change::Resync => scheduler.resync(),
        Change::Batch(batch) => {
            let state = core.published.state();
            for event in &batch.events {
                scheduler.observe(&state, event);
            }
        }
    }
}

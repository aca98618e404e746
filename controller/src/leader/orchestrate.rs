//! Loop of the orchestrator, which creates, replaces and stops the tasks of services: waits until something
//! is due and proposes the commands that the orchestrator decides on.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep_until};

use super::{LoopResult, decide::Orchestrator, dispatcher::Dispatcher, offload};
use crate::{
    core::Core,
    raft::ProposeError,
    replica::{Change, Changes},
};
use wharf_model::ids::Timestamp;

/// Longest sleep before the clock is read again, because the clock may be set during the sleep.
pub(super) const MAX_SLEEP: Duration = Duration::from_secs(60);
/// Delay after the orchestrator panicked.
const FAILURE_DELAY: Duration = Duration::from_secs(1);
/// Duration of a decision beyond which a pause follows.
const LONG_DECISION: Duration = Duration::from_millis(5);
/// Smallest number of the cluster's tasks with which there is a pause. With fewer tasks, a decision is long
/// only because the machine is busy.
const MIN_TASKS_FOR_PAUSE: usize = 1000;
/// The pause is this many times as long as the decision, so that deciding takes a tenth of the time.
const PAUSE_FACTOR: u32 = 9;
/// Longest such pause.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Runs until this controller is no longer the leader, or stops.
pub(super) async fn run(core: Arc<Core>) -> LoopResult {
    let mut changes = core.published.subscribe();
    let mut orchestrator = Orchestrator::default();
    loop {
        let now = wait_until_due(&core, &mut changes, &mut orchestrator).await?;
        let state = core.published.state();
        let started = Instant::now();
        let snapshot = state.clone();
        // The closure may run on another thread, so it takes the orchestrator and hands it back with the
        // commands.
        let decide = move || {
            let commands = orchestrator.decide(&snapshot, now);
            (orchestrator, commands)
        };
        // `state` only tells how large the decision is, and so whether it runs on another thread.
        match offload::run_decision(&state, decide).await {
            Some((returned_orchestrator, mut commands)) => {
                orchestrator = returned_orchestrator;
                if let Some(sessions) = core.extension::<Dispatcher>().current_sessions() {
                    let find_silence = |node| sessions.find_silence(node);
                    orchestrator.postpone_unconfirmed(
                        &state,
                        core.proposer.now(),
                        &mut commands,
                        find_silence,
                    );
                }
                let pause = choose_pause(state.task_count(), started.elapsed());
                let ended = Instant::now();
                // Dropped before the waits below, because this version of the state would keep the old values
                // of everything that changes meanwhile in memory.
                drop(state);
                core.proposer.propose_all(commands).await?;
                if let Some(pause) = pause {
                    sleep_until(ended + pause).await;
                }
            }
            None => {
                tracing::error!("the orchestrator panicked; restarting it with a check of all services");
                tokio::time::sleep(FAILURE_DELAY).await;
                orchestrator = Orchestrator::default();
            }
        }
    }
}

/// Returns the pause after a decision that took the time `decision`, or `None` if no pause is needed.
///
/// A decision examines whole services, and each report about a task makes its service due again. So after a
/// long decision, a pause lets many reports accumulate for the next one.
fn choose_pause(task_count: usize, decision: Duration) -> Option<Duration> {
    let is_costly = task_count >= MIN_TASKS_FOR_PAUSE && decision > LONG_DECISION;
    is_costly.then(|| (decision * PAUSE_FACTOR).min(MAX_PAUSE))
}

/// Waits until something is due, and returns the current time.
async fn wait_until_due(
    core: &Core,
    changes: &mut Changes,
    orchestrator: &mut Orchestrator,
) -> Result<Timestamp, ProposeError> {
    loop {
        while let Some(change) = changes.try_next() {
            observe(core, orchestrator, &change);
        }
        let now = core.proposer.now();
        if orchestrator.is_due(now) {
            return Ok(now);
        }
        let wake = orchestrator.next_wake();
        let sleep = wake.map_or(MAX_SLEEP, |wake| wake.duration_since(now));
        tokio::select! {
            change = changes.next() => observe(core, orchestrator, &change.ok_or(ProposeError::Stopped)?),
            () = tokio::time::sleep(sleep.min(MAX_SLEEP)) => {}
        }
    }
}

fn observe(core: &Core, orchestrator: &mut Orchestrator, change: &Change) {
    match change {
        // Events may have been missed, so every service is checked.
        Change::Resync => orchestrator.resync(),
        Change::Batch(batch) => {
            let state = core.published.state();
            for event in &batch.events {
                orchestrator.observe(&state, event);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_decisions_of_large_clusters_cause_a_pause() {
        let millis = Duration::from_millis;
        assert_eq!(choose_pause(1000, millis(10)), Some(millis(90)));
        assert_eq!(choose_pause(1000, millis(500)), Some(millis(1000)));
        assert_eq!(choose_pause(1000, millis(1)), None);
        assert_eq!(choose_pause(999, millis(500)), None);
    }
}

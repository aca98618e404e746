//! Loop of the leader that starts scheduled jobs when they are due: backups of the replicated state, backups
//! of volumes, and checks of their repositories. The jobs are aborted when this loop ends, and the next
//! leader repeats them.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::task::{AbortHandle, JoinSet};

use super::{
    path_sizes::{self, Measurements},
    run_due_backup, run_due_check, run_due_state_backup,
};
use crate::{
    core::Core,
    leader::{LoopResult, dispatcher::Sessions},
};
use wharf_replicated::backup::{find_due_backups, find_due_checks, find_due_state_backup};

const INTERVAL: Duration = Duration::from_secs(1);
/// Time for agents to connect to a new leader. Until then, a backup waits for its nodes instead of failing.
const CONNECT_TIME: Duration = Duration::from_secs(60);

pub(super) async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> LoopResult {
    let started = Instant::now();
    let mut jobs = JoinSet::new();
    // Each stack has one measurement, backup or check at a time.
    let mut running: BTreeMap<Arc<str>, AbortHandle> = BTreeMap::new();
    let mut state_backup: Option<AbortHandle> = None;
    let mut measurements = Measurements::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        while jobs.try_join_next().is_some() {}
        // Finished jobs are removed before the state is read. The state then has their results, so they are
        // no longer due.
        running.retain(|_, job| !job.is_finished());
        state_backup = state_backup.filter(|job| !job.is_finished());
        let state = core.published.state();
        if state_backup.is_none()
            && let Some(due) = find_due_state_backup(&state, core.proposer.now())
        {
            // The node that has stored the last backup is tried first, so wait for it.
            let last_node = state.cluster_repository().and_then(|repository| repository.node);
            if last_node.is_some_and(|node| sessions.is_responding(node)) || started.elapsed() > CONNECT_TIME
            {
                state_backup = Some(jobs.spawn(run_due_state_backup(core.clone(), sessions.clone(), due)));
            }
        }
        let are_connected = |names: &[Arc<str>]| {
            let volumes = names.iter().filter_map(|name| state.volume(name));
            volumes.flat_map(|volume| volume.data.list_homes()).all(|node| sessions.is_responding(node))
        };
        // Measurements take the turn of their stack first, so that a path which has grown is not saved.
        let now = core.proposer.now();
        for (stack, paths) in measurements.find_due(&state, &sessions, now) {
            running.entry(stack).or_insert_with(|| {
                let paths = measurements.begin(paths, now);
                jobs.spawn(path_sizes::run(core.clone(), sessions.clone(), paths))
            });
        }
        for backup in find_due_backups(&state, now) {
            if are_connected(&backup.volumes) || started.elapsed() > CONNECT_TIME {
                let entry = running.entry(backup.stack.clone());
                entry.or_insert_with(|| jobs.spawn(run_due_backup(core.clone(), sessions.clone(), backup)));
            }
        }
        for check in find_due_checks(&state, core.proposer.now()) {
            if are_connected(&check.volumes) {
                let entry = running.entry(check.stack.clone());
                entry.or_insert_with(|| jobs.spawn(run_due_check(core.clone(), sessions.clone(), check)));
            }
        }
    }
}

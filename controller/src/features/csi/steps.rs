//! Loop of the leader that reconciles CSI volumes: it creates, attaches, mounts and deletes them.
//!
//! In each round, `plan_volume` decides the next *step* of each idle volume. A step is either a command to
//! propose or a call to the CSI plugin, and runs as a tokio task of its own. A volume has at most one step at
//! a time, and never waits for another volume. Steps are aborted when this loop ends. Their progress is in
//! the volume's *record* in the replicated state (`volume.csi`), from which the next leader continues.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use tokio::task::{Id, JoinSet};

use super::agent_call;
use crate::{
    core::{Core, propose::WriteError},
    features::volume_jobs::{ResourceLocks, change_csi_record},
    leader::dispatcher::Sessions,
};
use wharf_model::{Task, Volume, ids::Timestamp};
use wharf_replicated::{
    command::Command,
    csi::{Call, Plan, Retries, plan_volume},
    state::State,
};

/// Time until the next round, unless a step ends earlier.
const INTERVAL: Duration = Duration::from_millis(200);
/// Replaces `INTERVAL` while there are no CSI volumes.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// What the loop is doing for a volume.
enum Activity {
    /// No step runs. `Retries` has the backoff of the volume's failed calls.
    Idle(Retries),
    /// The step owns the volume's retries, and returns them when it ends.
    StepRunning,
}

/// The running steps, and what the loop is doing for each volume.
#[derive(Default)]
struct Steps {
    /// Each step returns the retries of its volume.
    running: JoinSet<Retries>,
    volume_by_step: HashMap<Id, Arc<str>>,
    activities: BTreeMap<Arc<str>, Activity>,
}

/// Runs rounds until the loop is aborted.
pub(crate) async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> Result<(), WriteError> {
    let mut steps = Steps::default();
    loop {
        let state = core.published.state();
        let now = core.proposer.now();
        let volumes: Vec<&Arc<Volume>> = state.volumes().filter(|volume| volume.csi.is_some()).collect();
        let tasks_by_volume = if volumes.is_empty() { BTreeMap::new() } else { state.list_csi_users() };
        // Forget the volumes that no longer exist.
        steps.activities.retain(|name, activity| {
            matches!(activity, Activity::StepRunning) || state.volume(name).is_some()
        });
        for &volume in &volumes {
            let tasks = tasks_by_volume.get(&*volume.name).map_or(&[][..], Vec::as_slice);
            steps.start_next(&core, &sessions, &state, volume, tasks, now);
        }
        steps.collect_ended(if volumes.is_empty() { IDLE_INTERVAL } else { INTERVAL }).await;
    }
}

impl Steps {
    /// Starts the next step of a volume, if the volume is idle and has something to do. A command has
    /// precedence over a call. `tasks` are the tasks that use the volume.
    fn start_next(
        &mut self,
        core: &Arc<Core>,
        sessions: &Arc<Sessions>,
        state: &Arc<State>,
        volume: &Arc<Volume>,
        tasks: &[&Arc<Task>],
        now: Timestamp,
    ) {
        let activity =
            self.activities.entry(volume.name.clone()).or_insert_with(|| Activity::Idle(Retries::default()));
        // The retries are taken out for the step. They are put back below if no step starts.
        let Activity::Idle(mut retries) = std::mem::replace(activity, Activity::StepRunning) else {
            return;
        };
        // A volume job (a snapshot or restore) holds this lock. The lock is read after the state. If a job
        // ends in between, it has changed the volume's record, so a command that was planned from the old
        // record has no effect.
        let has_job = core.extension::<ResourceLocks>().is_volume_busy(&volume.name)
            || volume.backups.find_unfinished_restore().is_some();
        let Plan { command, calls, .. } = plan_volume(state, volume, tasks, has_job, now);
        let mut due_calls = retries.select_due(state, volume, &calls, now).into_iter();
        // After a change of the leader, agents need some time to connect. Their calls wait, instead of
        // failing.
        let next_call = due_calls.find(|call| sessions.is_responding(call.node));
        let core = core.clone();
        let sessions = sessions.clone();
        let step = match (command, next_call) {
            (Some(command), _) => self.running.spawn(async move {
                propose(&core, command).await;
                retries
            }),
            (None, Some(call)) => {
                let state = state.clone();
                let volume = volume.clone();
                let call = call.clone();
                self.running.spawn(async move {
                    make_call(&core, &sessions, (&state, &volume), &call, &mut retries).await;
                    retries
                })
            }
            (None, None) => {
                *activity = Activity::Idle(retries);
                return;
            }
        };
        self.volume_by_step.insert(step.id(), volume.name.clone());
    }

    /// Waits until a step ends, for at most `max_wait`. Then marks the volumes of all ended steps as idle.
    async fn collect_ended(&mut self, max_wait: Duration) {
        let mut ended = tokio::select! {
            Some(ended) = self.running.join_next_with_id() => Some(ended),
            () = tokio::time::sleep(max_wait) => None,
        };
        while let Some(step) = ended {
            // A step that has panicked has lost its retries.
            let (id, retries) = step.unwrap_or_else(|panic| (panic.id(), Retries::default()));
            if let Some(name) = self.volume_by_step.remove(&id) {
                self.activities.insert(name, Activity::Idle(retries));
            }
            ended = self.running.try_join_next_with_id();
        }
    }
}

/// Proposes a command, and returns whether it was applied. If not, the volume is planned again after a pause.
async fn propose(core: &Core, command: Command) -> bool {
    let is_applied = core.proposer.propose_with_retry(command).await.is_ok();
    if !is_applied {
        tokio::time::sleep(INTERVAL).await;
    }
    is_applied
}

/// Records that a planned call starts, makes the call, and records its result.
async fn make_call(
    core: &Core,
    sessions: &Sessions,
    (state, volume): (&State, &Volume),
    call: &Call,
    retries: &mut Retries,
) {
    let Some(planned) = volume.csi.as_deref() else { return };
    let mut started = planned.clone();
    call.record_start(&mut started);
    // Even if the record does not change, this command proves that the plan is based on the current record,
    // and that this controller still leads.
    let name = volume.name.to_string();
    if !propose(core, Command::UpdateCsiVolume { name: name.clone(), csi: Arc::new(started) }).await {
        return;
    }
    let result = agent_call::call_plugin(core, sessions, volume, call).await;
    if let Err(error) = &result {
        tracing::warn!(volume = name, call = call.purpose, reason = error.message, "a CSI driver has failed");
    }
    let now = core.proposer.now();
    let recorded = change_csi_record(core, &name, |_, csi| {
        // The result is dropped if the volume was replaced by another volume of the same name meanwhile.
        if csi.identity == planned.identity {
            call.record_result(csi, &result, now);
        }
        Ok(())
    });
    // If the result could not be stored, the retries stay unchanged, so that the call is repeated.
    if recorded.await.is_ok() {
        retries.record(state, volume, call, result.err().map(|error| error.kind), now);
    }
}

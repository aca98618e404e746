//! Loop of the leader that reconciles CSI volumes: it creates, attaches, mounts and deletes them.
//!
//! In each round, `plan_volume` decides the next *step* of each idle volume. A step is either a command to
//! propose or a call to the CSI plugin, and runs as a task of its own. A volume has at most one step at a
//! time, and never waits for another volume. Steps are aborted when this loop ends. Their progress is in the
//! replicated state, from which the next leader continues.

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
use wharf_cluster::{
    command::Command,
    csi::{Call, Plan, Retries, plan_volume},
    model::Volume,
    state::State,
};

/// Poll interval while no step ends. `IDLE_INTERVAL` applies without CSI volumes.
const INTERVAL: Duration = Duration::from_millis(200);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// What the loop is doing for a volume.
enum Activity {
    Idle(Retries),
    /// The step owns the volume's retries, and returns them when it ends.
    StepRunning,
}

pub(crate) async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> Result<(), WriteError> {
    // Each step returns the retries of its volume.
    let mut steps: JoinSet<Retries> = JoinSet::new();
    let mut volume_by_step: HashMap<Id, Arc<str>> = HashMap::new();
    let mut activities: BTreeMap<Arc<str>, Activity> = BTreeMap::new();
    loop {
        let state = core.published.state();
        let now = core.proposer.now();
        let volumes: Vec<&Arc<Volume>> = state.volumes().filter(|volume| volume.csi.is_some()).collect();
        let users = if volumes.is_empty() { BTreeMap::new() } else { state.list_csi_users() };
        activities.retain(|name, activity| {
            matches!(activity, Activity::StepRunning) || state.volume(name).is_some()
        });
        for &volume in &volumes {
            let entry =
                activities.entry(volume.name.clone()).or_insert_with(|| Activity::Idle(Retries::default()));
            let Activity::Idle(mut retries) = std::mem::replace(entry, Activity::StepRunning) else {
                continue;
            };
            let users = users.get(&*volume.name).map_or(&[][..], Vec::as_slice);
            // The lock is read after the state. If a job ends in between, it has changed the volume's record,
            // so a command that was planned from the old record has no effect.
            let has_job = core.extension::<ResourceLocks>().is_volume_busy(&volume.name);
            let Plan { command, calls, .. } = plan_volume(&state, volume, users, has_job, now);
            // After a change of the leader, agents need some time to connect.
            let mut due = retries.select_due(&state, volume, &calls, now).into_iter();
            let core = core.clone();
            let sessions = sessions.clone();
            let step = match (command, due.find(|call| sessions.is_responding(call.node))) {
                (Some(command), _) => steps.spawn(async move {
                    propose(&core, command).await;
                    retries
                }),
                (None, Some(call)) => {
                    let state = state.clone();
                    let volume = volume.clone();
                    let call = call.clone();
                    steps.spawn(async move {
                        make_call(&core, &sessions, (&state, &volume), &call, &mut retries).await;
                        retries
                    })
                }
                (None, None) => {
                    *entry = Activity::Idle(retries);
                    continue;
                }
            };
            volume_by_step.insert(step.id(), volume.name.clone());
        }
        let mut ended = tokio::select! {
            Some(ended) = steps.join_next_with_id() => Some(ended),
            () = tokio::time::sleep(if volumes.is_empty() { IDLE_INTERVAL } else { INTERVAL }) => None,
        };
        while let Some(step) = ended {
            let (id, retries) = step.unwrap_or_else(|panic| (panic.id(), Retries::default()));
            activities.extend(volume_by_step.remove(&id).map(|name| (name, Activity::Idle(retries))));
            ended = steps.try_join_next_with_id();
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
        if csi.identity == planned.identity {
            call.record_result(csi, &result, now);
        }
        Ok(())
    });
    // If the result is lost, the call is repeated.
    if recorded.await.is_ok() {
        retries.record(state, volume, call, result.err().map(|error| error.kind), now);
    }
}

//! Takes the next step of each CSI volume. A volume has one step at a time, and never waits for another
//! volume. The steps end with this loop, and the next leader continues from the records.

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
    let mut busy: HashMap<Id, Arc<str>> = HashMap::new();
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
            let Activity::Idle(mut own) = std::mem::replace(entry, Activity::StepRunning) else { continue };
            let users = users.get(&*volume.name).map_or(&[][..], Vec::as_slice);
            // This is read after the state. A job that ends in between has changed the record, so the plan
            // has no effect.
            let has_job = core.extension::<ResourceLocks>().is_volume_busy(&volume.name);
            let Plan { command, calls, .. } = plan_volume(&state, volume, users, has_job, now);
            // After a change of the leader, agents need some time to connect.
            let mut due = own.select_due(&state, volume, &calls, now).into_iter();
            let core = core.clone();
            let sessions = sessions.clone();
            let step = match (command, due.find(|call| sessions.is_responding(call.node))) {
                (Some(command), _) => steps.spawn(async move {
                    propose(&core, command).await;
                    own
                }),
                (None, Some(call)) => {
                    let state = state.clone();
                    let volume = volume.clone();
                    let call = call.clone();
                    steps.spawn(async move {
                        make_call(&core, &sessions, (&state, &volume), &call, &mut own).await;
                        own
                    })
                }
                (None, None) => {
                    *entry = Activity::Idle(own);
                    continue;
                }
            };
            busy.insert(step.id(), volume.name.clone());
        }
        let mut ended = tokio::select! {
            Some(ended) = steps.join_next_with_id() => Some(ended),
            () = tokio::time::sleep(if volumes.is_empty() { IDLE_INTERVAL } else { INTERVAL }) => None,
        };
        while let Some(step) = ended {
            let (id, own) = step.unwrap_or_else(|panic| (panic.id(), Retries::default()));
            activities.extend(busy.remove(&id).map(|name| (name, Activity::Idle(own))));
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

/// Records a call that was planned for this state of a volume, makes it, and records its result.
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
    // Also without a change, this proves that the record is current, and that this controller still leads.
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

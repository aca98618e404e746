//! Snapshots and restores of the volumes of CSI drivers.
//!
//! A job does not call the driver. It adds a *copy* (a snapshot, or a new volume made from one) to the
//! volume's replicated CSI *record*, and waits until the leader's CSI loop ([`crate::features::csi`]) has
//! created it. A new snapshot is `Pending` until the job marks it as `Kept`, so that the loop deletes what an
//! interrupted job has left.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};

use super::{Job, JobVolume, agent_job::AgentJob, job::wait_for_state};
use crate::features::volume_jobs::change_csi_record;
use wharf_model::{CopyMode, CsiAttachment, CsiCopyState, CsiVolume, error::Obstacle};
use wharf_proto::v1::{NoArguments, SavedCopy, volume_step::Step};
use wharf_replicated::{
    csi::{add_snapshot, check_no_dependents, find_controller, finish_restore, plan_volume, start_restore},
    state::State,
};

/// Longest time for which containers stay paused for a driver. It is below the 30 seconds after which agents
/// resume them by themselves.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(25);

/// Snapshots of several CSI volumes that must all have the data of one moment.
pub(super) struct DriverSnapshots<'a> {
    pub(super) volumes: Vec<&'a JobVolume>,
    name: &'a str,
    /// Streams to the agents that have mounted the volumes, each with the mode of its volume.
    agents: Vec<(CopyMode, AgentJob)>,
}

impl<'a> DriverSnapshots<'a> {
    /// Takes the CSI volumes among `volumes`, and checks that they can get a snapshot `name`.
    pub(super) fn new(job: &Job, volumes: &'a [JobVolume], name: &'a str) -> Result<Self> {
        let volumes: Vec<&JobVolume> = volumes.iter().filter(|volume| volume.is_csi).collect();
        let state = job.core.published.state();
        for volume in &volumes {
            state.check_active("call CSI drivers")?;
            let (driver, record) = find_record(&state, volume)?;
            let failed = |reason: Obstacle| anyhow!("volume {} {reason}", volume.name);
            // A dry run on a copy of the record.
            let mut csi = record.clone();
            add_snapshot(&mut csi, name, state.now()).map_err(failed)?;
            // This is the driver's controller plugin for the volume's topology, not a controller of the
            // cluster.
            let topology = csi.storage.handle.map(|handle| handle.topology).unwrap_or_default();
            let (_, plugin) = find_controller(&state, driver, &topology)?;
            if !plugin.can_snapshot {
                return Err(failed(Obstacle(format!(
                    "belongs to CSI driver {driver}, which has no snapshots"
                ))));
            }
        }
        Ok(DriverSnapshots { volumes, name, agents: Vec::new() })
    }

    /// Returns an empty set, for copies without drivers.
    pub(super) fn none() -> Self {
        DriverSnapshots { volumes: Vec::new(), name: "", agents: Vec::new() }
    }

    /// Takes the snapshots: flushes the file systems, pauses the containers, waits until the drivers have
    /// fixed the point in time, and resumes the containers. The drivers may complete the snapshots later.
    pub(super) async fn take_snapshots(&mut self, job: &Job) -> Result<()> {
        let state = job.core.published.state();
        for volume in &self.volumes {
            let (_, record) = find_record(&state, volume)?;
            for (node, _) in record.attachments.iter().filter(|(_, attachment)| attachment.is_active()) {
                self.agents.push((volume.mode, job.open_on(*node, volume).await?));
            }
        }
        // Flushing before the pause leaves little to write during it.
        self.run_step(Step::FlushMount(NoArguments {}), |_| true).await?;
        self.run_step(Step::Pause(NoArguments {}), |mode| mode == CopyMode::Pause).await?;
        self.run_step(Step::FlushMount(NoArguments {}), |mode| mode == CopyMode::Pause).await?;
        let name = self.name;
        let now = job.core.proposer.now();
        for volume in &self.volumes {
            job.send_note(format!("asking the driver for a snapshot of {}", volume.name));
            change_csi_record(&job.core, &volume.name, |_, csi| add_snapshot(csi, name, now)).await?;
        }
        let is_paused = self.agents.iter().any(|(mode, _)| *mode == CopyMode::Pause);
        let answered = async {
            for volume in &self.volumes {
                wait_for_copy(job, volume, name, Progress::Exists).await?;
            }
            Ok(())
        };
        let timeout = if is_paused { PAUSE_TIMEOUT } else { Duration::MAX };
        tokio::time::timeout(timeout, answered).await.unwrap_or_else(|_| {
            Err(anyhow!(
                "a driver has made no snapshot within {} s; try again, or with --programs stop",
                timeout.as_secs()
            ))
        })?;
        self.run_step(Step::Resume(NoArguments {}), |mode| mode == CopyMode::Pause).await?;
        self.check_no_new_users(&state, &job.core.published.state())
    }

    /// Fails if a volume whose containers were paused has been attached to another node during the snapshot.
    /// A task there was not paused, so the snapshot may be inconsistent.
    fn check_no_new_users(&self, state_before: &State, state_after: &State) -> Result<()> {
        for volume in self.volumes.iter().filter(|volume| volume.mode == CopyMode::Pause) {
            let (_, before) = find_record(state_before, volume)?;
            let (_, after) = find_record(state_after, volume)?;
            let was_active = |node| before.attachments.get(node).is_some_and(CsiAttachment::is_active);
            if after.attachments.iter().any(|(node, attachment)| attachment.is_active() && !was_active(node))
            {
                bail!("a task has started with volume {} during the snapshot; try again", volume.name);
            }
        }
        Ok(())
    }

    /// Has each agent take a step, if `is_needed` is true for the mode of its volume.
    async fn run_step(&mut self, step: Step, is_needed: fn(CopyMode) -> bool) -> Result<()> {
        for (_, agent) in self.agents.iter_mut().filter(|(mode, _)| is_needed(*mode)) {
            agent.run(step.clone()).await?;
        }
        Ok(())
    }

    /// Marks the snapshots as `Kept`, and waits until the drivers have completed them. The drivers continue
    /// even if the job ends.
    pub(super) async fn keep(self, job: &Job) -> Result<()> {
        drop(self.agents);
        for volume in &self.volumes {
            set_state(job, volume, self.name, CsiCopyState::Pending, CsiCopyState::Kept).await?;
        }
        for volume in &self.volumes {
            wait_for_copy(job, volume, self.name, Progress::IsComplete).await?;
        }
        Ok(())
    }
}

pub(super) fn list_snapshots(job: &Job, volume: &JobVolume) -> Result<Vec<SavedCopy>> {
    let state = job.core.published.state();
    let kept =
        find_record(&state, volume)?.1.copies.iter().filter(|(_, copy)| copy.state == CsiCopyState::Kept);
    let mut copies = Vec::from_iter(kept.map(|(name, copy)| SavedCopy {
        volume: volume.name.clone(),
        id: name.clone(),
        created: copy.created.0,
        ..SavedCopy::default()
    }));
    copies.sort_by_key(|copy| copy.created);
    Ok(copies)
}

/// Deletes a snapshot, and waits until the driver has done it. The leader goes on with that if the job ends.
pub(super) async fn remove_snapshot(job: &Job, volume: &JobVolume, name: &str) -> Result<()> {
    let state = job.core.published.state();
    state.check_active("call CSI drivers")?;
    check_no_dependents(find_record(&state, volume)?.1, name)
        .map_err(|reason| anyhow!("volume {} {reason}", volume.name))?;
    set_state(job, volume, name, CsiCopyState::Kept, CsiCopyState::Removing).await?;
    wait_for_record(job, volume, |csi| (!csi.copies.contains_key(name)).then_some(Ok(()))).await
}

/// Has the driver create a volume from a snapshot. `previous` is the name that the current data will get as a
/// snapshot. Returns the name of the copy for [`replace`].
pub(super) async fn load(job: &Job, volume: &JobVolume, snapshot: &str, previous: &str) -> Result<String> {
    job.core.published.state().check_active("call CSI drivers")?;
    job.send_note(format!("asking the driver for a new volume from snapshot {snapshot} of {}", volume.name));
    let now = job.core.proposer.now();
    let start = |state: &State, csi: &mut CsiVolume| {
        let found = state.volume(&volume.name).ok_or_else(|| Obstacle("was removed".to_owned()))?;
        start_restore(csi, &found.spec, snapshot, previous, now)
    };
    let source = change_csi_record(&job.core, &volume.name, start).await?;
    wait_for_copy(job, volume, &source, Progress::IsComplete).await.map(|()| source)
}

/// Waits until the volume is attached to no node. The job must have stopped its tasks.
pub(super) async fn wait_until_detached(job: &Job, volume: &JobVolume) -> Result<()> {
    let is_detached = |csi: &CsiVolume| csi.attachments.values().all(|attachment| !attachment.is_active());
    wait_for_record(job, volume, |csi| is_detached(csi).then_some(Ok(()))).await
}

/// Makes the copy `source` the volume, and keeps the present data as the snapshot `previous`.
pub(super) async fn replace(job: &Job, volume: &JobVolume, source: &str, previous: &str) -> Result<()> {
    let now = job.core.proposer.now();
    change_csi_record(&job.core, &volume.name, |_, csi| finish_restore(csi, source, previous, now)).await
}

/// Changes the state of a snapshot. It is idempotent, so the snapshot may have the state `to` already.
async fn set_state(
    job: &Job,
    volume: &JobVolume,
    name: &str,
    from: CsiCopyState,
    to: CsiCopyState,
) -> Result<()> {
    let change = |_: &State, csi: &mut CsiVolume| {
        let copy = csi.copies.get_mut(name).filter(|copy| copy.state == from || copy.state == to);
        let copy = copy.ok_or_else(|| Obstacle(format!("has no snapshot {name}")))?;
        copy.state = to.clone();
        Ok(())
    };
    change_csi_record(&job.core, &volume.name, change).await
}

/// Returns the driver and the record of a volume.
fn find_record<'a>(state: &'a State, volume: &JobVolume) -> Result<(&'a str, &'a CsiVolume)> {
    let found = state.volume(&volume.name).filter(|found| !found.removing);
    let record = found.and_then(|found| Some((found.spec.driver.as_str(), found.csi.as_deref()?)));
    record.with_context(|| format!("volume {} was removed", volume.name))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// The driver has fixed the point in time, and returned a handle.
    Exists,
    /// The copy is ready for use.
    IsComplete,
}

async fn wait_for_copy(job: &Job, volume: &JobVolume, name: &str, wanted: Progress) -> Result<()> {
    let check = |csi: &CsiVolume| match csi.copies.get(name).map(|copy| (&copy.state, &copy.object.handle)) {
        None | Some((CsiCopyState::Removing, _)) => Some(Err(anyhow!("snapshot {name} was removed"))),
        Some((CsiCopyState::Refused(reason), _)) => {
            Some(Err(anyhow!("the driver of volume {} refuses: {reason}", volume.name)))
        }
        Some((_, handle)) => {
            let handle = handle.as_ref()?;
            (wanted == Progress::Exists || !handle.is_incomplete).then_some(Ok(()))
        }
    };
    wait_for_record(job, volume, check).await
}

/// Waits until `check` returns a result for the record of a volume. If the CSI loop is stuck with the volume
/// meanwhile, tells the client why.
async fn wait_for_record(
    job: &Job,
    volume: &JobVolume,
    check: impl Fn(&CsiVolume) -> Option<Result<()>>,
) -> Result<()> {
    let mut last_note = String::new();
    let check_state = |state: &State| {
        let csi = match find_record(state, volume) {
            Ok((_, csi)) => csi,
            Err(reason) => return Some(Err(reason)),
        };
        if let Some(result) = check(csi) {
            return Some(result);
        }
        // Compute the CSI loop's next steps for the volume, only to describe them.
        let users = Vec::from_iter(state.tasks_using_volume(&volume.name));
        let has_job = true;
        let plan = plan_volume(state, state.volume(&volume.name)?, &users, has_job, state.now());
        let note = plan.describe(csi);
        if plan.is_stuck(csi) && note != last_note {
            job.send_note(format!("volume {}: {note}", volume.name));
            last_note = note;
        }
        None
    };
    wait_for_state(&job.core, check_state).await
}

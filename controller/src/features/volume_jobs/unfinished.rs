//! Finishes the work that an earlier job has left (`UnfinishedWork`), usually because its leader has failed:
//! restores that have begun to replace data, and the commands of services after a copy.
//!
//! The volumes of a restore stay held until all have the restored data, or all have their previous data. So
//! a restore waits for its nodes, and is tried again after a failure, until a user cancels it.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use futures::FutureExt;
use tokio::{
    task::{AbortHandle, JoinSet},
    time::sleep,
};

use super::{
    Job, JobVolume, ResourceLocks,
    capture::OpenVolume,
    locks::Resource,
    restore::{self, Prepared},
};
use crate::{
    core::Core,
    leader::{LoopResult, dispatcher::Sessions},
};
use wharf_model::{CsiCopyState, UnfinishedRestore, UnfinishedWork, Volume, ids::NodeId};
use wharf_replicated::state::State;

/// Time for agents to connect, after which their commands fail.
const CONNECT_TIME: Duration = Duration::from_secs(60);
/// Delay after a failed attempt to finish a restore.
const RETRY_DELAY: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time between two searches for unfinished work.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs while this controller leads, also in a silent cluster, whose held volumes would otherwise stay held.
pub(super) async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> LoopResult {
    let mut jobs = JoinSet::new();
    let mut finishing: BTreeMap<Vec<Arc<str>>, AbortHandle> = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        while jobs.try_join_next().is_some() {}
        finishing.retain(|_, job| !job.is_finished());
        let state = core.published.state();
        for names in list_groups(&state) {
            // A job that has locked the volumes finishes its work itself.
            if !names.iter().any(|name| core.extension::<ResourceLocks>().is_volume_busy(name)) {
                let entry = finishing.entry(names.clone());
                entry.or_insert_with(|| jobs.spawn(finish_group(core.clone(), sessions.clone(), names)));
            }
        }
    }
}

/// Returns the volumes with unfinished work, in groups that need one job each.
fn list_groups(state: &State) -> Vec<Vec<Arc<str>>> {
    let mut groups = Vec::new();
    let mut restores: BTreeMap<Option<u64>, Vec<Arc<str>>> = BTreeMap::new();
    for volume in state.volumes().filter(|volume| volume.backups.unfinished.is_some()) {
        if volume.backups.find_unfinished_restore().is_some() {
            restores.entry(volume.hold).or_default().push(volume.name.clone());
        } else {
            groups.push(vec![volume.name.clone()]);
        }
    }
    groups.extend(restores.into_values());
    groups
}

/// Finishes the work with a group of [`list_groups`].
async fn finish_group(core: Arc<Core>, sessions: Arc<Sessions>, names: Vec<Arc<str>>) {
    let mut failure: Option<String> = None;
    loop {
        let is_restore = !list_restores(&core.published.state(), &names).is_empty();
        let kind = if is_restore { "unfinished restore" } else { "command after a copy" };
        let job = Job::for_schedule(core.clone(), sessions.clone(), kind, &names);
        let earlier_failure = failure.take();
        let work = async {
            job.lock_resources(names.iter().map(|name| Resource::Volume(name.to_string())).collect()).await;
            if !is_restore {
                return adopt_commands(&job, &names).await;
            }
            let result = finish_restore(&job, &names, earlier_failure).await;
            failure = result.as_ref().err().map(|reason| format!("{reason:#}"));
            result
        };
        job.run(work.boxed()).await;
        if job.running.check_not_cancelled().is_err() {
            // The user lets the tasks start with the data as it is.
            job.set_keeps_hold(false);
            job.release().await;
            return;
        }
        if failure.is_none() || job.is_interrupted() {
            return;
        }
    }
}

/// Gives the job the commands that are left, which it runs at its end.
async fn adopt_commands(job: &Job, names: &[Arc<str>]) -> Result<()> {
    for name in names {
        let state = job.core.published.state();
        let Some(volume) = state.volume(name) else { continue };
        let Some(UnfinishedWork::Commands(services)) = volume.backups.unfinished.as_deref() else { continue };
        let Ok(found) = JobVolume::find(&state, volume) else {
            // The volume is lost or is being removed, so the commands have nothing to clean up.
            job.record_commands(name).await?;
            continue;
        };
        let nodes = found.list_nodes(&state);
        let started = Instant::now();
        while !are_responding(job, &nodes) && started.elapsed() < CONNECT_TIME {
            sleep(POLL_INTERVAL).await;
        }
        job.adopt_commands(services, &found);
    }
    Ok(())
}

/// Returns whether the nodes respond, except those that have left the cluster.
fn are_responding(job: &Job, nodes: &[NodeId]) -> bool {
    let state = job.core.published.state();
    nodes.iter().all(|node| state.node(*node).is_none() || job.sessions.is_responding(*node))
}

fn list_restores(state: &State, names: &[Arc<str>]) -> Vec<(Arc<Volume>, UnfinishedRestore)> {
    let volumes = names.iter().filter_map(|name| state.volume(name));
    volumes
        .filter_map(|volume| Some((volume.clone(), volume.backups.find_unfinished_restore()?.clone())))
        .collect()
}

/// Returns a volume as its restore has seen it, or `None` if it has left the node with the restored data.
fn find_volume(state: &State, volume: &Volume, restore: &UnfinishedRestore) -> Option<JobVolume> {
    let Some(node) = restore.node else { return JobVolume::find(state, volume).ok() };
    let found = JobVolume::find_for_node(state, volume, state.node(node)?.id).ok()?;
    (restore.is_new_node || !found.is_elsewhere)
        .then_some(JobVolume { is_switched: restore.is_switched, ..found })
}

/// Returns whether a CSI volume has swapped its data, which has then become the snapshot of the restore.
fn is_swapped(volume: &Volume, snapshot: &str) -> bool {
    let copy = volume.csi.as_ref().and_then(|csi| csi.copies.get(snapshot));
    copy.is_some_and(|copy| copy.state == CsiCopyState::Kept)
}

/// Makes one attempt to finish a restore. `failure` is the reason why the previous attempt has failed.
async fn finish_restore(job: &Job, names: &[Arc<str>], failure: Option<String>) -> Result<()> {
    let restores = list_restores(&job.core.published.state(), names);
    let Some((hold, first)) = restores.first().and_then(|(volume, first)| Some((volume.hold?, first))) else {
        return Ok(());
    };
    job.adopt_hold(hold);
    if first.cluster_restores != restore::count_cluster_restores(&job.core.published.state()) {
        job.set_keeps_hold(false);
        return Ok(());
    }
    if let Some(reason) = failure {
        job.send_note(format!("waiting to try again: {reason}"));
        sleep(RETRY_DELAY).await;
    }
    job.send_note("waiting for the nodes of the volumes".to_owned());
    let nodes: Vec<NodeId> = restores.iter().filter_map(|(_, restore)| restore.node).collect();
    while !are_responding(job, &nodes) {
        sleep(POLL_INTERVAL).await;
    }
    job.running.commit()?;
    job.send_note("replacing the data".to_owned());

    let state = job.core.published.state();
    let restores = list_restores(&state, names);
    let volumes: Vec<JobVolume> =
        restores.iter().filter_map(|(volume, restore)| find_volume(&state, volume, restore)).collect();
    let snapshot = first.snapshot.as_str();
    if volumes.len() < names.len() {
        let on_nodes: Vec<&JobVolume> = volumes.iter().filter(|volume| !volume.is_csi).collect();
        let results = restore::undo(job, &on_nodes, /* replaced */ 0, snapshot).await;
        bail!("a volume has left the node with its restored data{results}");
    }
    let mut prepared = Prepared { agents: Vec::new(), in_drivers: Vec::new() };
    for (volume, (known, restore)) in volumes.iter().zip(&restores) {
        match &restore.csi_copy {
            None => prepared.agents.push(OpenVolume { volume, agent: job.open(volume).await? }),
            Some(_) if is_swapped(known, snapshot) => {}
            Some(copy) => prepared.in_drivers.push((volume, copy.clone())),
        }
    }
    restore::finish(job, &volumes, prepared, snapshot, first.is_backup).await
}

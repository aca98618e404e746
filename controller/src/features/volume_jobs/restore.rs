//! Replaces the data of volumes by a snapshot or a backup.
//!
//! 1. The agents load the data as a point, while the services still run.
//! 2. The job holds the volumes, which stops their tasks. Up to here, a failure or a cancellation changes
//!    nothing.
//! 3. The agents store that point, and the state records the restore. From here on, the hold stays until this
//!    job or a later one (`unfinished`) has finished or undone the restore. The agents return to the point.
//!    The previous data becomes the snapshot `before-restore-TIME`. If one return fails, all are undone.
//! 4. The job records the new data in the state, and waits until standbys (the copies on other nodes, for
//!    failover) have received it.
//!
//! For the volume of a CSI driver, the driver creates a new volume in step 1, and the swap only changes the
//! state.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Context, Result, anyhow, bail};

use super::{
    Job, JobVolume,
    agent_job::AgentJob,
    capture::OpenVolume,
    csi, inner_volumes,
    job::wait_for_state,
    kept_files, later_backups,
    locks::Resource,
    repositories::{self, Access},
    snapshots, standbys,
};
use wharf_model::{UnfinishedRestore, UnfinishedWork};
use wharf_proto::v1::{NoArguments, SavedCopy, volume_step::Step};
use wharf_replicated::{
    access::Action,
    backup::{RESTORE_SNAPSHOT_DAYS, RESTORE_SNAPSHOTS, has_other_writer, list_cluster_names},
    command::Command,
    handlers::derive_events,
    state::State,
};
use wharf_units::format_utc;

/// Word for the newest backup.
pub(super) const LATEST: &str = "latest";
/// Time for the scheduler to place the tasks that have waited for a lost volume.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Failure for a repository without the wanted backup, which clients recognize by `Cause::lacks_backup`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NoBackup(String);

/// Data that is restored.
#[derive(Clone, Copy)]
pub(super) enum Origin<'a> {
    /// Snapshot with this name.
    Snapshot(&'a str),
    /// Backup whose id begins like this, or the latest one.
    Backup(&'a str),
}

/// New data that is ready to replace the data of the volumes.
pub(super) struct Prepared<'a> {
    /// Volumes on nodes. Their agents have the new data.
    pub(super) agents: Vec<OpenVolume<'a>>,
    /// Volumes of CSI drivers, each with the name of the copy that has the new data.
    pub(super) in_drivers: Vec<(&'a JobVolume, String)>,
}

/// Step with which an agent loads the new data, and the note for the client.
struct LoadStep {
    note: String,
    step: Step,
}

/// Restores the volumes together.
pub(super) async fn restore(job: &Job, volumes: &[JobVolume], origin: Origin<'_>) -> Result<()> {
    let resources = match origin {
        Origin::Snapshot(_) => volumes.iter().map(|volume| Resource::Volume(volume.name.clone())).collect(),
        Origin::Backup(_) => volumes.iter().flat_map(JobVolume::list_resources).collect(),
    };
    job.lock_resources(resources).await;
    let selected =
        Box::pin(inner_volumes::select(job, volumes, origin)).await.context("nothing was restored")?;
    let volumes = selected.as_slice();
    let snapshot = name_previous_data(job).await;
    let mut prepared = prepare(job, volumes, origin, &snapshot).await.context("nothing was restored")?;
    let is_backup = matches!(origin, Origin::Backup(_));
    record_restore(job, &mut prepared, &snapshot, is_backup).await?;
    finish(job, volumes, prepared, &snapshot, is_backup).await
}

/// Returns the name of the snapshot with the previous data. It identifies the restore by its second.
async fn name_previous_data(job: &Job) -> String {
    static USED_SECOND: AtomicU64 = AtomicU64::new(0);
    loop {
        let now = job.core.proposer.now().0;
        if USED_SECOND.swap(now / 1000, Ordering::Relaxed) != now / 1000 {
            return format!("before-restore-{}", format_time(now).replace(['-', ':'], ""));
        }
        tokio::time::sleep(Duration::from_millis(1001 - now % 1000)).await;
    }
}

/// Returns how often the cluster's state was restored from a backup.
pub(super) fn count_cluster_restores(state: &State) -> usize {
    state.cluster().map_or(0, |cluster| cluster.restores.len())
}

/// Has the agents store the loaded data, and records the restore in the state.
async fn record_restore(
    job: &Job,
    prepared: &mut Prepared<'_>,
    snapshot: &str,
    is_backup: bool,
) -> Result<()> {
    let agents = &mut prepared.agents;
    for index in 0..agents.len() {
        let kept = agents[index].agent.run(Step::KeepRestore(snapshot.to_owned())).await;
        if let Err(reason) = kept {
            let failure = format!("nothing was restored: volume {}: {reason:#}", agents[index].volume.name);
            let volumes: Vec<&JobVolume> = agents[..index].iter().map(|open| open.volume).collect();
            bail!(failure + &undo(job, &volumes, /* replaced */ 0, snapshot).await);
        }
    }
    let common = UnfinishedRestore {
        snapshot: snapshot.to_owned(),
        is_backup,
        cluster_restores: count_cluster_restores(&job.core.published.state()),
        ..UnfinishedRestore::default()
    };
    let mut volumes = Vec::new();
    let state = job.core.published.state();
    for OpenVolume { volume, .. } in &prepared.agents {
        let restore = UnfinishedRestore {
            has_lost_store: state
                .volume(&volume.name)
                .is_some_and(|known| state.has_lost_store(known, volume.node)),
            node: Some(volume.node),
            is_new_node: volume.is_elsewhere,
            is_switched: volume.is_switched,
            ..common.clone()
        };
        volumes.push((volume.name.clone(), Some(Arc::new(UnfinishedWork::Restore(restore)))));
    }
    for (volume, copy) in &prepared.in_drivers {
        let restore = UnfinishedRestore { csi_copy: Some(copy.clone()), ..common.clone() };
        volumes.push((volume.name.clone(), Some(Arc::new(UnfinishedWork::Restore(restore)))));
    }
    job.core.proposer.propose(/* request */ None, Command::RecordUnfinishedWork { volumes }).await?;
    job.set_keeps_hold(true);
    Ok(())
}

/// Steps 3 and 4: swaps the data of the held volumes, and records that. A later job can repeat this.
pub(super) async fn finish(
    job: &Job,
    volumes: &[JobVolume],
    Prepared { mut agents, in_drivers }: Prepared<'_>,
    snapshot: &str,
    is_backup: bool,
) -> Result<()> {
    swap_data(job, &mut agents, snapshot).await?;
    // A standby must not take over with the data from before the restore.
    for volume in volumes {
        standbys::invalidate_copy(job, &volume.name).await?;
    }
    // Declare that the node has the right data. This resumes paused backups, and assigns a volume without a
    // node to this node. A writer that has lost its store stops looking for the data there.
    if is_backup || volumes.iter().any(|volume| volume.is_switched || had_lost_store(job, volume)) {
        for volume in volumes {
            let accepted = job.core.proposer.propose_with_retry(volume.create_acceptance()).await;
            accepted.map_err(|error| {
                anyhow!(
                    "the data of {} is on {}, but the cluster has not recorded that ({error}); try again",
                    volume.name,
                    volume.node_name
                )
            })?;
        }
    }
    for (volume, source) in in_drivers {
        // A failure is not undone: this only changes the state, so it fails only if the leadership is lost.
        csi::replace(job, volume, &source, snapshot).await?;
        job.send_note(format!("the previous data of {} is in its snapshot {snapshot}", volume.name));
    }
    job.set_keeps_hold(false);
    // Tell the user about the snapshot of the previous data, if the agent has made one.
    for OpenVolume { volume, agent } in &mut agents {
        let snapshots = agent.run(Step::ListSnapshots(NoArguments {})).await.unwrap_or_default().copies;
        if snapshots.iter().any(|other| other.id == snapshot) {
            job.send_note(format!(
                "the previous data of {} is in its snapshot {snapshot}, which expires after \
                 {RESTORE_SNAPSHOT_DAYS} days or {RESTORE_SNAPSHOTS} further restores, or when the disk fills",
                volume.name
            ));
        }
    }
    standbys::wait_for_copies(job, volumes).await?;
    if volumes.iter().any(|volume| volume.is_elsewhere) {
        drop(agents);
        job.release().await;
        wait_for_placement(job, volumes).await;
    }
    Ok(())
}

/// Returns whether the restore has begun on a writer that had lost the volume's data.
fn had_lost_store(job: &Job, volume: &JobVolume) -> bool {
    let state = job.core.published.state();
    let restore = state.volume(&volume.name).and_then(|known| known.backups.find_unfinished_restore());
    restore.is_some_and(|restore| restore.has_lost_store)
}

/// Waits until the tasks of the volumes have a node. Until then, their services keep the reason from before
/// the restore, which the client would show. After the timeout, the client shows what else they wait for.
async fn wait_for_placement(job: &Job, volumes: &[JobVolume]) {
    let check = |state: &State| {
        let mut needed = state.unplaced_tasks().flat_map(|task| state.volumes_of(task));
        let is_waiting = needed.any(|name| volumes.iter().any(|volume| volume.name == name));
        (!is_waiting).then_some(Ok(()))
    };
    let _ = tokio::time::timeout(PLACEMENT_TIMEOUT, wait_for_state(&job.core, check)).await;
}

/// Steps 1 and 2: loads the new data, and stops the tasks. `snapshot` is the name for the previous data.
async fn prepare<'a>(
    job: &Job,
    volumes: &'a [JobVolume],
    origin: Origin<'_>,
    snapshot: &str,
) -> Result<Prepared<'a>> {
    let held = Vec::from_iter(volumes);
    job.check_hold(&held)?;
    check_new_nodes(job, volumes)?;
    let loaded = Box::pin(load(job, volumes, origin)).await;
    if loaded.is_err() && matches!(origin, Origin::Snapshot(_)) {
        // The snapshot may be on a node that had the volume before a failover, so name these nodes.
        for volume in volumes {
            standbys::report_former_nodes(job, volume);
        }
    }
    let mut agents = loaded?;
    check_node_paths(job, &agents)?;
    let mut in_drivers = Vec::new();
    if let Origin::Snapshot(name) = origin {
        for volume in volumes.iter().filter(|volume| volume.is_csi) {
            in_drivers.push((volume, csi::load(job, volume, name, snapshot).await?));
        }
    }
    job.hold(&held).await?;
    for (volume, _) in &in_drivers {
        csi::wait_until_detached(job, volume).await?;
    }
    // Check again, because loading can take a long time.
    check_new_nodes(job, volumes)?;
    check_node_paths(job, &agents)?;
    kept_files::check(job, &mut agents).await?;
    // From here on, the job cannot be cancelled. Otherwise, tasks could start with some volumes restored and
    // others not.
    job.running.commit()?;
    Ok(Prepared { agents, in_drivers })
}

/// Has each agent swap the data of its volume. If one fails, all swaps are undone.
async fn swap_data(job: &Job, agents: &mut [OpenVolume<'_>], snapshot: &str) -> Result<()> {
    for index in 0..agents.len() {
        let replaced = agents[index].agent.run(Step::Replace(snapshot.to_owned())).await;
        if let Err(reason) = replaced {
            // The streams end with the leadership. The next leader continues.
            if job.is_interrupted() {
                return Err(reason);
            }
            let failure = format!("cannot replace the data of {}: {reason:#}", agents[index].volume.name);
            let volumes: Vec<&JobVolume> = agents.iter().map(|open| open.volume).collect();
            bail!(failure + &undo(job, &volumes, index, snapshot).await);
        }
    }
    Ok(())
}

/// Fails if a volume that mounts a directory of its node could end up with a part of the restored files.
/// They replace the previous files one by one.
fn check_node_paths(job: &Job, agents: &[OpenVolume<'_>]) -> Result<()> {
    let state = job.core.published.state();
    let restored: Vec<&str> = agents.iter().map(|open| open.volume.name.as_str()).collect();
    for OpenVolume { volume, .. } in agents {
        let Some(known) = state.volume(&volume.name) else { continue };
        let Some(path) = known.spec.find_node_path() else { continue };
        if has_other_writer(&state, known, volume.node, &restored) {
            if known.backups.is_stand_in {
                bail!(
                    "another container on {} can write to {path}: stop it, or restore the other volumes by name",
                    volume.node_name
                );
            }
            bail!(
                "a container on {} writes to {path} without volume {}: stop it, or let it mount the volume",
                volume.node_name,
                volume.name
            );
        }
    }
    Ok(())
}

/// Fails if a volume that is restored on a new node (`is_elsewhere`) cannot be assigned to that node. It uses
/// a dry run of the command that assigns it.
fn check_new_nodes(job: &Job, volumes: &[JobVolume]) -> Result<()> {
    let state = job.core.published.state();
    volumes
        .iter()
        .filter(|volume| volume.is_elsewhere)
        .try_for_each(|volume| Ok(derive_events(&state, &volume.create_acceptance()).map(drop)?))
}

/// Gives volumes their previous data again, and returns the result for the end of a message. The first
/// `replaced` volumes are known to have the restored data. If all are undone, the hold ends with the job.
pub(super) async fn undo(job: &Job, volumes: &[&JobVolume], replaced: usize, snapshot: &str) -> String {
    let mut results = Vec::new();
    let mut is_complete = true;
    for (index, volume) in volumes.iter().enumerate() {
        // This needs a new stream, because an error ends the job of an agent.
        let undone = match job.open(volume).await {
            Ok(mut agent) => agent.run(Step::UndoReplace(snapshot.to_owned())).await.map(drop),
            Err(reason) => Err(reason),
        };
        is_complete &= undone.is_ok();
        match undone {
            Ok(()) if index < replaced => {
                results.push(format!("; {} has its previous data again", volume.name));
            }
            Ok(()) => {}
            Err(reason) => results.push(format!(
                "; {} may stay restored, with its previous data in snapshot {snapshot} ({reason:#})",
                volume.name
            )),
        }
    }
    if is_complete {
        job.set_keeps_hold(false);
    }
    results.concat()
}

/// Has the agents put the new data beside the volumes.
async fn load<'a>(job: &Job, volumes: &'a [JobVolume], origin: Origin<'_>) -> Result<Vec<OpenVolume<'a>>> {
    let mut agents = Vec::new();
    // One step for each agent, in the same order.
    let mut steps = Vec::new();
    let mut chosen = Vec::new();
    match origin {
        Origin::Snapshot(name) => {
            for volume in volumes.iter().filter(|volume| !volume.is_csi) {
                let mut agent = job.open(volume).await?;
                snapshots::check_access(job, &mut agent, volume, name).await?;
                agents.push(OpenVolume { volume, agent });
                steps.push(LoadStep {
                    note: format!("copying snapshot {name} of {}", volume.name),
                    step: Step::LoadSnapshot(name.to_owned()),
                });
            }
        }
        Origin::Backup(wanted) => {
            let mut lists = Vec::new();
            for volume in volumes {
                let (agent, backups) = open_backups(job, volume, wanted).await?;
                lists.push((volume.source.as_str(), backups));
                agents.push(OpenVolume { volume, agent });
            }
            chosen = choose_backups(&lists, wanted, &list_cluster_names(&job.core.published.state()))?;
            steps = plan_downloads(job, &lists, chosen.clone(), wanted);
            kept_files::check(job, &mut agents).await?;
        }
    }
    for (OpenVolume { volume, agent }, LoadStep { note, step }) in agents.iter_mut().zip(steps) {
        job.send_note(note);
        for step in [step, Step::Sync(NoArguments {})] {
            agent.run(step).await.with_context(|| format!("volume {}", volume.name))?;
        }
    }
    later_backups::record(job, volumes, &chosen).await;
    Ok(agents)
}

/// Opens the repository of a volume, and returns the backups among which `wanted` is looked up.
pub(super) async fn open_backups(
    job: &Job,
    volume: &JobVolume,
    wanted: &str,
) -> Result<(AgentJob, Vec<SavedCopy>)> {
    let mut agent = repositories::open(job, volume, Access::Read).await?;
    let mut backups = repositories::read_list(job, &mut agent, volume, Action::Deploy).await?;
    let state = job.core.published.state();
    let last_good = state.volume(&volume.source).and_then(|known| known.backups.last_good.as_ref());
    if wanted == LATEST {
        repositories::keep_latest_candidates(job, volume, &mut backups);
        let id = last_good.and_then(|backup| backup.id.as_deref());
        let cluster = list_cluster_names(&state).into_iter().next().unwrap_or_default();
        drop_misdated(&mut backups, id, &cluster, job.core.proposer.now().0);
    }
    Ok((agent, backups))
}

/// Returns the steps that download the backups that were `chosen` from `lists`. Tells the user if `latest`
/// skips a newer backup.
fn plan_downloads(
    job: &Job,
    lists: &[(&str, Vec<SavedCopy>)],
    chosen: Vec<SavedCopy>,
    wanted: &str,
) -> Vec<LoadStep> {
    let state = job.core.published.state();
    let mut steps = Vec::new();
    job.send_copies(chosen.clone());
    for SavedCopy { volume, id, created, .. } in chosen {
        let newest = lists.iter().filter(|(name, _)| *name == volume).find_map(|(_, backups)| backups.last());
        if wanted == LATEST
            && let Some(newest) = newest
            && newest.created > created
        {
            job.send_note(format!(
                "backup {} of {volume} is newer, but of another cluster or moment",
                newest.id
            ));
        }
        if wanted == LATEST
            && let Some(last) = state.volume(&volume).and_then(|known| known.backups.last_good.as_ref())
            && last.at.0 > created
            && let Some(last_id) = last.id.as_deref()
            && !lists.iter().flat_map(|(_, backups)| backups).any(|backup| backup.id == last_id)
        {
            job.send_note(format!(
                "warning: the last backup of {volume}, {last_id} from {}, is not in this repository",
                format_time(last.at.0)
            ));
        }
        steps.push(LoadStep {
            note: format!("getting backup {id} of {volume} from {}", format_time(created)),
            step: Step::Download(id),
        });
    }
    steps
}

/// Removes the backups that are dated after a later backup of their cluster. They are from before its time
/// was set back, and only seem to be the newest. `cluster` is the present name of this cluster.
///
/// The numbers of backups tell their order. Old backups in a repository have none, and are compared with the
/// last good backup that the state has recorded.
fn drop_misdated(backups: &mut Vec<SavedCopy>, last_good: Option<&str>, cluster: &str, now: u64) {
    let all = backups.clone();
    let last = all.iter().find(|backup| Some(backup.id.as_str()) == last_good);
    backups.retain(|backup| {
        // A recovery can set the numbers back, but this backup is known to be the latest.
        if backup.cluster == cluster && Some(backup.id.as_str()) == last_good {
            return true;
        }
        let is_dated_before =
            |other: &SavedCopy| other.cluster == backup.cluster && other.created < backup.created;
        if backup.number > 0 && all.iter().any(|other| other.number > backup.number && is_dated_before(other))
        {
            return false;
        }
        let Some(last) = last.filter(|last| is_dated_before(last)) else { return true };
        // A restored state does not know the last backups of the original cluster.
        let may_be_unrecorded = last.cluster != cluster && backup.created <= now;
        (last.number > 0 && backup.number > last.number) || may_be_unrecorded
    });
}

/// Returns one backup of each volume, all from the same moment. Each of `lists` has the name of a volume and
/// its backups, the oldest first. `wanted` is the id of one backup, or `latest`.
///
/// Other clusters may use the same repository. So `latest` considers only the first of `clusters` (this
/// cluster's names) that has made any backups. If none of them has, it considers all backups.
pub(super) fn choose_backups(
    lists: &[(&str, Vec<SavedCopy>)],
    wanted: &str,
    clusters: &[String],
) -> Result<Vec<SavedCopy>> {
    let names = lists.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(" ");
    let all = || lists.iter().flat_map(|(_, backups)| backups);
    let own_cluster = clusters.iter().find(|cluster| all().any(|backup| backup.cluster == **cluster));
    let is_wanted = |backup: &&SavedCopy| match wanted {
        LATEST => own_cluster.is_none_or(|own| backup.cluster == *own),
        "" => false,
        // Users may have the long id that restic can print.
        _ => backup.id.starts_with(wanted) || wanted.starts_with(&backup.id),
    };
    let mut candidates: Vec<&SavedCopy> = all().filter(is_wanted).collect();
    candidates.sort_by_key(|backup| backup.created);
    match candidates.len() {
        0 => bail!(NoBackup(format!("there is no such backup; to list them: wharf volume backups {names}"))),
        2.. if wanted != LATEST => {
            bail!("several backups begin with {wanted}: write the whole id");
        }
        _ => {}
    }
    // Backups that were made together have the same time and cluster. Take the newest candidate for which
    // every volume has such a backup.
    let find_same_moment = |chosen: &SavedCopy| {
        let is_match = |other: &&SavedCopy| {
            if other.volume == chosen.volume {
                other.id == chosen.id
            } else {
                (other.created, &other.cluster) == (chosen.created, &chosen.cluster)
            }
        };
        lists.iter().map(|(_, backups)| backups.iter().find(is_match).cloned()).collect::<Option<Vec<_>>>()
    };
    let found = candidates.into_iter().rev().find_map(find_same_moment);
    found.with_context(|| {
        format!("the volumes {names} have no such backups of one moment: restore them one by one")
    })
}

pub(super) fn format_time(millis: u64) -> String {
    format_utc(UNIX_EPOCH + Duration::from_millis(millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_with_a_future_date_is_the_latest_only_until_the_next_one() {
        let create = |created: u64| SavedCopy { id: created.to_string(), created, ..SavedCopy::default() };
        for (last_good, kept) in [("70", 2), ("1", 1)] {
            let mut backups = vec![create(1), create(70)];
            drop_misdated(&mut backups, Some(last_good), "", 2);
            assert_eq!(backups.len(), kept);
        }
    }

    #[test]
    fn a_misdated_backup_does_not_become_the_latest_when_its_date_has_passed() {
        let create = |created: u64, number: u64| SavedCopy {
            id: created.to_string(),
            created,
            number,
            ..SavedCopy::default()
        };
        for (numbers, last_good, cluster, kept) in [
            ([9, 8], None, "another", 1),
            ([0, 0], Some("1"), "", 1),
            // The later backup is real, but the state has not recorded it.
            ([8, 9], Some("1"), "", 2),
            ([0, 0], Some("1"), "restored", 2),
        ] {
            let mut backups = vec![create(1, numbers[0]), create(70, numbers[1])];
            drop_misdated(&mut backups, last_good, cluster, 100);
            assert_eq!(backups.len(), kept, "{numbers:?} {cluster}");
        }
    }

    /// Chooses among backups that are written as an id, a time and a cluster. This cluster is `own`, and
    /// was restored from `original`.
    fn choose(volumes: &[&[(&str, u64, &str)]], wanted: &str) -> Option<String> {
        let lists = volumes.iter().zip(["a", "b"]).map(|(backups, volume)| {
            let convert = |&(id, created, cluster): &(&str, u64, &str)| SavedCopy {
                volume: volume.to_owned(),
                id: id.to_owned(),
                created,
                cluster: cluster.to_owned(),
                ..SavedCopy::default()
            };
            (volume, backups.iter().map(convert).collect())
        });
        let chosen =
            choose_backups(&lists.collect::<Vec<_>>(), wanted, &["own", "original"].map(String::from))
                .ok()?;
        Some(chosen.into_iter().map(|backup| backup.id).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn a_backup_is_chosen_only_if_it_is_clear_which_one() {
        let backups: &[_] = &[("ab12", 1, "own"), ("ab34", 2, "own"), ("ef56", 3, "staging")];
        for (wanted, expected) in [("latest", "ab34"), ("ab1", "ab12"), ("ab12ffff", "ab12"), ("ef", "ef56")]
        {
            assert_eq!(choose(&[backups], wanted).as_deref(), Some(expected));
        }
        assert_eq!(["ab", "", "cd"].map(|wanted| choose(&[backups], wanted)), [None, None, None]);
        assert_eq!(choose(&[&backups[2..]], "latest").as_deref(), Some("ef56"));
        let before_restore: &[_] = &[("ab12", 1, "original"), ("ef56", 3, "drill")];
        assert_eq!(choose(&[before_restore], "latest").as_deref(), Some("ab12"));
        assert_eq!(
            choose(&[&[("ab12", 1, "own"), ("cd34", 2, "original")]], "latest").as_deref(),
            Some("ab12")
        );
    }

    #[test]
    fn the_backups_of_several_volumes_are_of_one_moment() {
        let first: &[_] = &[("a1", 1, "own"), ("a2", 2, "own")];
        let second: &[_] = &[("b1", 1, "own")];
        assert_eq!(choose(&[first, second], "latest").as_deref(), Some("a1 b1"));
        assert_eq!(choose(&[first, second], "b1").as_deref(), Some("a1 b1"));
        assert_eq!(choose(&[first, second], "a2"), None);
    }
}

//! Takes the restore point of an update, as `capture` makes a copy: in rounds while the application runs, and
//! with one pause of all its writers for the last round.

use std::{sync::Arc, time::Instant};

use anyhow::{Context, Error, Result, anyhow, ensure};
use futures::future::try_join_all;

use super::lead::shorten;
use super::nodes::{OpenData, open_all, run_each, wrap};
use crate::features::volume_jobs::{
    Job, agent_job::find_step_failure, back_up_before_update, rounds::Rounds,
};
use wharf_leader::releases::points::can_back_up;
use wharf_model::{CopyMode, DataId, PointData, ids::Timestamp};
use wharf_proto::v1::{
    EstimatePoint, KeepPoint, ListPoints, NoArguments, PointEstimate, PointRound, StepFailure, VolumeReply,
    point_step, volume_step::Step,
};
use wharf_replicated::{backup::SET_REPOSITORY_COMMAND, state::State};

/// Reason why an agent of feature level 9 makes no complete point.
const LINKS_FILES: &str = "the agent of its node would not copy all files: upgrade the node";

/// Copies that the agents are making for a point.
pub(super) struct Copies {
    parts: Vec<Part>,
    /// Data that is left out, with the reason.
    pub(super) left_out: Vec<(DataId, String)>,
}

/// Data of one node.
struct Part {
    open: OpenData,
    keeping: Keeping,
    has_repository: bool,
}

/// Where a point has the files that do not change.
enum Keeping {
    OnNode,
    /// They belong into a backup, which does not exist yet.
    LacksBackup,
    /// The backup with this id has the files that have not changed since `began`, by the node's clock.
    Backup {
        id: String,
        began: u64,
    },
}

/// Returns whether unchanged files should stay in a backup. Copies make a return faster, so they are
/// preferred while those of all data of the node, `node_bytes`, leave half of its room to the migration.
fn prefers_backup(estimate: &PointEstimate, node_bytes: u64) -> bool {
    match estimate.room {
        Some(room) => estimate.needed_bytes > 0 && node_bytes > room / 2,
        None => estimate.shared_bytes > 0,
    }
}

/// Returns the size of the copies that compete with those of `entry` for room, including these. Optional data
/// gives way, so it does not send the application's own data to a backup.
fn count_node_bytes(entry: &PointData, entries: &[PointData], estimates: &[PointEstimate]) -> u64 {
    let is_rival =
        |other: &PointData| other.node == entry.node && (entry.is_optional() || !other.is_optional());
    let rivals = entries.iter().zip(estimates).filter(|(other, _)| is_rival(other));
    rivals.fold(0, |sum, (_, other)| other.needed_bytes.saturating_add(sum))
}

/// Adds the ways on to the reason why data cannot be kept.
fn name_ways(reason: &str, data: &DataId, has_repository: bool) -> Error {
    let skip = "to update without a restore point, add --no-restore-point";
    let omit = "to leave this volume out, set \"x-wharf-restore-point: false\" in its definition";
    match data {
        DataId::Path(_) => anyhow!("{reason}; {skip}"),
        DataId::Volume(_) if has_repository => anyhow!("{reason}; {omit}; {skip}"),
        DataId::Volume(_) => anyhow!(
            "{reason}; {omit}; {skip}; unchanged files need no copy if the volume has backups in a repository: \
             {SET_REPOSITORY_COMMAND}"
        ),
    }
}

impl Part {
    fn find_backup(&self) -> (String, u64) {
        if let Keeping::Backup { id, began } = &self.keeping {
            (id.clone(), *began)
        } else {
            Default::default()
        }
    }

    fn create_round(&self, last: String) -> Step {
        let (backup, backup_began) = self.find_backup();
        wrap(point_step::Step::Round(PointRound { last, backup_began, backup }))
    }

    async fn run(&mut self, step: Step) -> Result<VolumeReply> {
        self.open.run(step).await.map_err(|error| match find_step_failure(&error) {
            StepFailure::NoRoom => {
                name_ways(&format!("{error:#}"), &self.open.entry.data, self.has_repository)
            }
            _ => error,
        })
    }
}

/// Has all agents take their steps at the same time. The first error ends the wait.
async fn run_all(parts: Vec<&mut Part>, create_step: impl Fn(&Part) -> Step) -> Result<Vec<VolumeReply>> {
    let mut running = Vec::new();
    for part in parts {
        let step = create_step(part);
        running.push(part.run(step));
    }
    try_join_all(running).await
}

/// Returns the id of the last good backup of a volume, if its data is from after `since`.
fn find_backup(state: &State, name: &str, since: Timestamp) -> Option<String> {
    let last = state.volume(name)?.backups.last_good.as_ref().filter(|last| last.at >= since)?;
    last.id.as_deref().map(str::to_owned)
}

impl Copies {
    /// Opens the data, and measures it. Any backup since the release was `created` serves the point, so a new
    /// leader finds that of its predecessor.
    pub(super) async fn open(job: &Job, entries: &[PointData], created: Timestamp) -> Result<Self> {
        job.send_note("measuring the data".to_owned());
        let mut all = open_all(job, entries).await?;
        let state = job.core.published.state();
        let steps = entries.iter().map(|entry| {
            wrap(point_step::Step::Estimate(EstimatePoint {
                has_repository: can_back_up(&state, &entry.data),
                size_limit: entry.size_limit.unwrap_or_default(),
                file_limit: entry.find_file_limit().unwrap_or_default(),
            }))
        });
        let steps = Vec::from_iter(steps);
        let replies = run_each(&mut all, steps).await?;
        let estimates = Vec::from_iter(replies.into_iter().map(|reply| reply.estimate.unwrap_or_default()));
        let age = job.core.proposer.now().millis_since(created);
        let mut copies = Copies { parts: Vec::new(), left_out: Vec::new() };
        let mut omissions = Vec::new();
        for (open, estimate) in all.into_iter().zip(&estimates) {
            let (entry, data) = (&open.entry, &open.entry.data);
            let has_repository = can_back_up(&state, data);
            let node_bytes = count_node_bytes(entry, entries, &estimates);
            if entry.size_limit.is_some() && !estimate.omission.is_empty() {
                omissions.push((data.clone(), anyhow!("{}", estimate.omission)));
            } else if estimate.shared_bytes > 0 && !has_repository {
                ensure!(
                    entry.is_optional(),
                    name_ways(&format!("{data}: {LINKS_FILES}"), data, has_repository)
                );
                omissions.push((data.clone(), anyhow!(LINKS_FILES)));
            }
            let keeping = match find_backup(&state, data.as_str(), created) {
                _ if !has_repository || !prefers_backup(estimate, node_bytes) => Keeping::OnNode,
                Some(id) => Keeping::Backup { id, began: estimate.now.saturating_sub(age) },
                None => Keeping::LacksBackup,
            };
            copies.parts.push(Part { open, keeping, has_repository });
        }
        copies.leave_out(omissions);
        Ok(copies)
    }

    /// Leaves data out on all its nodes.
    fn leave_out(&mut self, omissions: Vec<(DataId, Error)>) {
        for (data, reason) in omissions {
            self.parts.retain(|part| part.open.entry.data != data);
            if !self.left_out.iter().any(|(other, _)| *other == data) {
                self.left_out.push((data, shorten(&reason)));
            }
        }
    }

    /// Makes the copies of a prepared point again. Data that has outgrown its limit since then stays in,
    /// because the state says that the point has it.
    pub(super) async fn repeat(job: &Job, entries: &[PointData], created: Timestamp) -> Result<Self> {
        let entries =
            Vec::from_iter(entries.iter().map(|entry| PointData { size_limit: None, ..entry.clone() }));
        Copies::open(job, &entries, created).await?.run_rounds(job).await
    }

    /// Fails if an agent has been away since its stream was opened. That explains the failure of a backup,
    /// which reports only a text.
    pub(super) async fn check_streams(&mut self) -> Result<()> {
        let list = |_: &Part| wrap(point_step::Step::List(ListPoints {}));
        run_all(self.parts.iter_mut().collect(), list).await.map(drop)
    }

    /// Copies until few changes are left.
    pub(super) async fn run_rounds(mut self, job: &Job) -> Result<Self> {
        job.send_note("copying the data".to_owned());
        let mut rounds = Rounds::default();
        loop {
            let start = Instant::now();
            self.run_round().await?;
            if !rounds.record_unless_fresh(start.elapsed()) {
                return Ok(self);
            }
        }
    }

    /// Optional data gets the room that the other data leaves.
    async fn run_round(&mut self) -> Result<()> {
        let (optional, required): (Vec<&mut Part>, Vec<&mut Part>) =
            self.parts.iter_mut().partition(|part| part.open.entry.is_optional());
        run_all(required, |part| part.create_round(String::new())).await?;
        let mut omissions = Vec::new();
        for part in optional {
            let step = part.create_round(String::new());
            match part.open.agent.run(step).await {
                Ok(_) => {}
                Err(error) if find_step_failure(&error) == StepFailure::NoRoom => {
                    omissions.push((part.open.entry.data.clone(), error));
                }
                Err(error) => return Err(error.context(part.open.entry.data.to_string())),
            }
        }
        self.leave_out(omissions);
        Ok(())
    }

    /// Copies the last changes. No program continues before all are paused, so all copies have the data of
    /// one moment.
    pub(super) async fn finish(mut self, job: &Job) -> Result<Self> {
        job.send_note("copying the last changes".to_owned());
        run_all(self.parts.iter_mut().collect(), |_| Step::Pause(NoArguments {})).await?;
        run_all(self.parts.iter_mut().collect(), |part| part.create_round(CopyMode::Pause.to_string()))
            .await?;
        Ok(self)
    }

    /// Has the nodes store the finished copies as a point.
    pub(super) async fn keep(mut self, name: &str) -> Result<()> {
        let keep = |part: &Part| {
            wrap(point_step::Step::Keep(KeepPoint { name: name.to_owned(), backup: part.find_backup().0 }))
        };
        let replies = run_all(self.parts.iter_mut().collect(), keep).await?;
        for (Part { open, has_repository, .. }, reply) in self.parts.iter().zip(replies) {
            let data = &open.entry.data;
            let is_complete =
                reply.points.iter().all(|point| point.shared_bytes == 0 || !point.backup.is_empty());
            ensure!(is_complete, name_ways(&format!("{data}: {LINKS_FILES}"), data, *has_repository));
        }
        Ok(())
    }
}

/// Names of the volumes that need a backup before their point.
pub(super) struct Backups {
    /// Those without which the point fails.
    required: Vec<Arc<str>>,
    /// Those that are otherwise copied if they fit, or left out.
    optional: Vec<Arc<str>>,
}

pub(super) fn plan_backups(copies: &Copies) -> Option<Backups> {
    let lacking = copies.parts.iter().filter(|part| matches!(part.keeping, Keeping::LacksBackup));
    let mut backups = Backups { required: Vec::new(), optional: Vec::new() };
    for entry in lacking.map(|part| &part.open.entry) {
        let names = if entry.is_optional() { &mut backups.optional } else { &mut backups.required };
        names.push(entry.data.as_str().into());
    }
    (!backups.required.is_empty() || !backups.optional.is_empty()).then_some(backups)
}

impl Backups {
    /// Makes ordinary backups. The optional ones have a job of their own, because one volume can fail a job.
    pub(super) async fn create(self, job: &Job, created: Timestamp) -> Result<()> {
        let required = back_up(job, self.required, created).await;
        required.context("it needs a backup, because its node has little room for copies")?;
        if let Err(error) = back_up(job, self.optional, created).await {
            job.send_note(format!("going on without that backup: {error:#}"));
        }
        Ok(())
    }
}

/// Backs up those of the volumes that have no backup `since` a time. Only these have to succeed, and not
/// those that go with them.
async fn back_up(job: &Job, mut names: Vec<Arc<str>>, since: Timestamp) -> Result<()> {
    let lacks_backup = |name: &Arc<str>| find_backup(&job.core.published.state(), name, since).is_none();
    names.retain(lacks_backup);
    if names.is_empty() {
        return Ok(());
    }
    job.send_note(format!("making a backup of {}", names.join(", ")));
    let (core, sessions, wanted) = (job.core.clone(), job.sessions.clone(), names.clone());
    // A backup may have stopped tasks, so it runs to its end, even if the point is given up.
    let result = tokio::spawn(async move { back_up_before_update(&core, &sessions, &wanted).await }).await?;
    if names.iter().any(lacks_backup) {
        return Err(result.err().unwrap_or_else(|| anyhow!("the cluster has not recorded it")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::{MAX_OPTIONAL_BYTES, ids::NodeId};

    #[test]
    fn only_own_data_on_the_same_node_sends_a_database_to_its_backup() {
        // Each part has a node, a limit if it is optional, and its size. The room is 100.
        let choose = |parts: [(u64, Option<u64>, u64); 2]| {
            let entries = parts.map(|(node, size_limit, _)| PointData {
                data: DataId::parse("shop_data"),
                volume: None,
                node: NodeId(node),
                size_limit,
                writers: Vec::new(),
            });
            let estimates = parts.map(|(_, _, needed_bytes)| PointEstimate {
                needed_bytes,
                room: Some(100),
                ..PointEstimate::default()
            });
            [0, 1].map(|own| {
                prefers_backup(&estimates[own], count_node_bytes(&entries[own], &entries, &estimates))
            })
        };
        assert_eq!(choose([(1, None, 30), (1, None, 20)]), [false, false]);
        assert_eq!(choose([(1, None, 30), (1, None, 30)]), [true, true]);
        assert_eq!(choose([(1, None, 30), (2, None, 30)]), [false, false]);
        assert_eq!(choose([(1, None, 30), (1, Some(MAX_OPTIONAL_BYTES), 30)]), [false, true]);
        assert_eq!(choose([(1, None, 0), (1, None, 60)]), [false, true]);
    }
}

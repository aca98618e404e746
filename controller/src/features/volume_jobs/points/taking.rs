//! Takes the restore point of an update, as `capture` makes a copy: in rounds while the application runs, and
//! with one pause of all its writers for the last round.

use std::{sync::Arc, time::Instant};

use anyhow::{Context, Result, anyhow};

use super::lead::shorten;
use super::nodes::{OpenData, open_all, run_each, wrap};
use crate::features::volume_jobs::{Job, back_up_before_update, rounds::Rounds};
use wharf_cluster::{
    ids::Timestamp,
    model::{CopyMode, DataId, PointData},
    releases::points::can_back_up,
    state::State,
};
use wharf_proto::v1::{
    EstimatePoint, KeepPoint, ListPoints, NoArguments, PointRound, point_step, volume_step::Step,
};

/// Copies that the agents are making for a point.
pub(super) struct Copies {
    opened: Vec<OpenData>,
    /// One for each of `opened`.
    sharing: Vec<Sharing>,
    /// Data that is left out, with the reason.
    pub(super) left_out: Vec<(DataId, String)>,
}

/// Second source for the files that a point shares with the live data.
enum Sharing {
    /// There is no repository, or the point copies all files.
    Alone,
    /// The point needs a backup, and has none yet.
    LacksBackup,
    /// The backup with this id has the files that have not changed since `began`, by the node's clock.
    Backup { id: String, began: u64 },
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
        let mut left_out: Vec<(DataId, String)> = Vec::new();
        for (entry, estimate) in entries.iter().zip(&estimates) {
            let is_omitted = entry.size_limit.is_some() && !estimate.omission.is_empty();
            if is_omitted && !left_out.iter().any(|(data, _)| *data == entry.data) {
                left_out.push((entry.data.clone(), shorten(&anyhow!("{}", estimate.omission))));
            }
        }
        let age = job.core.proposer.now().millis_since(created);
        let mut copies = Copies { opened: Vec::new(), sharing: Vec::new(), left_out };
        for (open, estimate) in all.into_iter().zip(estimates) {
            let data = &open.entry.data;
            if copies.left_out.iter().any(|(other, _)| other == data) {
                continue;
            }
            copies.sharing.push(match find_backup(&state, data.as_str(), created) {
                _ if estimate.shared_bytes == 0 || !can_back_up(&state, data) => Sharing::Alone,
                Some(id) => Sharing::Backup { id, began: estimate.now.saturating_sub(age) },
                None => Sharing::LacksBackup,
            });
            copies.opened.push(open);
        }
        Ok(copies)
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
        let steps = vec![wrap(point_step::Step::List(ListPoints {})); self.opened.len()];
        run_each(&mut self.opened, steps).await.map(drop)
    }

    /// Copies until few changes are left.
    pub(super) async fn run_rounds(mut self, job: &Job) -> Result<Self> {
        job.send_note("copying the data".to_owned());
        let mut rounds = Rounds::default();
        loop {
            let start = Instant::now();
            self.run_round(String::new()).await?;
            if !rounds.record(start.elapsed()) {
                return Ok(self);
            }
        }
    }

    async fn run_round(&mut self, last: String) -> Result<()> {
        let steps = Vec::from_iter(self.sharing.iter().map(|sharing| {
            let backup_began = if let Sharing::Backup { began, .. } = sharing { *began } else { 0 };
            wrap(point_step::Step::Round(PointRound { last: last.clone(), backup_began }))
        }));
        run_each(&mut self.opened, steps).await.map(drop)
    }

    /// Copies the last changes. No program continues before all are paused, so all copies have the data of
    /// one moment.
    pub(super) async fn finish(mut self, job: &Job) -> Result<Self> {
        job.send_note("copying the last changes".to_owned());
        let pauses = vec![Step::Pause(NoArguments {}); self.opened.len()];
        run_each(&mut self.opened, pauses).await?;
        self.run_round(CopyMode::Pause.to_string()).await?;
        Ok(self)
    }

    /// Has the nodes store the finished copies as a point.
    pub(super) async fn keep(mut self, name: &str) -> Result<()> {
        let steps = Vec::from_iter(self.sharing.iter().map(|sharing| {
            let backup = if let Sharing::Backup { id, .. } = sharing { id.clone() } else { String::new() };
            wrap(point_step::Step::Keep(KeepPoint { name: name.to_owned(), backup }))
        }));
        run_each(&mut self.opened, steps).await.map(drop)
    }
}

/// Names of the volumes that need a backup before their point.
pub(super) struct Backups(Vec<Arc<str>>);

pub(super) fn plan_backups(copies: &Copies) -> Option<Backups> {
    let all = copies.opened.iter().zip(&copies.sharing);
    let lacking = all.filter(|(_, sharing)| matches!(sharing, Sharing::LacksBackup));
    let names: Vec<Arc<str>> = lacking.map(|(open, _)| open.entry.data.as_str().into()).collect();
    (!names.is_empty()).then_some(Backups(names))
}

impl Backups {
    /// Makes ordinary backups. Only those of these volumes have to succeed, and not those that go with them.
    pub(super) async fn create(self, job: &Job, created: Timestamp) -> Result<()> {
        job.send_note(format!("making a backup of {}", self.0.join(", ")));
        let (core, sessions, names) = (job.core.clone(), job.sessions.clone(), self.0.clone());
        // A backup may have stopped tasks, so it runs to its end, even if the point is given up.
        let result =
            tokio::spawn(async move { back_up_before_update(&core, &sessions, &names).await }).await?;
        let state = job.core.published.state();
        if self.0.iter().all(|name| find_backup(&state, name, created).is_some()) {
            return Ok(());
        }
        let reason = result.err().unwrap_or_else(|| anyhow!("the cluster has not recorded it"));
        Err(reason).context("it needs a backup, for the files that are too many to copy")
    }
}

//! Follows the restore point of one stack: waits, proposes, or has the nodes take the present step.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Result;
use tokio::time::{sleep, timeout};

use super::{
    chores::tell_node,
    nodes::wait_for_agents,
    returning,
    taking::{Copies, plan_backups},
};
use crate::{
    core::Core,
    features::volume_jobs::{
        Job, ResourceLocks,
        agent_job::{find_step_failure, is_disconnection},
        locks::{Resource, ResourceGuard},
    },
    leader::dispatcher::Sessions,
    replica::Changes,
};
use wharf_leader::releases::points::{Work, find_work, report};
use wharf_model::{DataId, PointStep, RestorePoint, ids::Timestamp};
use wharf_proto::v1::{StepFailure, point_step};
use wharf_replicated::command::{Command, PointNews};
use wharf_units::text::clean_output_line;

/// Time after the first loss of a stream in a step, from which another loss fails that step.
const RETRY_TIME: Duration = Duration::from_secs(5 * 60);
/// Delay before a command that has had no effect is proposed again.
const REPEAT_DELAY: Duration = Duration::from_millis(500);
/// Longest reason in the state, in characters. It comes from a node.
const MAX_REASON_LENGTH: usize = 1000;

/// Point of a stack's last release, with what is due.
struct Due {
    point: RestorePoint,
    /// Creation time of the release.
    created: Timestamp,
    work: Work,
}

fn find_due(core: &Core, stack: &str) -> Option<Due> {
    let state = core.published.state();
    let stack = state.stack(stack)?;
    let (release, point) = stack.find_last_point()?;
    let work = find_work(&state, stack, core.proposer.now())?;
    Some(Due { point: point.clone(), created: release.created, work })
}

/// Runs until the stack has no point in progress.
pub(super) async fn run(core: Arc<Core>, sessions: Arc<Sessions>, stack: String) {
    let mut changes = core.published.subscribe();
    let mut lock = VolumeLock::default();
    let mut current: Option<PointJob> = None;
    let mut last_command: Option<Command> = None;
    while let Some(due) = find_due(&core, &stack) {
        current.take_if(|job| job.name != due.point.name || due.point.step == PointStep::Failed);
        let mut is_replaced = false;
        let command = match due.work {
            Work::Wait(until) => {
                if !wait_for_change(&core, &mut changes, until).await {
                    return;
                }
                continue;
            }
            Work::Propose(command) => *command,
            Work::Copy(_) => {
                let job = current.get_or_insert_with(|| PointJob::new(&core, &sessions, &stack, &due.point));
                let news = tokio::select! {
                    news = Box::pin(job.take_step(&due.point, due.created, &mut lock)) => Some(news),
                    () = wait_until_obsolete(&core, &mut changes, &stack, &due.point) => None,
                };
                let Some(news) = news else {
                    // The end of the streams resumes the programs that are paused.
                    current = None;
                    tokio::task::yield_now().await;
                    continue;
                };
                is_replaced = matches!(news, PointNews::Replaced);
                report(&stack, &due.point, news)
            }
        };
        if last_command.as_ref() == Some(&command) {
            sleep(REPEAT_DELAY).await;
        }
        last_command = Some(command.clone());
        // After an error, the state still calls for the same step.
        if let Err(error) = core.proposer.propose_with_retry(command).await {
            tracing::debug!(stack, %error, "a step of a restore point was not recorded");
        } else if is_replaced && let Some(PointJob { job, name, .. }) = &current {
            // The data that is set aside may be what has filled the disk, on which no task could start. If a
            // node misses this, it is told at the end of the release.
            for entry in &due.point.data {
                tell_node(job, entry, &[point_step::Step::Settle(name.clone())]).await;
            }
        }
    }
}

/// Waits until the state changes, or the time has come. Returns false if this controller is stopping.
async fn wait_for_change(core: &Core, changes: &mut Changes, until: Option<Timestamp>) -> bool {
    let limit = until.map_or(Duration::MAX, |time| time.plus_millis(1).duration_since(core.proposer.now()));
    let has_ended = matches!(timeout(limit, changes.next()).await, Ok(None));
    while changes.try_next().is_some() {}
    !has_ended
}

/// Waits until the state no longer calls for the present step of a point.
async fn wait_until_obsolete(core: &Core, changes: &mut Changes, stack: &str, point: &RestorePoint) {
    while let Some(due) = find_due(core, stack)
        && (&due.point.name, due.point.step) == (&point.name, point.step)
        // The point's own backup may hold a volume, so a wait ends no step.
        && let Work::Wait(until) | Work::Copy(until) = due.work
    {
        if !wait_for_change(core, changes, until).await {
            // The end of the leadership ends this job.
            std::future::pending::<()>().await;
        }
    }
}

/// Lock on the volumes of a stack's points. It stays until clients are admitted, so that no backup of
/// half-migrated data begins, for which an automatic return would have to wait.
#[derive(Default)]
struct VolumeLock(Option<(BTreeSet<Resource>, ResourceGuard)>);

impl VolumeLock {
    async fn take(&mut self, job: &Job, point: &RestorePoint) {
        let volumes = point.data.iter().filter(|entry| matches!(entry.data, DataId::Volume(_)));
        let wanted =
            BTreeSet::from_iter(volumes.map(|entry| Resource::Volume(entry.data.as_str().to_owned())));
        if !self.0.as_ref().is_some_and(|(held, _)| held.is_superset(&wanted)) {
            self.0 = None;
            let locks = job.core.extension::<ResourceLocks>();
            let guard = locks.take(&job.running, wanted.clone(), |note| job.send_note(note)).await;
            self.0 = Some((wanted, guard));
        }
    }
}

/// Work of this leader on one point.
struct PointJob {
    job: Job,
    stack: String,
    /// Name of the point.
    name: String,
    /// Unfinished copies of an update. The agents delete them when their streams end.
    copies: Option<Copies>,
}

impl PointJob {
    fn new(core: &Arc<Core>, sessions: &Arc<Sessions>, stack: &str, point: &RestorePoint) -> Self {
        let kind = if point.restores.is_some() { "return" } else { "restore point" };
        let job = Job::for_point(core.clone(), sessions.clone(), kind, stack, &point.data);
        PointJob { job, stack: stack.to_owned(), name: point.name.clone(), copies: None }
    }

    /// Has the nodes take the point's step, and returns its result.
    async fn take_step(
        &mut self,
        point: &RestorePoint,
        created: Timestamp,
        lock: &mut VolumeLock,
    ) -> PointNews {
        let running = self.job.running.clone();
        let result = match &point.restores {
            Some(restored) if point.step == PointStep::Replacing => {
                // The data may be half replaced, so a cancellation comes too late.
                let _ = running.commit();
                lock.take(&self.job, point).await;
                returning::replace(&self.job, point, restored).await
            }
            _ => tokio::select! {
                biased;
                reason = running.wait_until_cancelled() => Err(reason),
                result = self.repeat_step(point, created, lock) => result,
            },
        };
        let error = match result {
            Ok(news) => return news,
            Err(error) => error,
        };
        self.copies = None;
        tracing::warn!(stack = self.stack, reason = format!("{error:#}"), "a restore point has failed");
        if find_step_failure(&error) == StepFailure::NoPoint
            && let Some(restored) = &point.restores
        {
            // A full disk has taken the point, so nothing may offer it again. Otherwise, a later return
            // finds that out again.
            let lost = RestorePoint { name: restored.name.clone(), ..RestorePoint::default() };
            let _ = self
                .job
                .core
                .proposer
                .propose_with_retry(report(&self.stack, &lost, PointNews::Expired))
                .await;
        }
        PointNews::Failed { reason: shorten(&error) }
    }

    /// Takes a step that changes no data, and begins it again when an agent has restarted.
    async fn repeat_step(
        &mut self,
        point: &RestorePoint,
        created: Timestamp,
        lock: &mut VolumeLock,
    ) -> Result<PointNews> {
        let mut first_loss: Option<Instant> = None;
        loop {
            let error = match self.try_step(point, created, lock).await {
                Err(error) if is_disconnection(&error) => error,
                result => return result,
            };
            self.job.send_note(format!("waiting to try again: {error:#}"));
            let is_late = first_loss.get_or_insert_with(Instant::now).elapsed() > RETRY_TIME;
            if point.is_automatic() {
                // Only the state ends this wait, when the data is gone.
                wait_for_agents(&self.job, &point.data).await;
            } else if is_late || !wait_for_agents(&self.job, &point.data).await {
                return Err(error);
            }
        }
    }

    async fn try_step(
        &mut self,
        point: &RestorePoint,
        created: Timestamp,
        lock: &mut VolumeLock,
    ) -> Result<PointNews> {
        let job = &self.job;
        lock.take(job, point).await;
        if let Some(restored) = &point.restores {
            return returning::prepare_or_set_aside(job, point, restored).await;
        }
        if point.step == PointStep::Taking {
            let copies = match self.copies.take() {
                Some(copies) => copies,
                None => Copies::repeat(job, &point.data, created).await?,
            };
            let copies = match copies.finish(job).await {
                // A task that restarts spoils the pause, and the update may be meant to end its crashes.
                Err(error) if !point.is_quiet && !is_disconnection(&error) => {
                    job.send_note(format!("trying again: {error:#}"));
                    Copies::repeat(job, &point.data, created).await?.finish(job).await?
                }
                finished => finished?,
            };
            copies.keep(&point.name).await?;
            job.send_note("waiting for the new version".to_owned());
            return Ok(PointNews::Taken);
        }
        self.copies = None;
        let mut copies = Copies::open(job, &point.data, created).await?;
        if let Some(backups) = plan_backups(&copies) {
            // The backup is a job of its own, with the same volumes.
            lock.0 = None;
            if let Err(error) = backups.create(job, created).await {
                copies.check_streams().await?;
                return Err(error);
            }
            drop(copies);
            lock.take(job, point).await;
            copies = Copies::open(job, &point.data, created).await?;
        }
        let copies = copies.run_rounds(job).await?;
        let left_out = copies.left_out.clone();
        self.copies = Some(copies);
        Ok(PointNews::Prepared { left_out })
    }
}

/// Returns the reason of a failure as the state stores it.
pub(super) fn shorten(error: &anyhow::Error) -> String {
    clean_output_line(&format!("{error:#}")).chars().take(MAX_REASON_LENGTH).collect()
}

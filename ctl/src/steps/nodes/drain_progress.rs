//! Waits for a *paced* drain, which moves only as many replicas of a service at a time as an update would
//! replace.
//!
//! The cluster carries out the drain, and says how far it has come. This module only compares that with the
//! command's timeout. Each poll is a call of its own, so it continues with a new leader.

use crate::{
    client::{Client, list_request},
    failure::Result,
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep};
use wharf_client::rollout::is_final;
use wharf_model::STOP_OVERHEAD;
use wharf_proto::v1::{
    DrainProgress, GetDrainRequest, GetRequest, InterruptedService, Kind, Service, StrandedService, Task,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time that is kept free at the end of an explicit timeout, for the last requests.
const CLOSING_TIME: Duration = Duration::from_secs(1);

/// Time for which a command waits for tasks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitLimit {
    pub(crate) time: Duration,
    /// True if it comes from `--timeout`, and counts from the start. The default counts from the last
    /// progress.
    pub(crate) is_given: bool,
}

impl WaitLimit {
    /// Returns whether an explicit timeout ends within `margin`.
    fn ends_within(self, margin: Duration, elapsed: Duration) -> bool {
        self.is_given && elapsed.saturating_add(margin).saturating_add(CLOSING_TIME) >= self.time
    }

    /// Returns whether the timeout is so short that the drain of a node has to hurry from its start.
    pub(super) async fn is_too_short(self, client: &Client, node: &str) -> Result<bool> {
        if !self.is_given {
            return Ok(false);
        }
        let request = GetRequest { node: node.to_owned(), ..list_request(Kind::Task) };
        let tasks: Vec<Task> = client.list(&request).await?;
        let live = BTreeSet::from_iter(tasks.iter().filter(|task| !is_final(task)).map(|task| &task.service));
        let services: Vec<Service> = client.list(&list_request(Kind::Service)).await?;
        let leaving = services.iter().filter(|service| live.contains(&service.name));
        let containers =
            leaving.filter_map(|service| service.spec.as_ref()?.template.as_ref()?.container.as_ref());
        // Standalone containers, which have a `lifecycle`, stay.
        let stopped = containers.filter(|container| container.lifecycle.is_none());
        let grace = stopped.map(|container| Duration::from_millis(container.stop_grace_period)).max();
        Ok(grace.is_some_and(|grace| self.ends_within(grace.saturating_add(STOP_OVERHEAD), Duration::ZERO)))
    }
}

/// End of the wait for a paced drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The node is empty, and no successor is awaited.
    Finished,
    /// The rest has to go at once.
    MustHurry,
}

/// Paced drain for which a command waits.
pub(super) struct PacedDrain<'a> {
    client: &'a Client,
    node: &'a str,
    limit: WaitLimit,
    started: Instant,
}

impl<'a> PacedDrain<'a> {
    /// Starts the time of an explicit timeout.
    pub(super) fn begin(client: &'a Client, node: &'a str, limit: WaitLimit) -> Self {
        PacedDrain { client, node, limit, started: Instant::now() }
    }

    /// Shows the progress until the drain has ended, or has to hurry.
    pub(super) async fn follow(&self) -> Result<Outcome> {
        let mut shown = String::new();
        loop {
            let progress = self.fetch().await?;
            if let Some(outcome) = find_outcome(&progress, self.limit, self.started.elapsed()) {
                return Ok(outcome);
            }
            let remainder = progress.describe_remainder().unwrap_or_default();
            if remainder != shown {
                eprintln!("draining {}: {remainder}", self.node);
                shown = remainder;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the result of a drain whose node is empty. If it has hurried, the successors first get the
    /// rest of an explicit timeout.
    pub(super) async fn finish(&self, outcome: Outcome) -> Result<DrainProgress> {
        loop {
            let progress = self.fetch().await?;
            let has_time =
                self.limit.is_given && !self.limit.ends_within(Duration::ZERO, self.started.elapsed());
            if outcome == Outcome::Finished || progress.starting == 0 || !has_time {
                return Ok(progress);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn fetch(&self) -> Result<DrainProgress> {
        let request = &GetDrainRequest { node: self.node.to_owned() };
        self.client.call(|mut api| async move { api.get_drain(request.clone()).await }).await
    }
}

/// Returns `None` if the command goes on waiting.
fn find_outcome(progress: &DrainProgress, limit: WaitLimit, elapsed: Duration) -> Option<Outcome> {
    if progress.leaving == 0 && progress.awaited == 0 {
        return Some(Outcome::Finished);
    }
    let is_stuck = !limit.is_given && Duration::from_millis(progress.overdue) >= limit.time;
    let is_late = limit.ends_within(Duration::from_millis(progress.stop_time), elapsed);
    (is_stuck || is_late).then_some(Outcome::MustHurry)
}

/// Waits until a service runs as many tasks as before the move of its volumes. Returns what it still lacks at
/// its start deadline, or at the end of an explicit timeout that has begun at `started`.
pub(super) async fn wait_for_restart(
    client: &Client,
    before: &InterruptedService,
    limit: WaitLimit,
    started: Instant,
) -> Result<Option<StrandedService>> {
    let moved = Instant::now();
    let stack = before.service.split('/').next().unwrap_or_default().to_owned();
    let request = GetRequest { stack, ..list_request(Kind::Service) };
    loop {
        let services: Vec<Service> = client.list(&request).await?;
        // The service may have been removed or scaled down meanwhile.
        let Some(service) = services.into_iter().find(|service| service.name == before.service) else {
            return Ok(None);
        };
        let tasks = before.running.min(service.desired).saturating_sub(service.running);
        if tasks == 0 {
            return Ok(None);
        }
        if moved.elapsed() >= Duration::from_millis(before.start_deadline)
            || limit.ends_within(Duration::ZERO, started.elapsed())
        {
            let Service { name, running, .. } = service;
            return Ok(Some(StrandedService { service: name, tasks, running, ..StrandedService::default() }));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(is_given: bool, overdue: u64, elapsed: u64) -> Option<Outcome> {
        let progress = DrainProgress {
            leaving: 1,
            overdue: overdue * 1000,
            stop_time: 13_000,
            ..DrainProgress::default()
        };
        find_outcome(
            &progress,
            WaitLimit { time: Duration::from_secs(600), is_given },
            Duration::from_secs(elapsed),
        )
    }

    #[test]
    fn the_default_timeout_counts_from_the_last_progress() {
        assert_eq!(judge(/* is_given */ false, 599, 86_400), None);
        assert_eq!(judge(/* is_given */ false, 600, 600), Some(Outcome::MustHurry));
    }

    #[test]
    fn an_explicit_timeout_leaves_the_rest_the_time_to_stop() {
        assert_eq!(judge(/* is_given */ true, 9000, 585), None);
        assert_eq!(judge(/* is_given */ true, 0, 586), Some(Outcome::MustHurry));
    }
}

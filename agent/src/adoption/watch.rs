//! Stops adopted containers that something has started again, such as Watchtower or `docker compose up` in a
//! cron job, replaces the placeholders that a prune has removed, and describes the problems of adoptions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use reqwest::Method;
use tokio::time::{sleep, timeout};
use wharf_adopt::api::ListedContainer;
use wharf_files::run_blocking;
use wharf_proto::adoption::{GUESTS_TOPIC, KEPT_FILES_TOPIC, REVIVED_TOPIC, STALLED_TOPIC, VISITS_TOPIC};
use wharf_proto::v1::{AdoptionPhase, AdoptionRecord};

use super::containers::{self, is_successor, list_in_order};
use super::docker::{self, Docker, send};
use super::way_back::is_with_wharf;
use super::{Adoptions, barriers, guests, swarm};
use crate::error::format_error;

/// Interval at which the agent looks for a Docker, while it has adopted containers.
pub(super) const CONNECT_INTERVAL: Duration = Duration::from_secs(2);
/// Interval of the checks while Docker reports no events.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const EVENT_FILTER: &str = r#"{"type":["container"],"event":["start","destroy"]}"#;
/// Seconds after which a project that runs nowhere is a problem.
const DOWN_SECONDS: i64 = 30;
/// Seconds after which a project is a problem whose tasks exist, but are neither confirmed nor removed.
const UNFINISHED_SECONDS: i64 = 900;

impl Adoptions {
    /// Watches Docker while Wharf has the data of a project. Never returns.
    pub(super) async fn watch_docker(self: Arc<Self>) {
        loop {
            if let Err(error) = Box::pin(self.follow_events()).await {
                tracing::debug!(
                    error = format_error(&error),
                    "cannot watch the adopted containers of Docker"
                );
            }
            sleep(CONNECT_INTERVAL).await;
        }
    }

    pub(super) async fn list_watched(&self) -> Vec<AdoptionRecord> {
        self.records.collect(|record| is_with_wharf(record).then(|| record.clone())).await
    }

    async fn follow_events(&self) -> Result<()> {
        if self.list_watched().await.is_empty() || !run_blocking(|| anyhow::Ok(docker::is_started())).await? {
            return Ok(());
        }
        let Some(docker) = Docker::find().await? else { return Ok(()) };
        let request = docker.request(Method::GET, "/events").query(&[("filters", EVENT_FILTER)]);
        let mut events = timeout(CHECK_INTERVAL, send(request)).await??;
        loop {
            // The records are read after the list, so a container that the way back has started is never
            // compared with an older phase.
            let listed = docker.list_containers().await?;
            let records = self.list_watched().await;
            if records.is_empty() {
                return Ok(());
            }
            for record in &records {
                if let Err(error) = self.stop_revived(&docker, record, &listed).await {
                    tracing::warn!(
                        project = record.name,
                        error = format_error(&error),
                        "cannot stop a container"
                    );
                }
            }
            if let Err(error) = Box::pin(self.renew_placeholders(&docker, &listed)).await {
                tracing::warn!(error = format_error(&error), "Docker may be able to start an old container");
            }
            if let Ok(event) = timeout(CHECK_INTERVAL, events.chunk()).await
                && event?.is_none()
            {
                return Ok(());
            }
        }
    }

    /// Creates the placeholders that `listed`, which are all containers, lack.
    async fn renew_placeholders(&self, docker: &Docker, listed: &[ListedContainer]) -> Result<()> {
        // Whoever holds the lock removes placeholders. Revived containers must not wait for that.
        let Ok(_placeholders) = self.placeholders.try_lock() else { return Ok(()) };
        let recorded = list_in_order(&self.list_watched().await)?.concat();
        barriers::renew(docker, &recorded, listed).await
    }

    /// Records and stops the containers of a record that run. `listed` are all containers.
    async fn stop_revived(
        &self,
        docker: &Docker,
        record: &AdoptionRecord,
        listed: &[ListedContainer],
    ) -> Result<()> {
        let revived = find_revived(record, listed)?;
        let note = |record: &mut AdoptionRecord| {
            record.revived.retain(|id, _| listed.iter().any(|container| container.id == *id));
            record.revived.extend(revived.clone());
        };
        // A full disk must not keep the second writer alive.
        let mut result = self.records.update(&record.name, note).await;
        if revived.is_empty() {
            return result;
        }
        let ids: Vec<String> = revived.into_keys().collect();
        for id in &ids {
            result = result.and(containers::disable_restarts(docker, id).await);
        }
        for service in &record.services {
            result = result.and(swarm::suspend(docker, service).await);
        }
        let stopped = containers::stop_all(docker, &ids).await;
        stopped.and(result).and(barriers::block_starts(docker, &ids).await)
    }

    /// Returns the text of each problem and notice by its topic; `None` if the node does not have it.
    pub(crate) async fn describe_problems(&self) -> [(&'static str, Option<String>); 5] {
        let revived = self.records.collect(describe_revived).await;
        let now = jiff::Timestamp::now().as_second();
        let is_idle = self.step.try_lock().is_ok();
        let describe = |record: &AdoptionRecord| {
            describe_stall(record, now, || self.worker.has_live_task(&record.stack)).filter(|_| is_idle)
        };
        let mut stalled = self.records.collect(describe).await;
        for path in &self.records.unreadable {
            stalled.push(format!(
                "the record {} cannot be read, so its containers are not watched",
                path.display()
            ));
        }
        let join = |texts: Vec<String>| (!texts.is_empty()).then(|| texts.join(". Also, "));
        let visits = self.records.collect(guests::describe_visits).await;
        [
            (REVIVED_TOPIC, join(revived)),
            (STALLED_TOPIC, join(stalled)),
            (GUESTS_TOPIC, self.describe_guests()),
            (VISITS_TOPIC, join(visits)),
            (KEPT_FILES_TOPIC, self.worker.describe_kept_files()),
        ]
    }
}

/// Returns the names of the running containers that belong to a record, by id.
fn find_revived(record: &AdoptionRecord, listed: &[ListedContainer]) -> Result<BTreeMap<String, String>> {
    let recorded = list_in_order(std::slice::from_ref(record))?.concat();
    let revived = (listed.iter())
        .filter(|it| it.is_running() && recorded.iter().any(|known| is_successor(it, known)))
        .map(|container| (container.id.clone(), container.name().to_owned()));
    Ok(revived.collect())
}

fn describe_revived(record: &AdoptionRecord) -> Option<String> {
    let names = Vec::from_iter(record.revived.values().map(String::as_str)).join(" ");
    (is_with_wharf(record) && !names.is_empty()).then(|| {
        format!(
            "containers of {} have run beside Wharf's tasks. The node stops them, but they may have written to \
             bind mounts, or to Docker's old volumes. Disable what starts them, check the data, and then run on \
             the machine: docker rm {names}",
            record.name
        )
    })
}

/// Describes a record that has been between Docker and Wharf for too long. `now` is in seconds.
fn describe_stall(record: &AdoptionRecord, now: i64, has_tasks: impl FnOnce() -> bool) -> Option<String> {
    let (state, may_run) = match record.phase() {
        AdoptionPhase::Copying | AdoptionPhase::Adopted => return None,
        AdoptionPhase::Stopped => ("is stopped in Docker, and not copied yet", false),
        AdoptionPhase::Delivered => ("is stopped in Docker, and not confirmed to work in Wharf", true),
        AdoptionPhase::Returning => ("is on its way back to Docker", true),
        AdoptionPhase::Returned => ("is back in Docker, but not started there", false),
    };
    // A proxy that Wharf replaces has no tasks, and waits for the stacks behind it.
    let may_work = may_run && (record.stack.is_empty() || has_tasks());
    let limit = if may_work { UNFINISHED_SECONDS } else { DOWN_SECONDS };
    (now.saturating_sub(record.since) >= limit).then(|| format!("{} {state}", record.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_that_runs_nowhere_is_soon_a_problem() {
        for (phase, seconds, has_tasks, is_stalled) in [
            (AdoptionPhase::Copying, 9999, false, false),
            (AdoptionPhase::Stopped, 10, false, false),
            (AdoptionPhase::Stopped, 30, true, true),
            (AdoptionPhase::Delivered, 30, false, true),
            (AdoptionPhase::Delivered, 300, true, false),
            (AdoptionPhase::Adopted, 9999, false, false),
            (AdoptionPhase::Returned, 30, false, true),
        ] {
            let record =
                AdoptionRecord { stack: "shop".to_owned(), phase: phase.into(), ..AdoptionRecord::default() };
            assert_eq!(describe_stall(&record, seconds, || has_tasks).is_some(), is_stalled, "{phase:?}");
        }
    }
}

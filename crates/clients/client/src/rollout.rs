//! Waits until services have reached their desired state, and reports the progress.
//!
//! A command calls [`record_state`] before it makes a change, so that earlier rollouts and failed tasks are
//! not blamed on the change. Afterwards, [`wait_until_running`] watches the releases, services and tasks of a
//! [`Scope`], and computes a [`ServiceStatus`] for each service after every batch of updates. The wait ends
//! when all services are done, when a release or a service has failed and no rollback is in progress, or at
//! the timeout.
//!
//! Stacks, services and tasks arrive in separate watches, so each can be slightly ahead of the others.

mod last_change;
mod monitoring;
mod removal;
mod scope;
mod status;
mod verdict;

use crate::{
    Client, Result,
    apply::ApplyError,
    objects::{into_tasks, list_request},
    watch::{Update, Watch},
};
use futures::StreamExt;
pub use last_change::{find_last_release, find_open_scope, recall_state};
use monitoring::Monitoring;
pub use removal::wait_until_removed;
pub use scope::Scope;
pub use status::{ServiceStatus, count_reached, is_final};
use status::{
    describe_state, explain_exhausted_attempts, explain_later_failures, is_worth_a_warning, released_status,
    scheduled_job_status, service_status,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    time::Duration,
};
use tokio::time::{timeout, timeout_at};
pub use verdict::describe_reason;
use verdict::{EarlierReleases, Verdicts, is_pending, list_failed};
use wharf_model::{ReleaseOutcome, RolloutState, TaskState};
use wharf_proto::v1::{GetRequest, Kind, Object, Release, Rollout, Service, Stack, Task, object};

/// Maximum number of watch updates that are processed together.
const MAX_BATCH: usize = 1024;
/// Kinds of objects that a wait watches.
const WATCHED_KINDS: [Kind; 3] = [Kind::Stack, Kind::Service, Kind::Task];
/// Maximum number of reasons in an error message.
const MAX_REASONS: usize = 10;

/// Change while a wait lasts.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// Status of a service. It is reported after each change in the scope, even if it is still the same.
    Status(&'a Service, &'a ServiceStatus),
    /// The service with this full name no longer exists.
    Removed(&'a str),
    /// This task fails its health check and goes on, so the wait does too. It is reported once for each
    /// service.
    Unhealthy(&'a Task),
}

/// Receiver of [`Progress`].
pub type Report<'a> = &'a mut (dyn FnMut(Progress<'_>) + Send);

/// Reason why services have not reached their desired state.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct RolloutError {
    /// Text for people, with the reasons of the tasks.
    pub message: String,
    /// True if the time is over. The cluster continues with the change.
    pub is_timeout: bool,
    /// Full names of the services that have failed, or that are incomplete after a timeout.
    pub failed_services: Vec<String>,
    /// Latest failed task of each failed service, whose log may tell more.
    pub failed_tasks: Vec<Task>,
    /// All services of the scope, by full name.
    pub services: BTreeMap<String, Service>,
}

/// Returns the request for a stack with its releases, without their differences.
fn request_verdicts(stack: &str) -> GetRequest {
    GetRequest { stack: stack.to_owned(), all: true, brief: true, ..list_request(Kind::Stack) }
}

/// State of stacks before a change, to ignore earlier rollouts and failures.
#[derive(Clone, Debug, Default)]
pub struct StateBeforeChange {
    releases: EarlierReleases,
    /// Time at which the last rollout of each service entered its state. A rollout that later has the same
    /// time is the old one, and was not caused by the change.
    rollouts: BTreeMap<String, u64>,
    /// Number of the last run of each job that runs by a schedule or on request.
    runs: BTreeMap<String, u64>,
    /// IDs of tasks that had ended.
    ended: BTreeSet<String>,
    /// IDs of running tasks.
    running: BTreeSet<String>,
    /// Services as [`record_state`] has read them.
    pub services: Vec<Service>,
}

impl StateBeforeChange {
    /// Returns whether the cluster has begun to roll a service back by itself since the change. The watch of
    /// services can show that before the watch of stacks has the verdict.
    fn is_rolling_back(&self, service: &Service) -> bool {
        service.rollout.as_ref().is_some_and(|rollout| {
            rollout.automatic
                && rollout.state() == Some(RolloutState::RollingBack)
                && self.rollouts.get(&service.name) != Some(&rollout.since)
        })
    }

    /// Returns the service, without its rollout if that had finished before the change.
    fn without_old_rollout(&self, service: &Service) -> Service {
        let mut service = service.clone();
        let time_before_change = self.rollouts.get(&service.name).copied();
        service.rollout = service.rollout.filter(|rollout| {
            rollout.state() == Some(RolloutState::Updating) || Some(rollout.since) != time_before_change
        });
        service
    }
}

/// Records the state of stacks before a change.
///
/// # Errors
/// If a request fails.
pub async fn record_state(client: &Client, stacks: &[&str]) -> Result<StateBeforeChange> {
    let mut before = StateBeforeChange::default();
    for stack in BTreeSet::from_iter(stacks.to_vec()) {
        let verdicts = request_verdicts(stack);
        let all_tasks = GetRequest { stack: stack.to_owned(), all: true, ..list_request(Kind::Task) };
        let (found, services, tasks) = tokio::try_join!(
            client.list::<Stack>(&verdicts),
            list_stack_services(client, stack),
            client.list::<Task>(&all_tasks)
        )?;
        for found in &found {
            before.releases.record(found);
        }
        for service in &services {
            if let Some(run) = service.runs.last() {
                before.runs.insert(service.name.clone(), run.number);
            }
            if let Some(rollout) = &service.rollout {
                before.rollouts.insert(service.name.clone(), rollout.since);
            }
        }
        before.services.extend(services);
        for task in tasks {
            if is_final(&task) {
                before.ended.insert(task.id);
            } else if task.state() == Some(TaskState::Running) {
                before.running.insert(task.id);
            }
        }
    }
    Ok(before)
}

/// Waits until every service has the desired number of tasks of its current version, and no others. The
/// leader decides whether the tasks of a release work. Other new tasks have to stay up for the monitoring
/// period of updates, unless they have passed a health check. A canary that only a user can promote ends the
/// wait when it runs.
///
/// # Errors
/// If a release fails or is taken back, tasks fail repeatedly, no node can run them, or the timeout expires.
pub async fn wait_until_running(
    client: &Client,
    scope: &Scope,
    before: &StateBeforeChange,
    wait_timeout: Duration,
    report: Report<'_>,
) -> Result<(), ApplyError> {
    let mut watcher = RolloutWatcher {
        scope,
        before,
        stacks: BTreeMap::new(),
        services: BTreeMap::new(),
        tasks: BTreeMap::new(),
        removed_failures: BTreeMap::new(),
        monitor: Monitoring::default(),
        failed_services: Vec::new(),
        unhealthy_services: BTreeSet::new(),
    };
    match timeout(wait_timeout, watcher.run(client, report)).await {
        Ok(result) => result,
        Err(_) => Err(watcher.into_timeout_error(wait_timeout)),
    }
}

/// State of [`wait_until_running`].
struct RolloutWatcher<'a> {
    scope: &'a Scope,
    before: &'a StateBeforeChange,
    /// Stacks of the scope by name, with their releases.
    stacks: BTreeMap<String, Stack>,
    /// Services of the scope by name.
    services: BTreeMap<String, Service>,
    /// Tasks of the scope by ID.
    tasks: BTreeMap<String, Task>,
    /// For each service, the last failed task that the cluster has removed during the wait. It is kept for
    /// the error, because a rollback can remove the task that has caused it, such as a database migration.
    removed_failures: BTreeMap<String, Task>,
    monitor: Monitoring,
    /// Names of the services that have failed.
    failed_services: Vec<String>,
    /// Names of the services for which [`Progress::Unhealthy`] was reported.
    unhealthy_services: BTreeSet<String>,
}

impl RolloutWatcher<'_> {
    /// Applies the updates of all watches, and checks the services after each batch, until they are done or
    /// one has failed.
    async fn run(&mut self, client: &Client, report: Report<'_>) -> Result<(), ApplyError> {
        let watch = |kind| {
            let updates = Watch::new(client, self.scope.request(kind)).updates();
            updates.map(move |update| (kind, update)).boxed()
        };
        let updates = futures::stream::select_all(WATCHED_KINDS.map(watch));
        let mut batches = pin!(updates.ready_chunks(MAX_BATCH));
        let mut unlisted = WATCHED_KINDS.to_vec();
        loop {
            let next = match self.monitor.find_next_question() {
                Some(time) => timeout_at(time, batches.next()).await.ok(),
                None => Some(batches.next().await),
            };
            if next.is_none() && self.monitor.take_question() {
                self.read_again(client).await?;
            }
            // The streams of updates do not end, so this is not reached.
            let Some(batch) = next.unwrap_or_else(|| Some(Vec::new())) else { return Ok(()) };
            for (kind, update) in batch {
                match update? {
                    Update::Listed => unlisted.retain(|other| *other != kind),
                    Update::Removed(Object { object: Some(object::Object::Service(service)) }) => {
                        report(Progress::Removed(&service.name));
                        self.handle_removal(client, &service).await?;
                    }
                    other => self.apply(other),
                }
            }
            // Before the initial lists are complete, a check would judge by incomplete data.
            if !unlisted.is_empty() {
                continue;
            }
            if self
                .list_verdicts(self.stacks.values())
                .find_failure()
                .is_some_and(|failed| !failed.is_rolling_back())
            {
                // The error says what still runs, so the other watches must not lag behind the verdict.
                self.read_again(client).await?;
                self.check(report)?;
                return Err(self.create_release_error("", /* is_timeout */ false));
            }
            if self.check(report)? {
                return Ok(());
            }
        }
    }

    fn list_verdicts<'a>(&self, stacks: impl IntoIterator<Item = &'a Stack>) -> Verdicts<'a> {
        Verdicts::select(stacks, &self.before.releases, |service| self.scope.contains(service))
    }

    /// Replaces the services and tasks by their present state.
    async fn read_again(&mut self, client: &Client) -> Result<()> {
        // A rollback may have removed a service of the scope, so none is requested by name.
        let stacks = self.scope.request(Kind::Stack).stack;
        let services = list_stack_services(client, &stacks).await?;
        let request = GetRequest { stack: stacks, all: true, ..list_request(Kind::Task) };
        let tasks = into_tasks(client.get(&request).await?);
        let scope = self.scope;
        let services = services.into_iter().filter(|service| scope.contains(&service.name));
        self.services = services.map(|service| (service.name.clone(), service)).collect();
        let tasks = tasks.into_iter().filter(|task| scope.contains(&task.service));
        self.tasks = tasks.map(|task| (task.id.clone(), task)).collect();
        Ok(())
    }

    /// Returns the error for a release that has failed or was taken back. `more` follows the verdict.
    fn create_release_error(&mut self, more: &str, is_timeout: bool) -> ApplyError {
        let mut message = String::new();
        let mut logged = Vec::new();
        if let Some(failed) = self.list_verdicts(self.stacks.values()).find_failure() {
            message = failed.describe();
            self.failed_services = list_failed(failed.release).map(|change| change.name.clone()).collect();
            for change in list_failed(failed.release) {
                // The cluster may have removed the task, but its node still has the log.
                let removed = Task { id: change.task.clone(), name: change.name.clone(), ..Task::default() };
                let task = if change.task.is_empty() {
                    self.find_latest_failed_task(&change.name)
                } else {
                    self.tasks.get(&change.task)
                };
                logged.push(task.cloned().unwrap_or(removed));
                let tasks = Vec::from_iter(self.tasks.values().filter(|task| task.service == change.name));
                if failed.release.outcome() == Some(ReleaseOutcome::Failed)
                    && let Some(service) = self.services.get(&change.name)
                    && let Some(reason) = explain_exhausted_attempts(service, &tasks)
                {
                    message += &format!("\n  {reason}");
                }
            }
        }
        logged.retain(|task| !task.id.is_empty());
        self.create_error_with_tasks(self.add_task_reasons(&(message + more)), is_timeout, logged)
    }

    /// Returns the error for a wait that has timed out.
    fn into_timeout_error(mut self, wait_timeout: Duration) -> ApplyError {
        if self.list_verdicts(self.stacks.values()).find_failure().is_some() {
            let more =
                format!("\n  the rollback has not ended after {}", humantime::format_duration(wait_timeout));
            return self.create_release_error(&more, /* is_timeout */ true);
        }
        let has_canary = |service: &Service| service.rollout.as_ref().is_some_and(|rollout| rollout.canary);
        let incomplete = self
            .services
            .values()
            .filter(|service| count_reached(service) < service.desired || has_canary(service));
        // The canary's tasks run, but it has neither been promoted nor rolled back.
        let awaits_verdict = |service: &Service| service.up_to_date > 0 && has_canary(service);
        // Blame the canaries if all other incomplete services only wait for their dependencies.
        let is_undecided = incomplete.clone().any(awaits_verdict)
            && incomplete.clone().all(|service| awaits_verdict(service) || !service.waiting.is_empty());
        let mut subject = if is_undecided { "the canary has no verdict" } else { "not all tasks run" };
        let mut blamed = BTreeSet::from_iter(incomplete.map(|service| service.name.clone()));
        // A task that keeps crashing also runs at times, so that no task may be missing right now.
        if blamed.is_empty() {
            let failed = self.tasks.values().filter(|task| {
                task.state() == Some(TaskState::Failed)
                    && !self.before.ended.contains(&task.id)
                    && self.services.get(&task.service).is_some_and(|own| own.template == task.template)
            });
            blamed.extend(failed.map(|task| task.service.clone()));
            if !blamed.is_empty() {
                subject = "tasks have failed, and their successors are not known to work";
            }
        }
        let step = self.list_verdicts(self.stacks.values()).find_point_step();
        let subject = step.map_or_else(|| subject.to_owned(), |step| format!("the cluster is still {step}"));
        let message = format!("{subject} after {}", humantime::format_duration(wait_timeout));
        self.failed_services = blamed.into_iter().collect();
        self.create_error(self.add_task_reasons(&message), /* is_timeout */ true)
    }

    /// Fails if a service that must exist is gone, unless a rollback has removed it. The cause of that
    /// rollback is the more useful error.
    async fn handle_removal(&mut self, client: &Client, removed: &Service) -> Result<(), ApplyError> {
        self.services.remove(&removed.name);
        if !self.scope.expected_services().contains(&removed.name) {
            return Ok(());
        }
        // The watch may deliver the removal before the rollback that has caused it, so the state is read
        // anew.
        let stacks: Vec<Stack> = client.list(&request_verdicts(&removed.stack)).await?;
        if self.list_verdicts(&stacks).find_failure().is_some() {
            return Ok(());
        }
        Err(self.create_error(
            format!("service {} was removed in the meantime", removed.name),
            /* is_timeout */ false,
        ))
    }

    /// Stores a new or changed object, or forgets a removed task.
    fn apply(&mut self, update: Update) {
        match update {
            Update::Set(Object { object: Some(object::Object::Stack(stack)) }) => {
                self.stacks.insert(stack.name.clone(), stack);
            }
            Update::Set(Object { object: Some(object::Object::Service(service)) }) => {
                self.services.insert(service.name.clone(), *service);
            }
            Update::Set(Object { object: Some(object::Object::Task(task)) }) => {
                self.tasks.insert(task.id.clone(), task);
            }
            Update::Removed(Object { object: Some(object::Object::Task(task)) }) => {
                if let Some(removed) = self.tasks.remove(&task.id)
                    && removed.state() == Some(TaskState::Failed)
                {
                    self.removed_failures.insert(removed.service.clone(), removed);
                }
            }
            Update::Listed | Update::Set(_) | Update::Removed(_) => {}
        }
    }

    /// Reports the status of all services. Returns:
    ///
    /// * `Ok(true)` if all services have reached their desired state,
    /// * an error if a service has failed, but no release, and no automatic rollback is in progress,
    /// * `Ok(false)` otherwise, to keep waiting.
    fn check(&mut self, report: Report<'_>) -> Result<bool, ApplyError> {
        let mut by_service: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
        for task in self.tasks.values() {
            by_service.entry(&task.service).or_default().push(task);
        }
        let mut is_done = self.scope.expected_services().iter().all(|name| self.services.contains_key(name));
        let mut rollouts = self.services.values().filter_map(|service| service.rollout.as_ref());
        let any_canary_awaits_promotion = rollouts.any(|rollout| rollout.awaits_promotion);
        let mut failures = Vec::new();
        let verdicts = self.list_verdicts(self.stacks.values());
        for service in self.services.values() {
            let tasks = by_service.remove(service.name.as_str()).unwrap_or_default();
            let is_paused = service.rollout.as_ref().and_then(Rollout::state) == Some(RolloutState::Paused);
            let mut service = self.before.without_old_rollout(service);
            let change = verdicts.find_change(&service.name);
            // Scaling during an earlier pause asks only for a number. New replicas get the last good version.
            if is_paused
                && service.rollout.is_none()
                && change.is_none()
                && matches!(self.scope, Scope::Services(_))
            {
                service.up_to_date = service.running;
            }
            let mut status = if service.stopped != 0 && !service.removing {
                status::stopped_status(
                    &service,
                    change.is_some_and(|(release, change)| is_pending(release, change)),
                )
            } else if service.has_runs() && !service.removing {
                let last_run_before_change = self.before.runs.get(&service.name).copied().unwrap_or(0);
                scheduled_job_status(&service, last_run_before_change)
            } else if let Some((release, change)) = change {
                if release.outcome() != Some(ReleaseOutcome::Open)
                    && list_failed(release).any(|failed| failed.name == change.name)
                {
                    ServiceStatus::Failed(release.reason.clone())
                } else if is_pending(release, change) {
                    released_status(&service, &tasks, /* is_pending */ true)
                } else {
                    let is_old =
                        |task: &Task| task.since < release.since || self.before.ended.contains(&task.id);
                    match explain_later_failures(&service, &tasks, is_old) {
                        Some(reason) => ServiceStatus::Failed(reason),
                        None => released_status(&service, &tasks, /* is_pending */ false),
                    }
                }
            } else {
                let status = service_status(&service, &tasks, |task| self.before.ended.contains(&task.id));
                // The delay between restarts grows, so waiting for further failures could take many minutes.
                let is_stuck =
                    matches!((self.scope, &status), (Scope::Stack { .. }, ServiceStatus::Pending(_)))
                        && count_reached(&service) < service.desired;
                let reason = verdicts.explain_earlier_failure(&service.name, &tasks).filter(|_| is_stuck);
                reason.map_or(status, ServiceStatus::Failed)
            };
            if status == ServiceStatus::Done && change.is_none() {
                status = self.monitor.judge(self.before, &service);
            }
            if let Some(step) = verdicts.find_point_step().filter(|_| change.is_some()) {
                status = ServiceStatus::Pending(step.to_owned());
            }
            report(Progress::Status(&service, &status));
            // A task of an earlier version says nothing about this change.
            let is_unhealthy = |task: &&Task| {
                is_worth_a_warning(&service, task) && !task.must_stop() && task.template == service.template
            };
            if let Some(task) = tasks.iter().copied().find(is_unhealthy)
                && self.unhealthy_services.insert(service.name.clone())
            {
                report(Progress::Unhealthy(task));
            }
            match status {
                ServiceStatus::Done => {}
                // This service waits for a dependency, which may be the canary that only a user can promote.
                // So it does not prolong the wait.
                ServiceStatus::Pending(_) if any_canary_awaits_promotion && !service.waiting.is_empty() => {}
                ServiceStatus::Pending(_) => is_done = false,
                ServiceStatus::Failed(reason) => {
                    failures.push(format!("service {}: {reason}", service.name));
                    self.failed_services.push(service.name.clone());
                }
            }
        }
        // Services that were changed together are rolled back together. Wait for the end of the rollback, so
        // that the error can describe its result.
        let is_rolling_back = self.services.values().any(|service| self.before.is_rolling_back(service));
        let has_failed_release = verdicts.find_failure().is_some();
        is_done &= verdicts.find_point_step().is_none() && !verdicts.awaits_point();
        if failures.is_empty() || is_rolling_back || has_failed_release {
            self.failed_services.clear();
            return Ok(is_done && failures.is_empty() && !has_failed_release);
        }
        Err(self.create_error(self.add_task_reasons(&failures.join("\n")), /* is_timeout */ false))
    }

    fn create_error(&self, message: String, is_timeout: bool) -> ApplyError {
        self.create_error_with_tasks(message, is_timeout, self.latest_failed_tasks())
    }

    fn create_error_with_tasks(
        &self,
        message: String,
        is_timeout: bool,
        failed_tasks: Vec<Task>,
    ) -> ApplyError {
        let mut services = self.services.clone();
        // Services and tasks are watched separately, so a service may still count the task whose failure has
        // ended the wait. Its count is therefore limited to the tasks that have not ended.
        for service in services.values_mut().filter(|service| self.failed_services.contains(&service.name)) {
            let live = self.tasks.values().filter(|task| task.service == service.name && !is_final(task));
            service.running = service.running.min(u32::try_from(live.count()).unwrap_or(u32::MAX));
        }
        let failed_services = self.failed_services.clone();
        ApplyError::Rollout(Box::new(RolloutError {
            message,
            is_timeout,
            failed_services,
            failed_tasks,
            services,
        }))
    }

    /// Returns the latest failed task of each failed service.
    fn latest_failed_tasks(&self) -> Vec<Task> {
        self.failed_services.iter().filter_map(|name| self.find_latest_failed_task(name)).cloned().collect()
    }

    /// Returns the task of a failed service whose log is most likely to show the cause.
    fn find_latest_failed_task(&self, service_name: &str) -> Option<&Task> {
        // A task that has not started has no log to show. If its program ended at once, only its exit may be
        // known.
        let has_started = |task: &&Task| task.started.is_some() || task.exit_code.is_some();
        let known = self.tasks.values().chain(self.removed_failures.values());
        let started = known.filter(|task| task.service == service_name).filter(has_started);
        let has_no_restarts_left = |task: &Task| {
            self.services.get(service_name).is_some_and(|service| service.given_up.contains(&task.id))
        };
        let still_fails =
            self.list_verdicts(self.stacks.values()).find_earlier_failure(service_name).is_some();
        let failed = started.filter(|task| {
            // A task that had ended before the change only matters if its failure lasts.
            let is_relevant =
                still_fails || !self.before.ended.contains(&task.id) || has_no_restarts_left(task);
            let has_ended = matches!(task.state(), Some(TaskState::Failed | TaskState::Complete));
            is_relevant && (has_ended || task.unhealthy_start)
        });
        failed.max_by_key(|task| task.since)
    }

    /// Adds the different reasons why tasks do not run to a message, each with the name of one affected task.
    /// Reasons that the message contains already are left out.
    fn add_task_reasons(&self, message: &str) -> String {
        let mut task_by_reason: BTreeMap<&str, &Task> = BTreeMap::new();
        let has_reason = |task: &&Task| {
            // A successor that was only prepared would be taken for the task that still serves.
            let was_only_prepared = task.state() == Some(TaskState::Ready) && task.must_stop();
            let is_news = !was_only_prepared && !message.contains(&task.message);
            is_news
                && !self.before.ended.contains(&task.id)
                && matches!(
                    task.state(),
                    Some(
                        TaskState::Failed
                            | TaskState::Rejected
                            | TaskState::Pending
                            | TaskState::Preparing
                            | TaskState::Ready
                            | TaskState::Starting
                    )
                )
        };
        for task in self.tasks.values().filter(has_reason) {
            task_by_reason.entry(&task.message).or_insert(task);
        }
        let lines = task_by_reason.iter().take(MAX_REASONS);
        let lines: String = lines
            .map(|(reason, task)| format!("\n  {} {}: {reason}", task.name, describe_state(task)))
            .collect();
        format!("{message}{lines}")
    }
}

/// Returns the releases of a stack with their differences, oldest first.
///
/// # Errors
/// If the request fails.
pub async fn list_releases(client: &Client, stack: &str) -> Result<Vec<Release>> {
    let stacks: Vec<Stack> = client.list(&GetRequest { brief: false, ..request_verdicts(stack) }).await?;
    Ok(stacks.into_iter().flat_map(|stack| stack.releases).collect())
}

/// Returns the services of a stack.
///
/// # Errors
/// If the request fails.
pub async fn list_stack_services(client: &Client, stack: &str) -> Result<Vec<Service>> {
    client.list(&GetRequest { stack: stack.to_owned(), ..list_request(Kind::Service) }).await
}

//! Waits until services have reached their desired state, and reports the progress.
//!
//! A command calls [`record_state`] before it makes a change, so that earlier rollouts and failed tasks are
//! not blamed on the change. Afterwards, [`wait_until_running`] watches the services and tasks of a
//! [`Scope`], and computes a [`ServiceStatus`] for each service after every batch of updates. The wait ends
//! when all services are done, when a service has failed and no automatic rollback is in progress, or at the
//! timeout.
//!
//! Services and tasks arrive in two separate watches, so either can be slightly ahead of the other.

mod monitor;
mod removal;
mod status;

use crate::{
    Client, Result,
    apply::ApplyError,
    objects::{into_tasks, list_request},
    watch::{Update, Watch},
};
use futures::StreamExt;
use monitor::TaskMonitor;
pub use removal::wait_until_removed;
pub use status::{ServiceStatus, count_reached, is_final};
use status::{monitor_time, scheduled_job_status, service_status};
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    time::Duration,
};
use tokio::time::{timeout, timeout_at};
use wharf_cluster::model::{RolloutState, TaskState};
use wharf_proto::v1::{GetRequest, Kind, Object, Service, StackSpec, Task, object};

/// Maximum number of watch updates that are processed together.
const MAX_BATCH: usize = 1024;
/// Maximum number of reasons in an error message.
const MAX_REASONS: usize = 10;

/// Change while a wait lasts.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// Status of a service. It is reported after each change in the scope, even if it is still the same.
    Status(&'a Service, &'a ServiceStatus),
    /// The service with this full name no longer exists.
    Removed(&'a str),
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

/// Selection of the services to wait for.
#[derive(Debug, Clone)]
pub enum Scope {
    /// Services by full name, which must exist.
    Services(Vec<String>),
    /// All services of a stack. The listed ones must be created, and services that are being removed must
    /// disappear.
    Stack {
        /// Name of the stack.
        name: String,
        /// Full names of the services that must exist.
        services: Vec<String>,
    },
}

impl Scope {
    /// Returns the scope for the result of applying a stack.
    pub fn for_stack(spec: &StackSpec) -> Self {
        let services = spec.services.keys().map(|name| format!("{}/{name}", spec.name)).collect();
        Scope::Stack { name: spec.name.clone(), services }
    }

    fn request(&self, kind: Kind) -> GetRequest {
        match (self, kind) {
            (Scope::Stack { name, .. }, _) => {
                GetRequest { stack: name.clone(), all: true, ..list_request(kind) }
            }
            (Scope::Services(names), Kind::Service) => {
                GetRequest { names: names.clone(), ..list_request(kind) }
            }
            (Scope::Services(names), _) => match &names[..] {
                [one] => GetRequest { service: one.clone(), all: true, ..list_request(kind) },
                // A request can select the tasks of only one service, so the tasks of all services are
                // requested.
                _ => GetRequest { all: true, ..list_request(kind) },
            },
        }
    }

    /// Returns the full names of the services that must exist.
    fn expected_services(&self) -> &[String] {
        match self {
            Scope::Services(names) => names,
            Scope::Stack { services, .. } => services,
        }
    }
}

/// State of stacks before a change, to ignore earlier rollouts and failures.
#[derive(Debug, Default)]
pub struct StateBeforeChange {
    /// Time at which the last rollout of each service entered its state.
    rollouts: BTreeMap<String, u64>,
    /// Number of the last run of each job with a schedule.
    runs: BTreeMap<String, u64>,
    /// IDs of tasks that had ended.
    ended: BTreeSet<String>,
    /// IDs of running tasks.
    running: BTreeSet<String>,
    /// True if the change is a rollback that a user has requested. Its end is no failure then.
    is_rollback: bool,
}

impl StateBeforeChange {
    /// Sets whether the change is a rollback that a user has requested.
    #[must_use]
    pub fn for_rollback(self, is_rollback: bool) -> Self {
        StateBeforeChange { is_rollback, ..self }
    }
}

/// Records the state of stacks before a change.
///
/// # Errors
/// If a request fails.
pub async fn record_state(client: &Client, stacks: &[&str]) -> Result<StateBeforeChange> {
    let mut before = StateBeforeChange::default();
    for stack in BTreeSet::from_iter(stacks.to_vec()) {
        for service in list_stack_services(client, stack).await? {
            before.runs.extend(service.runs.last().map(|run| (service.name.clone(), run.number)));
            if let Some(rollout) = service.rollout {
                before.rollouts.insert(service.name, rollout.since);
            }
        }
        let request = GetRequest { stack: stack.to_owned(), all: true, ..list_request(Kind::Task) };
        for task in into_tasks(client.get(&request).await?) {
            if is_final(&task) {
                before.ended.insert(task.id);
            } else if task.state() == Some(TaskState::Running) {
                before.running.insert(task.id);
            }
        }
    }
    Ok(before)
}

/// Waits until every service has the desired number of tasks of its current version, and no others. New tasks
/// have to stay up for the monitoring period of updates, unless they have passed a health check. A canary
/// that only a user can promote ends the wait when it runs.
///
/// # Errors
/// If an update is paused or rolled back, tasks fail repeatedly, no node can run them, or the timeout
/// expires.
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
        services: BTreeMap::new(),
        tasks: BTreeMap::new(),
        removed_failures: BTreeMap::new(),
        monitor: TaskMonitor::default(),
        failed_services: Vec::new(),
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
    /// Services of the scope by name.
    services: BTreeMap<String, Service>,
    /// Tasks of the scope by ID.
    tasks: BTreeMap<String, Task>,
    /// Last failed task of each service that has been removed since. A rollback removes the task of a
    /// migration.
    removed_failures: BTreeMap<String, Task>,
    monitor: TaskMonitor,
    /// Names of the services that have failed.
    failed_services: Vec<String>,
}

impl RolloutWatcher<'_> {
    async fn run(&mut self, client: &Client, report: Report<'_>) -> Result<(), ApplyError> {
        let watch = |kind| {
            let updates = Watch::new(client, self.scope.request(kind)).updates();
            updates.map(move |update| (kind, update)).boxed()
        };
        let updates = futures::stream::select(watch(Kind::Service), watch(Kind::Task));
        let mut batches = pin!(updates.ready_chunks(MAX_BATCH));
        let mut services_listed = false;
        let mut tasks_listed = false;
        loop {
            // At the end of a monitoring period, an empty batch causes another check.
            let next = match self.monitor.take_next_end() {
                Some(time) => timeout_at(time, batches.next()).await.unwrap_or_else(|_| Some(Vec::new())),
                None => batches.next().await,
            };
            // The streams of updates do not end, so this is not reached.
            let Some(batch) = next else { return Ok(()) };
            for (kind, update) in batch {
                let update = update?;
                if let Update::Removed(Object { object: Some(object::Object::Service(service)) }) = &update {
                    report(Progress::Removed(&service.name));
                    self.handle_removal(client, service).await?;
                } else if self.apply(update) {
                    if kind == Kind::Service {
                        services_listed = true;
                    } else {
                        tasks_listed = true;
                    }
                }
            }
            if services_listed && tasks_listed && self.check(report)? {
                return Ok(());
            }
        }
    }

    /// Returns the error for a wait that has timed out.
    fn into_timeout_error(mut self, wait_timeout: Duration) -> ApplyError {
        let has_canary = |service: &Service| service.rollout.as_ref().is_some_and(|rollout| rollout.canary);
        let incomplete = self
            .services
            .values()
            .filter(|service| count_reached(service) < service.desired || has_canary(service));
        let awaits_verdict = |service: &Service| service.up_to_date > 0 && has_canary(service);
        // Blame the canaries if all other incomplete services only wait for their dependencies.
        let is_undecided = incomplete.clone().any(awaits_verdict)
            && incomplete.clone().all(|service| awaits_verdict(service) || !service.waiting.is_empty());
        let subject = if is_undecided { "the canary has no verdict" } else { "not all tasks run" };
        let message = format!("{subject} after {}", humantime::format_duration(wait_timeout));
        self.failed_services = incomplete.map(|service| service.name.clone()).collect();
        self.create_error(self.add_task_reasons(&message), true)
    }

    /// Fails if a service that must exist is gone, unless another service is being rolled back. A rollback
    /// removes the new services that were waiting for the failed service, and that failure is the more useful
    /// error.
    async fn handle_removal(&mut self, client: &Client, removed: &Service) -> Result<(), ApplyError> {
        self.services.remove(&removed.name);
        if !self.scope.expected_services().contains(&removed.name) {
            return Ok(());
        }
        // The watch may deliver the removal before the rollback that has caused it.
        let current = list_stack_services(client, &removed.stack).await?;
        let mut followed = current.iter().filter(|service| self.services.contains_key(&service.name));
        if followed.any(|service| self.find_automatic_rollback(service).is_some()) {
            return Ok(());
        }
        Err(self.create_error(format!("service {} was removed in the meantime", removed.name), false))
    }

    /// Applies an update other than the removal of a service. Returns whether it marks the end of the initial
    /// list.
    fn apply(&mut self, update: Update) -> bool {
        match update {
            Update::Listed => return true,
            Update::Set(Object { object: Some(object::Object::Service(service)) }) => {
                self.services.insert(service.name.clone(), *service);
            }
            Update::Set(Object { object: Some(object::Object::Task(task)) }) => {
                self.monitor.observe(&task);
                self.tasks.insert(task.id.clone(), task);
            }
            Update::Removed(Object { object: Some(object::Object::Task(task)) }) => {
                let failed =
                    self.tasks.remove(&task.id).filter(|task| task.state() == Some(TaskState::Failed));
                self.removed_failures.extend(failed.map(|task| (task.service.clone(), task)));
            }
            Update::Set(_) | Update::Removed(_) => {}
        }
        false
    }

    /// Reports the status of all services. Returns whether all have reached their desired state.
    fn check(&mut self, report: Report<'_>) -> Result<bool, ApplyError> {
        let mut by_service: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
        for task in self.tasks.values() {
            by_service.entry(&task.service).or_default().push(task);
        }
        let mut is_done = self.scope.expected_services().iter().all(|name| self.services.contains_key(name));
        let mut rollouts = self.services.values().filter_map(|service| service.rollout.as_ref());
        let awaits_promotion = rollouts.any(|rollout| rollout.awaits_promotion);
        let mut failures = Vec::new();
        for service in self.services.values() {
            let tasks = by_service.remove(service.name.as_str()).unwrap_or_default();
            let service = self.without_old_rollout(service);
            let mut status = if service.has_runs() && !service.removing {
                scheduled_job_status(&service, self.before.runs.get(&service.name).copied().unwrap_or(0))
            } else {
                service_status(&service, &tasks, |task| self.before.ended.contains(&task.id))
            };
            // `monitor_time` is `None` for jobs, and for updates that the cluster monitors itself.
            if let (ServiceStatus::Done, Some(period)) = (&status, monitor_time(&service)) {
                let running: Vec<&Task> =
                    tasks.into_iter().filter(|task| task.state() == Some(TaskState::Running)).collect();
                let is_known_to_work = |task: &Task| {
                    self.monitor.has_passed_health_check(&service, task)
                        || self.before.running.contains(&task.id)
                };
                let monitored: Vec<&Task> =
                    running.iter().copied().filter(|task| !is_known_to_work(task)).collect();
                if self.monitor.is_monitoring(monitored.into_iter(), period) {
                    let period = humantime::format_duration(period);
                    status = ServiceStatus::Pending(format!("monitoring new tasks for {period}"));
                } else if running.len() < service.up_to_date as usize {
                    // Services and tasks are watched separately: a task that has just failed may still be
                    // counted.
                    status = ServiceStatus::Pending(String::new());
                }
            }
            report(Progress::Status(&service, &status));
            match status {
                ServiceStatus::Done => {}
                // It may depend on a service that only a user can promote.
                ServiceStatus::Pending(_) if awaits_promotion && !service.waiting.is_empty() => {}
                ServiceStatus::Pending(_) => is_done = false,
                ServiceStatus::Failed(reason) => {
                    failures.push(format!("service {}: {reason}", service.name));
                    self.failed_services.push(service.name.clone());
                }
            }
        }
        // Services that were changed together are rolled back together. Wait for the end of the rollback, so
        // that the error can describe its result.
        let is_rolling_back = self.list_automatic_rollbacks().any(|state| state == RolloutState::RollingBack);
        if failures.is_empty() || is_rolling_back {
            self.failed_services.clear();
            return Ok(is_done && failures.is_empty());
        }
        Err(self.create_error(self.add_task_reasons(&failures.join("\n")), false))
    }

    /// Returns the states of the rollbacks that the cluster has begun since the change.
    fn list_automatic_rollbacks(&self) -> impl Iterator<Item = RolloutState> {
        self.services.values().filter_map(|service| self.find_automatic_rollback(service))
    }

    fn find_automatic_rollback(&self, service: &Service) -> Option<RolloutState> {
        let rollout = service.rollout.as_ref().filter(|rollout| rollout.automatic)?;
        let is_new = self.before.rollouts.get(&service.name) != Some(&rollout.since);
        if is_new { rollout.state() } else { None }
    }

    /// Returns the service, without its rollout if that had finished before the change. A requested rollback
    /// that has ended counts as a completed update.
    fn without_old_rollout(&self, service: &Service) -> Service {
        let mut service = service.clone();
        let previous = self.before.rollouts.get(&service.name).copied();
        service.rollout = service.rollout.filter(|rollout| {
            rollout.state() == Some(RolloutState::Updating) || Some(rollout.since) != previous
        });
        let is_requested_end = |state| self.before.is_rollback && state == Some(RolloutState::RolledBack);
        if let Some(rollout) = service.rollout.as_mut().filter(|rollout| is_requested_end(rollout.state())) {
            rollout.state = RolloutState::Completed.to_string();
        }
        service
    }

    fn create_error(&self, message: String, is_timeout: bool) -> ApplyError {
        let mut services = self.services.clone();
        // Services and tasks are watched separately, so a service may still count the task whose failure has
        // ended the wait.
        for service in services.values_mut().filter(|service| self.failed_services.contains(&service.name)) {
            let live = self.tasks.values().filter(|task| task.service == service.name && !is_final(task));
            service.running = service.running.min(u32::try_from(live.count()).unwrap_or(u32::MAX));
        }
        let failed_services = self.failed_services.clone();
        let failed_tasks = self.latest_failed_tasks();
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
        let latest = |name: &String| {
            // A task that has not started has no log to show. If its program ended at once, only its exit may
            // be known.
            let has_started = |task: &&Task| task.started.is_some() || task.exit_code.is_some();
            let known = self.tasks.values().chain(self.removed_failures.values());
            let tasks = known.filter(|task| task.service == *name).filter(has_started);
            let is_exhausted = |task: &Task| {
                self.services.get(name).is_some_and(|service| service.given_up.contains(&task.id))
            };
            // A task that had ended before the change only matters if it used up the restart attempts.
            let failed = tasks.filter(|task| {
                let is_new = !self.before.ended.contains(&task.id) || is_exhausted(task);
                is_new && matches!(task.state(), Some(TaskState::Failed | TaskState::Complete))
            });
            failed.max_by_key(|task| task.since)
        };
        self.failed_services.iter().filter_map(latest).cloned().collect()
    }

    /// Adds the different reasons why tasks do not run to a message, each with the name of one affected task.
    /// Reasons that the message contains already are left out.
    fn add_task_reasons(&self, message: &str) -> String {
        let mut found: BTreeMap<&str, &Task> = BTreeMap::new();
        let has_reason = |task: &&Task| {
            !message.contains(&task.message)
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
            found.entry(&task.message).or_insert(task);
        }
        let lines = found.iter().take(MAX_REASONS);
        let lines: String = lines
            .map(|(reason, task)| format!("\n  {} {}: {reason}", task.name, describe_state(task)))
            .collect();
        format!("{message}{lines}")
    }
}

/// Describes the state of a task in a sentence about it.
fn describe_state(task: &Task) -> String {
    match task.state() {
        Some(TaskState::Failed | TaskState::Rejected) => task.state.clone(),
        _ => format!("is {}", task.state),
    }
}

/// Returns the services of a stack.
///
/// # Errors
/// If the request fails.
pub async fn list_stack_services(client: &Client, stack: &str) -> Result<Vec<Service>> {
    client.list(&GetRequest { stack: stack.to_owned(), ..list_request(Kind::Service) }).await
}

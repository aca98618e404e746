//! Monitors a running container: its health, its networks, whether it is paused, its killed processes, and
//! its shim, which is the process that supervises the container.
//!
//! Standalone containers are treated differently in several places. They are recognized by `Runner::record`,
//! which only they have.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use wharf_model::{ContainerHealth, Hindrances, PublishedPort, TaskState, TaskStatus, ids::TaskId};
use wharf_runtime::api::{ContainerRuntime, RuntimeError, Started, StopSignal};

use super::listening::wait_until_listening;
use super::own_files::FILE_TRIAL;
use crate::tasks::health::HealthMonitor;
use crate::tasks::next_step::ObservedContainer;
use crate::tasks::oom_kills::OomKills;
use crate::tasks::task::{Status, to_timestamp};
use crate::worker::FailureCause;
use crate::worker::entry::FileSuspicion;
use crate::worker::exit::join_messages;
use crate::worker::networks::NetworkState;
use crate::worker::ordering::shutdown::SHUTDOWN_REASON;
use crate::worker::runner::Runner;
use crate::worker::storage::data_writes::MIN_EXAMINATION_PAUSE;

/// Interval at which a container's shim is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(20);
/// Shortest time between two reports of the output of a failing health check. The output may differ each
/// time, and each report costs a write on all controllers.
const CHECK_OUTPUT_INTERVAL: Duration = Duration::from_secs(60);
/// Shortest time between two reports of killed processes, for the same reason.
const OOM_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Health of a container that goes on.
#[derive(Clone)]
struct HealthReport {
    health: ContainerHealth,
    /// Why the task of a service is unhealthy, or has failed its first check; otherwise empty.
    failure: String,
}

/// Current properties of a running container, which the status of its task contains.
struct RunningContainer {
    pid: Option<u32>,
    ports: Vec<PublishedPort>,
    networks: watch::Receiver<NetworkState>,
    /// Error of the shim; empty if it answers.
    shim_error: watch::Receiver<String>,
    /// Description of the restarts without controllers.
    restarts: String,
    /// Why a task that was never healthy is unhealthy; otherwise empty.
    check_failure: String,
    /// Why the first check has failed, until the task is healthy or unhealthy.
    first_failure: String,
    /// Port at which the program does not listen yet, while its clients are held back.
    awaited_port: Option<u16>,
    oom_kills: OomKills,
    paused: bool,
}

impl RunningContainer {
    fn set_failure(&mut self, health: ContainerHealth, failure: String) {
        if health == ContainerHealth::Starting {
            self.first_failure = failure;
        } else {
            self.first_failure.clear();
            self.check_failure = failure;
        }
    }

    fn status(&self, state: TaskState) -> Status {
        let networks = self.networks.borrow();
        let problem = join_messages(&networks.problem, &self.shim_error.borrow());
        let problem = join_messages(&self.check_failure, &problem);
        let problem = join_messages(&self.first_failure, &problem);
        let wait = self.awaited_port.map(|port| format!("not listening at port {port} yet"));
        let problem = join_messages(&wait.unwrap_or_default(), &problem);
        let problem = join_messages(&problem, &self.oom_kills.describe());
        Status {
            pid: self.pid,
            ports: self.ports.clone(),
            addresses: networks.addresses.clone(),
            paused: self.paused,
            unhealthy: !self.check_failure.is_empty(),
            hindrances: Hindrances {
                failed_first_check: !self.first_failure.is_empty(),
                lacks_networks: !networks.problem.is_empty(),
                is_not_listening: self.awaited_port.is_some(),
                oom_kills: self.oom_kills.count,
                lacks_memory: self.oom_kills.lacks_memory,
                ..Hindrances::default()
            },
            check_failure: self.check_failure.clone(),
            ..Status::new(state, join_messages(&problem, &self.restarts))
        }
    }
}

impl Runner {
    /// Monitors a running container until it ends or should stop. The runner then decides on the next step.
    pub(in crate::worker) async fn monitor(&mut self) {
        // If the data of the start is missing, it is read from the runtime, and the runner decides on the
        // next step again.
        let Some(started) = self.started.clone() else { return self.update_container_state().await };
        if self.continue_stop().await {
            return;
        }
        if !self.run_post_start_hooks(&started).await {
            return;
        }

        // Report the start.
        let (ports, addresses) = match &self.prepared {
            Some(prepared) => (prepared.ports.clone(), prepared.addresses.clone()),
            None => Default::default(),
        };
        let (network_sender, networks) = watch::channel(NetworkState { addresses, problem: String::new() });
        let (shim_error_sender, shim_error) = watch::channel(String::new());
        // This comes before the container is inspected, so that `handle_events` notices a pause during the
        // inspection.
        self.pauses.mark_unchanged();
        let health_monitor = self.health_monitor(&started);
        let awaited_ports =
            if health_monitor.is_some() { BTreeSet::new() } else { self.list_awaited_ports() };
        let last_hindrances = self.worker.status(self.id).map(|status| status.hindrances).unwrap_or_default();
        let container = RunningContainer {
            pid: u32::try_from(started.pid).ok(),
            ports,
            networks,
            shim_error,
            restarts: self.local_restarts.describe(),
            check_failure: self.find_check_failure().unwrap_or_default(),
            first_failure: String::new(),
            awaited_port: awaited_ports.first().copied(),
            oom_kills: OomKills::resume(last_hindrances, Instant::now()),
            paused: self.is_paused().await,
        };
        self.report_start(&started, &container, health_monitor.is_some());
        self.announce().await;
        let task = self.assignment.borrow().task.clone();
        if let Some(task) = task {
            self.worker.record_directories(&task);
        }
        let listening = wait_until_listening(started.pid, awaited_ports, self.assignment.clone());
        self.handle_events(container, health_monitor, listening, network_sender, shim_error_sender).await;
    }

    /// Starts the watchers of a running container, and handles their events until it ends or has to stop. The
    /// two senders belong to the receivers in `container`.
    async fn handle_events(
        &mut self,
        mut container: RunningContainer,
        health_monitor: Option<HealthMonitor>,
        listening: impl Future<Output = ()>,
        network_sender: watch::Sender<NetworkState>,
        shim_error_sender: watch::Sender<String>,
    ) {
        let mut networks = container.networks.clone();
        let mut shim_error = container.shim_error.clone();
        let (health_sender, mut health) =
            watch::channel(HealthReport { health: ContainerHealth::Starting, failure: String::new() });
        let is_standalone = self.record.is_some();
        let health_assignment = self.assignment.clone();
        let monitored_since = Instant::now();
        let tries_files = self.worker.find_file_suspicion(self.id) == FileSuspicion::Inherited;
        let survives_start = move || {
            if tries_files {
                return monitored_since.elapsed() < FILE_TRIAL;
            }
            health_assignment.borrow().task.as_ref().is_some_and(|task| task.survives_unhealthy_start)
        };
        let worker = self.worker.clone();
        let runtime = self.worker.components.runtime.clone();
        let id = self.id.to_string();
        let mut assignment = self.assignment.clone();
        let mut pauses = self.pauses.clone();
        // The networks are maintained in a separate Tokio task. As a branch of the loop below, this work
        // would be suspended while the loop handles another event. It might hold a lock of the node's network
        // then, and block all other tasks.
        let network_worker = worker.clone();
        let task_id = self.id;
        let network_assignment = self.assignment.clone();
        let mut maintaining_networks = AbortOnDropHandle::new(tokio::spawn(async move {
            network_worker.maintain_networks(task_id, network_assignment, network_sender).await
        }));
        let mut watching_shim = pin!(watch_shim(runtime.clone(), self.id, shim_error_sender));
        let mut unhealthy =
            pin!(run_health_checks(health_monitor, is_standalone, survives_start, health_sender));
        let has_data = self.has_data_to_examine();
        let mut examination = pin!(tokio::time::sleep(MIN_EXAMINATION_PAUSE));
        let mut listening = pin!(listening);
        let mut exit = pin!(runtime.wait(&id));
        let watch_kills = |known, pause| Box::pin(wait_for_oom_kills(runtime.clone(), task_id, known, pause));
        let mut killed = watch_kills(container.oom_kills.count, Duration::ZERO);
        let mut stopping = pin!(Self::wait_until_stopping(&mut assignment));
        let mut shutting_down = pin!(Self::wait_for_shutdown_turn(self.id, worker.stop_later.subscribe()));
        // `return` only leaves this block, so the clean-up after it always runs.
        async {
            loop {
                tokio::select! {
                    exit = &mut exit => {
                        match exit {
                            Ok(exit) => self.set_exit(exit).await,
                            Err(error) => self.handle_runtime_error(&error).await,
                        }
                        return;
                    }
                    reason = &mut unhealthy => {
                        tracing::warn!(task = %self.id, reason, "stopping an unhealthy container");
                        self.suspect_files();
                        self.set_failure(reason, FailureCause::Unhealthy);
                        return self.stop().await;
                    }
                    () = &mut stopping => return,
                    // The machine shuts down. Containers stop before their dependencies.
                    () = &mut shutting_down => {
                        self.set_failure(SHUTDOWN_REASON.to_owned(), FailureCause::Node);
                        // A container that is paused for a live migration may already run on its new node.
                        // This copy must not run again, so it is killed without a grace period.
                        if worker.is_held_for_move(self.id) {
                            return self.stop_with(StopSignal::Own(libc::SIGKILL), Duration::ZERO).await;
                        }
                        return self.stop().await;
                    }
                    ended = &mut maintaining_networks => match wharf_runtime::joining::take_result(ended).await {},
                    never = &mut watching_shim => match never {},
                    count = &mut killed => {
                        container.oom_kills.record(count, Instant::now());
                        self.update_status(&container);
                        killed = watch_kills(count, OOM_REPORT_INTERVAL);
                    }
                    () = sleep_until(container.oom_kills.expires) => {
                        container.oom_kills.expire();
                        self.update_status(&container);
                    }
                    () = &mut examination, if has_data => {
                        let pause = Box::pin(self.report_data(monitored_since.elapsed())).await;
                        examination.as_mut().reset(tokio::time::Instant::now() + pause);
                    }
                    () = &mut listening, if container.awaited_port.is_some() => {
                        container.awaited_port = None;
                        self.update_status(&container);
                    }
                    Ok(()) = networks.changed() => {
                        self.store_addresses(&networks.borrow_and_update());
                        self.update_status(&container);
                    }
                    Ok(()) = shim_error.changed() => self.update_status(&container),
                    Ok(()) = health.changed() => {
                        let HealthReport { health, failure } = health.borrow_and_update().clone();
                        container.set_failure(health, failure);
                        self.report_health(health, &container);
                        self.announce().await;
                    }
                    Some(request) = self.requests.recv() => {
                        self.handle_request(request).await;
                        if self.observed.container != ObservedContainer::Running {
                            return;
                        }
                    }
                    Ok(()) = pauses.changed() => {
                        let paused = self.is_paused().await;
                        if paused != container.paused {
                            container.paused = paused;
                            self.update_status(&container);
                        }
                    }
                }
            }
        }
        .await;
        // The runner may release the container's network next, so no change of it may be in progress.
        maintaining_networks.abort();
        let _ = maintaining_networks.await;
    }

    /// Returns the monitor for the container's health check, if it has one.
    fn health_monitor(&self, started: &Started) -> Option<HealthMonitor> {
        let check = self.prepared.as_ref()?.health.clone()?;
        // An earlier agent process may have checked the container.
        let health = match &self.record {
            Some(record) if record.is_from(started) => record.state.health,
            // A task with a health check is reported as running only once it is healthy.
            None if self.observed.state >= Some(TaskState::Running) => Some(ContainerHealth::Healthy),
            None if self.find_check_failure().is_some() => Some(ContainerHealth::Unhealthy),
            _ => None,
        };
        let log = self.worker.tasks.lock().get(&self.id).map(|entry| entry.health.clone());
        let task = self.assignment.borrow().task.clone();
        Some(HealthMonitor {
            runtime: self.worker.components.runtime.clone(),
            id: self.id.to_string(),
            check,
            started: started.started_at,
            health: health.unwrap_or(ContainerHealth::Starting),
            is_awaited: task.is_some_and(|task| task.is_awaited || self.worker.has_just_arrived(&task.stack)),
            pauses: self.pauses.clone(),
            log: log.unwrap_or_default(),
        })
    }

    /// Returns why the task is unhealthy, if its last status says so. An earlier agent process may have
    /// stored that status.
    fn find_check_failure(&self) -> Option<String> {
        let status = self.worker.components.reports.get(self.id)?;
        Some(status.check_failure).filter(|failure| !failure.is_empty())
    }

    /// Reports that the container has started. A task with a health check counts as running only once it is
    /// healthy. Standalone containers (of `docker run` or `docker create`), which have a record, count as
    /// running at once.
    fn report_start(&mut self, started: &Started, container: &RunningContainer, has_health_check: bool) {
        if self.record_start(started, has_health_check) {
            self.set_status(container.status(TaskState::Running));
            self.worker.update_links(self.id);
            self.answer_start_waiters();
            return;
        }
        let state = if has_health_check { TaskState::Starting } else { TaskState::Running };
        self.report(Status { at: to_timestamp(started.started_at), ..container.status(state) });
        // After a restart of the agent, `report` ignores a state that the task had reached before. But the
        // message or the pause may have changed since then, so these are compared and reported separately.
        if let (Some(state), Some(last)) = (self.observed.state, self.worker.components.reports.get(self.id))
        {
            let current = container.status(state);
            if (last.paused, &last.message) != (current.paused, &current.message) {
                self.set_status(current);
            }
        }
    }

    /// Reports a change of the container's health. The task of a service counts as running once it is
    /// healthy. It only gets here as unhealthy before that, and then stays `Starting`.
    fn report_health(&mut self, health: ContainerHealth, container: &RunningContainer) {
        match &mut self.record {
            Some(record) => {
                record.state.health = Some(health);
                self.set_status(container.status(TaskState::Running));
            }
            None if health == ContainerHealth::Healthy => self.report(container.status(TaskState::Running)),
            None => self.update_status(container),
        }
    }

    /// Reports changed properties of the container. The state of the task stays.
    fn update_status(&mut self, container: &RunningContainer) {
        if let Some(state) = self.observed.state {
            self.set_status(container.status(state));
        }
    }

    /// Stores the task's addresses for the next start of the agent.
    fn store_addresses(&mut self, networks: &NetworkState) {
        let Some(prepared) = &mut self.prepared else { return };
        prepared.addresses.clone_from(&networks.addresses);
        if let Err(error) = prepared.save(&self.worker.components.node_config.task_dir(self.id)) {
            tracing::warn!(task = %self.id, %error, "cannot store the addresses of a task");
        }
    }

    /// Returns whether the container's processes are paused. Returns false if the container has ended:
    /// `monitor` waits for its end and handles it.
    async fn is_paused(&self) -> bool {
        let live = self.worker.components.runtime.inspect(&self.id.to_string()).await;
        live.is_ok_and(|live| live.paused)
    }
}

/// Runs health checks, and sends changes of the container's health. Returns the reason when the container has
/// to be stopped as unhealthy. Never returns without a monitor. These containers go on, as in Docker:
///
/// * standalone containers
/// * containers that were never healthy, while `survives_start` returns true. A slow first start, such as
///   one with a migration, would otherwise never come to an end.
async fn run_health_checks(
    monitor: Option<HealthMonitor>,
    is_standalone: bool,
    survives_start: impl Fn() -> bool,
    changes: watch::Sender<HealthReport>,
) -> String {
    let Some(monitor) = monitor else { return std::future::pending().await };
    let mut was_healthy = monitor.health == ContainerHealth::Healthy;
    let mut sent_at = Instant::now();
    let on_result = move |health: ContainerHealth, reason: &str| {
        // This happens once, so it costs one write on the controllers.
        if health == ContainerHealth::Starting {
            if !is_standalone {
                let failure = format!("{}{reason}", TaskStatus::FAILED_CHECK);
                changes.send_replace(HealthReport { health, failure });
            }
            return None;
        }
        was_healthy |= health == ContainerHealth::Healthy;
        let mut failure = String::new();
        if health == ContainerHealth::Unhealthy && !is_standalone {
            failure = format!("unhealthy: {reason}");
            if was_healthy || !survives_start() {
                return Some(failure);
            }
        }
        let last = changes.borrow().clone();
        if last.health != health || (last.failure != failure && sent_at.elapsed() >= CHECK_OUTPUT_INTERVAL) {
            sent_at = Instant::now();
            changes.send_replace(HealthReport { health, failure });
        }
        None
    };
    monitor.run(on_result).await
}

/// Waits for `pause`, and then until the kernel has killed another number of processes than `known`.
async fn wait_for_oom_kills(
    runtime: Arc<dyn ContainerRuntime>,
    task: TaskId,
    known: u32,
    pause: Duration,
) -> u32 {
    tokio::time::sleep(pause).await;
    runtime.wait_for_oom_kills(&task.to_string(), known).await
}

/// Waits until a time, or for ever without one.
async fn sleep_until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time.into()).await,
        None => std::future::pending().await,
    }
}

/// Probes a container's shim, and sends its error when that changes; an empty string if it answers. Never
/// returns.
async fn watch_shim(
    runtime: Arc<dyn ContainerRuntime>,
    task: TaskId,
    shim_error: watch::Sender<String>,
) -> Infallible {
    let id = task.to_string();
    loop {
        let reason = match runtime.probe(&id).await {
            Err(error @ RuntimeError::Hung(_)) => error.to_string(),
            // Other errors mean that the container has ended or cannot be inspected. `monitor` handles them
            // when it waits for the end.
            _ => String::new(),
        };
        shim_error.send_if_modified(|current| {
            let is_new = *current != reason;
            if is_new {
                if reason.is_empty() {
                    tracing::info!(%task, "the container's shim answers again");
                } else {
                    tracing::warn!(%task, reason, "the container's shim does not answer");
                }
                *current = reason;
            }
            is_new
        });
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

//! Presents a task of the cluster as a Docker container. There are three kinds:
//!
//! * A standalone container was created through Docker's API. It exists until it is removed, and can be
//!   started again.
//! * A container of `wharf run` ends with its program.
//! * A task of a service has the name and the labels that it would have in Docker Swarm. If the service
//!   follows Docker Compose, the task also has its `container_name` and Compose's labels.
//!
//! Each container of the first two kinds is stored as a service with a single task, in the stack `run`. The
//! container `web` is the service `run/web`. If it was created at the Docker socket of the node `a1`, it is
//! `run/web@a1`, and only that socket shows it as `web`.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, OnceLock},
    time::Duration,
};

use wharf_model::{
    ContainerPhase, INGRESS_NETWORK, RUN_STACK, TaskState,
    ids::{NodeId, ServiceId, TaskId},
    local_name::shown_name,
};
use wharf_proto::{
    display::{UNKNOWN_STATE, describe_unknown_status},
    v1,
};

use super::{
    compose_names,
    definition::{Definition, Summary, join_words},
};
use crate::{
    engine::Scope,
    error::ApiError,
    ids,
    local_names::mark_project,
    swarm::{SwarmTask, read_image_name},
    times,
};

/// Container of the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Container {
    pub(crate) task: v1::Task,
    /// Service that defines the container. It is empty if the container comes from a list. `task.listed` then
    /// has the part of the service that lists show.
    pub(crate) service: Arc<v1::Service>,
    /// True if the request came through the socket of the container's node, which shows names without
    /// `@node`.
    pub(crate) is_local: bool,
    /// Cached results of [`Container::id`] and [`Container::summary`], which are needed several times for
    /// each container of a list.
    pub(crate) id: OnceLock<String>,
    pub(crate) summary: OnceLock<Summary>,
}

/// State of a container, as Docker names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Created,
    Running,
    Paused,
    Restarting,
    Removing,
    Exited,
}

impl Status {
    /// Returns the name of the state.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Status::Created => "created",
            Status::Running => "running",
            Status::Paused => "paused",
            Status::Restarting => "restarting",
            Status::Removing => "removing",
            Status::Exited => "exited",
        }
    }

    /// Returns whether the container counts as running. A container that will be restarted does.
    pub(crate) fn is_running(self) -> bool {
        self.has_process() || self == Status::Restarting
    }

    /// Returns whether the container's program has started and not exited.
    pub(crate) fn has_process(self) -> bool {
        matches!(self, Status::Running | Status::Paused)
    }
}

/// Spec of a container whose service was not read.
static EMPTY_SPEC: LazyLock<v1::ContainerSpec> = LazyLock::new(v1::ContainerSpec::default);

impl Container {
    /// Creates a container that clients of an endpoint see.
    pub(crate) fn new(scope: &Scope, task: v1::Task, service: Arc<v1::Service>) -> Self {
        Container { task, service, is_local: *scope != Scope::Cluster, ..Container::default() }
    }

    /// Returns Docker's id.
    pub(crate) fn id(&self) -> String {
        self.id.get_or_init(|| ids::container_id(self.task_id())).clone()
    }

    /// Returns the id of the task, or 0 if the task has no valid id.
    pub(crate) fn task_id(&self) -> TaskId {
        self.task.id.parse().unwrap_or(TaskId(0))
    }

    /// Returns the name without a leading slash.
    pub(crate) fn name(&self) -> String {
        if self.task.container_name.is_empty() {
            self.unique_name()
        } else {
            self.task.container_name.clone()
        }
    }

    /// Returns all names with a leading slash, the result of [`Container::name`] first.
    pub(crate) fn list_names(&self) -> Vec<String> {
        let mut names = vec![format!("/{}", self.name())];
        if !self.task.container_name.is_empty() {
            names.push(format!("/{}", self.unique_name()));
        }
        names
    }

    /// Returns the name that no other container has, unlike a `container_name`. For the task of a service,
    /// this is the name that it has in a swarm.
    pub(crate) fn unique_name(&self) -> String {
        if let Some(name) = self.run_name() {
            return self.shown_name(name).to_owned();
        }
        self.to_swarm_task().name()
    }

    /// Returns the values from which a swarm derives the name and labels of a task. Missing ids are 0, such
    /// as the node of a task that is not placed yet.
    fn to_swarm_task(&self) -> SwarmTask<'_> {
        SwarmTask {
            service: &self.task.service,
            service_id: self.task.service_id.parse().unwrap_or(ServiceId(0)),
            id: self.task_id(),
            slot: self.task.slot,
            node: self.task.node_id.parse().unwrap_or(NodeId(0)),
        }
    }

    /// Returns the name that clients see for the container or one of its networks and volumes: `web@a1` is
    /// `web` at the socket of the node `a1`.
    pub(crate) fn shown_name<'a>(&self, name: &'a str) -> &'a str {
        if self.is_local { shown_name(name, &self.task.node) } else { name }
    }

    /// Returns the name of a container of `docker run` or `wharf run` within the stack `run`: `web@a1` for
    /// the service `run/web@a1`. Returns `None` for tasks of ordinary services.
    pub(crate) fn run_name(&self) -> Option<&str> {
        self.task.service.strip_prefix(RUN_STACK)?.strip_prefix('/')
    }

    /// Returns whether the container was created with Docker's API: it exists until it is removed, and can be
    /// started again. Containers of `wharf run` and tasks of services end with their program.
    pub(crate) fn is_standalone(&self) -> bool {
        self.spec().lifecycle.is_some()
    }

    /// Rejects an action that is only possible for standalone containers.
    pub(crate) fn require_standalone(&self, action: &str) -> Result<(), ApiError> {
        if self.is_standalone() {
            return Ok(());
        }
        Err(ApiError::conflict(format!(
            "cannot {action} container {}: it belongs to {}, which the cluster manages; see wharf describe service {}",
            self.name(),
            self.task.service,
            self.task.service
        )))
    }

    /// Returns the template from which the task was created.
    pub(crate) fn template(&self) -> Option<&v1::TaskTemplate> {
        let version = self.service.history.iter().find(|version| version.version == self.task.template);
        // The history of a standalone container omits its only template, which the current spec has.
        let current = || self.service.spec.as_ref()?.template.as_ref();
        version.and_then(|version| version.template.as_ref()).or_else(current)
    }

    /// Returns the settings of the container, from the list entry if there is one, and otherwise from the
    /// template.
    pub(crate) fn spec(&self) -> &v1::ContainerSpec {
        let listed = self.task.listed.as_ref().and_then(|listed| listed.spec.as_ref());
        listed.or_else(|| self.template()?.container.as_ref()).unwrap_or(&EMPTY_SPEC)
    }

    /// Returns the settings that a client of Docker requested, combined with the settings of the image.
    /// Returns `None` if no client of Docker created the container, or if it comes from a list: lists contain
    /// only the [`Summary`].
    pub(crate) fn definition(&self) -> Option<Definition> {
        Definition::decode(&self.spec().lifecycle.as_ref()?.request)
    }

    /// Returns the part of the settings that lists show.
    pub(crate) fn summary(&self) -> &Summary {
        self.summary.get_or_init(|| self.decode_summary())
    }

    /// Returns the summary that was stored when a client of Docker created the container. For other
    /// containers, derives it from the spec.
    fn decode_summary(&self) -> Summary {
        let stored = self.spec().lifecycle.as_ref();
        if let Some(summary) = stored.and_then(|lifecycle| serde_json::from_slice(&lifecycle.summary).ok()) {
            return summary;
        }
        let spec = self.spec();
        // `posted` is the service as a client of Docker's swarm API sent it. It has the name of the image as
        // the user wrote it.
        let posted = match (&self.task.listed, &self.service.spec) {
            (Some(listed), _) => listed.posted.as_str(),
            (None, Some(service)) => &service.posted,
            (None, None) => "",
        };
        let words = spec.entrypoint.iter().chain(&spec.command).flat_map(|list| list.items.iter());
        Summary {
            image: read_image_name(&spec.image, posted),
            image_id: String::new(),
            command: join_words(words.map(String::as_str)),
            network_mode: spec.network_mode.clone(),
            ports: Vec::new(),
        }
    }

    /// Returns the name of the image, as the user wrote it.
    pub(crate) fn image(&self) -> String {
        self.summary().image.clone()
    }

    /// Returns the labels. Tasks of services have the labels that a swarm adds.
    pub(crate) fn labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.spec().labels.clone();
        if let Some(name) = self.run_name() {
            // A Compose project that was created at another endpoint is shown with its origin: `shop@a1`.
            mark_project(name, self.is_local, &mut labels);
            return labels;
        }
        labels.extend(
            self.to_swarm_task().list_labels().into_iter().map(|(key, value)| (key.to_owned(), value)),
        );
        for (key, value) in compose_names::list_labels(self) {
            // A label of the user has precedence.
            labels.entry(key).or_insert(value);
        }
        labels
    }

    /// Returns the name of the state that clients see.
    pub(crate) fn show_state(&self) -> &'static str {
        if self.is_out_of_reach() { UNKNOWN_STATE } else { self.status().name() }
    }

    /// Returns whether the container has run when its node has last reported, and may have ended since.
    pub(crate) fn is_out_of_reach(&self) -> bool {
        self.task.is_out_of_reach() && self.is_running()
    }

    /// Returns the last reported state. Checks use it, because a container that is out of reach may still
    /// run.
    pub(crate) fn status(&self) -> Status {
        // Only containers of `docker run` and `wharf run` are shown as being removed. The tasks of an
        // ordinary service that is being removed show their own state until they have stopped.
        let is_removing =
            self.service.removing || self.task.listed.as_ref().is_some_and(|listed| listed.removing);
        if is_removing && self.run_name().is_some() {
            return Status::Removing;
        }
        let running = if self.task.paused { Status::Paused } else { Status::Running };
        // Only standalone containers have a phase. For others, the state of the task counts.
        match &self.task.container {
            Some(container) => match container.phase() {
                Some(ContainerPhase::Running) => running,
                Some(ContainerPhase::Restarting) => Status::Restarting,
                Some(ContainerPhase::Exited) => Status::Exited,
                Some(ContainerPhase::Created) | None => Status::Created,
            },
            None if self.task.is_starting_or_running() => running,
            None if self.task.state().is_some_and(TaskState::is_final) => Status::Exited,
            None => Status::Created,
        }
    }

    /// Returns whether the program runs, or will be restarted.
    pub(crate) fn is_running(&self) -> bool {
        self.status().is_running()
    }

    /// Returns the addresses in networks that clients see.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &v1::TaskAddress> {
        self.task.addresses.iter().filter(|address| self.shows_network(&address.network))
    }

    /// Returns whether clients see a network of the container. Standalone containers hide the ingress
    /// network, which publishes ports on every node: in a swarm, only tasks of services have it.
    pub(crate) fn shows_network(&self, name: &str) -> bool {
        name != INGRESS_NETWORK || !self.is_standalone()
    }

    /// Returns the result of the health check: `starting`, `healthy` or `unhealthy`. Returns an empty string
    /// without a check, for tasks of services, and for a container that is out of reach.
    pub(crate) fn health(&self) -> &str {
        if self.is_out_of_reach() {
            return "";
        }
        self.task.container.as_ref().map_or("", |container| &container.health)
    }

    /// Returns the time of the last exit in milliseconds, or 0.
    pub(crate) fn finished(&self) -> u64 {
        match &self.task.container {
            Some(container) => container.finished.unwrap_or(0),
            None if self.status() == Status::Exited => self.task.since,
            None => 0,
        }
    }

    /// Returns the exit code of the last exit, as Docker reports it.
    pub(crate) fn exit_code(&self) -> i32 {
        self.task.exit_code.unwrap_or(0)
    }

    /// Describes the state as `docker ps` does: `Up 2 minutes (healthy)`. `now` is in nanoseconds.
    pub(crate) fn describe_status(&self, now: u64) -> String {
        let since = |millis: u64| {
            times::describe_duration(Duration::from_nanos(
                now.saturating_sub(millis.saturating_mul(1_000_000)),
            ))
        };
        let up = || format!("Up {}", since(self.task.started.unwrap_or(self.task.since)));
        match self.status() {
            _ if self.is_out_of_reach() => describe_unknown_status(&self.task),
            Status::Created => "Created".to_owned(),
            Status::Removing => "Removal In Progress".to_owned(),
            Status::Paused => format!("{} (Paused)", up()),
            Status::Running => match self.health() {
                "" => up(),
                "starting" => format!("{} (health: starting)", up()),
                health => format!("{} ({health})", up()),
            },
            Status::Restarting => format!("Restarting ({}) {} ago", self.exit_code(), since(self.finished())),
            Status::Exited => format!("Exited ({}) {} ago", self.exit_code(), since(self.finished())),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a standalone container, which a service of the stack `run` defines.
    pub(in crate::containers) fn container(name: &str, phase: &str) -> Container {
        let spec =
            v1::ContainerSpec { lifecycle: Some(v1::Lifecycle::default()), ..v1::ContainerSpec::default() };
        let template = v1::TaskTemplate { container: Some(spec), ..v1::TaskTemplate::default() };
        let state = v1::ContainerState { phase: phase.to_owned(), ..v1::ContainerState::default() };
        Container {
            task: v1::Task {
                id: "1x".to_owned(),
                name: format!("run/{name}.1"),
                service: format!("run/{name}"),
                service_id: "1w".to_owned(),
                state: "running".to_owned(),
                container: Some(state),
                ..v1::Task::default()
            },
            service: Arc::new(v1::Service {
                id: "1w".to_owned(),
                name: format!("run/{name}"),
                stack: "run".to_owned(),
                spec: Some(v1::ServiceSpec { template: Some(template), ..v1::ServiceSpec::default() }),
                ..v1::Service::default()
            }),
            ..Container::default()
        }
    }

    #[test]
    fn states_are_described_as_by_docker() {
        const SECOND: u64 = 1_000_000_000;
        let now = 1_000_000 * SECOND;
        let describe = |phase: &str, change: fn(&mut v1::Task)| {
            let mut container = container("web", phase);
            container.task.started = Some((now - 120 * SECOND) / 1_000_000);
            if let Some(state) = &mut container.task.container {
                state.finished = Some((now - 5 * SECOND) / 1_000_000);
            }
            change(&mut container.task);
            container.describe_status(now)
        };
        assert_eq!(describe("created", |_| ()), "Created");
        assert_eq!(describe("running", |_| ()), "Up 2 minutes");
        assert_eq!(describe("running", |task| task.paused = true), "Up 2 minutes (Paused)");
        let health = |task: &mut v1::Task| {
            if let Some(state) = &mut task.container {
                "healthy".clone_into(&mut state.health);
            }
        };
        assert_eq!(describe("running", health), "Up 2 minutes (healthy)");
        assert_eq!(describe("exited", |task| task.exit_code = Some(137)), "Exited (137) 5 seconds ago");
        assert_eq!(describe("restarting", |task| task.exit_code = Some(1)), "Restarting (1) 5 seconds ago");
    }

    #[test]
    fn tasks_of_services_appear_as_in_a_swarm() {
        let task = v1::Task {
            id: "2".to_owned(),
            name: "shop/web.3".to_owned(),
            service: "shop/web".to_owned(),
            service_id: "1".to_owned(),
            slot: 3,
            state: "failed".to_owned(),
            ..v1::Task::default()
        };
        let container = Container { task, ..Container::default() };
        assert_eq!(container.name(), format!("shop_web.3.{}", ids::swarm_id(2)));
        let labels = container.labels();
        assert_eq!(labels["com.docker.swarm.service.name"], "shop_web");
        assert_eq!(labels["com.docker.swarm.service.id"], ids::swarm_id(1));
        assert!(container.status() == Status::Exited && container.require_standalone("start").is_err());
    }
}

//! Services: versioned specs of the containers that the cluster runs.
//!
//! A *run* is a service for the single container of `wharf run` or `docker run`. The runs of a job, by a
//! schedule or on request, are something else, and are stored as `Execution`s.

use super::{
    allowed_sources::AllowedSources,
    authority::Author,
    canary::Canary,
    dependency::Dependency,
    image_updates::{ImageHistory, ImagePolicy},
    image_volume::ImageMount,
    is_default,
    rollout::{Order, Rollout, RolloutState, UpdateConfig},
    schedule::{Execution, ExecutionState, Schedule},
    task::{Slot, Task},
    template::TaskTemplate,
};
use crate::{
    error::InvalidValue,
    ids::{ServiceId, Timestamp},
    planted_bugs::{self, Bug},
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
    sync::Arc,
};

/// Full name of a service, `stack/service`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServiceName {
    /// Name of the stack.
    pub stack: Arc<str>,
    /// Name within the stack.
    pub service: Arc<str>,
}

impl ServiceName {
    /// Creates the name of `service` in `stack`.
    #[must_use]
    pub fn new(stack: &str, service: &str) -> Self {
        ServiceName { stack: stack.into(), service: service.into() }
    }
}

impl fmt::Display for ServiceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Without `write!`, lists of thousands of objects take noticeably less time.
        f.write_str(&self.stack)?;
        f.write_str("/")?;
        f.write_str(&self.service)
    }
}

impl FromStr for ServiceName {
    type Err = InvalidValue;
    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        match text.split_once('/') {
            Some((stack, service)) if !stack.is_empty() && !service.is_empty() && !service.contains('/') => {
                Ok(ServiceName::new(stack, service))
            }
            _ => Err(InvalidValue(format!("\"{text}\" is not a service's name: write stack/service"))),
        }
    }
}

/// Declared settings of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceSpec {
    /// Mode: the number of tasks, and whether they are to complete.
    pub mode: Mode,
    /// Labels of the service.
    pub labels: BTreeMap<String, String>,
    /// Template of the tasks. A change replaces the tasks.
    pub template: TaskTemplate,
    /// Settings for updates.
    pub update: UpdateConfig,
    /// Settings for rollbacks.
    pub rollback: UpdateConfig,
    /// Facts of the Compose file that decide whether a release is rolled back.
    #[serde(skip_serializing_if = "is_default")]
    pub rollback_hints: super::RollbackHints,
    /// Set if an update begins with canaries.
    #[serde(skip_serializing_if = "is_default")]
    pub canary: Option<Canary>,
    /// Addresses under which other services reach this one: a virtual IP, or the addresses of its tasks.
    pub endpoint_mode: EndpointMode,
    /// Set if the cluster chooses the number in `mode` by the load.
    #[serde(skip_serializing_if = "is_default")]
    pub scale: Option<Box<super::ScalePolicy>>,
    /// True if a connection to a port that is published on every node goes to a task on the node that
    /// accepted the connection, if that node has a task of the service.
    #[serde(skip_serializing_if = "is_default")]
    pub local_traffic: bool,
    /// True for [`TrafficPolicy::Near`]. Stored data has only the flag above, so each policy has its own.
    #[serde(skip_serializing_if = "is_default")]
    pub near_traffic: bool,
    /// Addresses that may connect to its published ports. They are not in the template, so that a change
    /// replaces no task and a rollback does not remove them.
    #[serde(skip_serializing_if = "is_default")]
    pub allowed_sources: AllowedSources,
    /// Origin of the template's restart policy.
    #[serde(skip_serializing_if = "is_default")]
    pub restart_origin: super::RestartOrigin,
    /// Set if the service is a run.
    #[serde(skip_serializing_if = "is_default")]
    pub run: Option<Run>,
    /// Services of the same stack that this service waits for, by their name within the stack.
    #[serde(skip_serializing_if = "is_default")]
    pub depends_on: BTreeMap<String, Dependency>,
    /// Settings (JSON) that a client of Docker's API has sent, and that Wharf would return in another form.
    /// They are kept so that the client reads back what it wrote. Empty unless such a client manages the
    /// service.
    // Stored under this name, so that other versions can read the field.
    #[serde(rename = "posted", skip_serializing_if = "is_default")]
    pub docker_settings: String,
    /// Times at which a job is executed; `None` if it is executed when it is created or changed.
    #[serde(skip_serializing_if = "is_default")]
    pub schedule: Option<Schedule>,
    /// Service of the same stack whose labels declare this job. The job is removed with it.
    #[serde(skip_serializing_if = "is_default")]
    pub declared_by: Option<String>,
    /// Environment variables that a user sets for each run of a job. Such a job runs only on request, with
    /// one slot for each run.
    #[serde(skip_serializing_if = "is_default")]
    pub parameters: BTreeSet<String>,
    /// Set if the service follows new images.
    #[serde(skip_serializing_if = "is_default")]
    pub image_policy: Option<Box<ImagePolicy>>,
    /// Writer of the last change.
    #[serde(skip_serializing_if = "is_default")]
    pub author: Author,
}

impl ServiceSpec {
    /// Returns the tasks that nodes prefer.
    #[must_use]
    pub fn traffic_policy(&self) -> TrafficPolicy {
        if self.near_traffic {
            TrafficPolicy::Near
        } else if self.local_traffic {
            TrafficPolicy::Local
        } else {
            TrafficPolicy::Cluster
        }
    }

    /// Returns whether this is a job that runs by a schedule or on request, instead of when it is created or
    /// changed.
    #[must_use]
    pub fn has_runs(&self) -> bool {
        self.schedule.is_some() || !self.parameters.is_empty()
    }

    /// Returns the schedule, unless the job is suspended or has no replicas.
    #[must_use]
    pub fn active_schedule(&self) -> Option<&Schedule> {
        let has_replicas = !matches!(self.mode, Mode::ReplicatedJob { completions: 0, .. });
        self.schedule.as_ref().filter(|schedule| has_replicas && !schedule.suspended)
    }
}

/// Label of a service with the `container_name` of its Compose file. Only Docker's API shows this name. It is
/// not in the template, so that no task is replaced to get it.
pub const CONTAINER_NAME_LABEL: &str = "wharf.container_name";

/// Name of the stack that contains all runs. Users can no longer create a stack with this name, but may have
/// one from an older version.
pub const RUN_STACK: &str = "run";

/// Returns whether the recorded `stack` of a volume or network means that a Compose file declares it. That is
/// not so for [`RUN_STACK`], which has no Compose file, although the volumes of runs may be recorded under
/// it.
#[must_use]
pub fn is_declared(stack: Option<&str>) -> bool {
    stack.is_some_and(|stack| stack != RUN_STACK)
}

/// Settings of a run: a service with a single task, which gets no successor. `wharf run` and Docker's API
/// create runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// True if the service is removed when its task has ended, or its container has exited.
    pub remove: bool,
    /// True if it was created at the Docker socket of its node instead of by a client of the cluster. The
    /// node gets no credentials of the cluster for it.
    // Stored under this name, so that other versions can read the field.
    #[serde(rename = "local", skip_serializing_if = "is_default")]
    pub created_by_node_user: bool,
    /// True if it is a *one-off*: it has the settings of a stack's service, as with `docker compose run`. The
    /// labels of its spec name that service.
    #[serde(skip_serializing_if = "is_default")]
    pub is_one_off: bool,
}

/// Number of tasks of a service, and whether they are to complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Runs a fixed number of tasks on any nodes.
    Replicated {
        /// Number of tasks.
        replicas: u32,
    },
    /// Runs a task on every suitable node.
    Global,
    /// Runs tasks until a given number has completed.
    ReplicatedJob {
        /// Number of tasks that must complete.
        completions: u32,
        /// Number of tasks that may run at the same time; 0 means all.
        concurrent: u32,
    },
    /// Runs a task on every suitable node until it has completed.
    GlobalJob,
}

impl Default for Mode {
    fn default() -> Self {
        Mode::Replicated { replicas: 1 }
    }
}

impl Mode {
    /// Returns whether the tasks are to complete.
    #[must_use]
    pub fn is_job(self) -> bool {
        matches!(self, Mode::ReplicatedJob { .. } | Mode::GlobalJob)
    }

    /// Returns whether the service has a task on every suitable node.
    #[must_use]
    pub fn is_global(self) -> bool {
        matches!(self, Mode::Global | Mode::GlobalJob)
    }
}

/// Addresses under which other services reach a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndpointMode {
    /// Virtual IP of the service.
    #[default]
    Vip,
    /// Addresses of its tasks.
    Dnsrr,
}

/// Tasks that a node prefers for the connections to a service (`x-wharf-traffic`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrafficPolicy {
    /// All tasks get the same share.
    #[default]
    Cluster,
    /// Published ports lead to the node's own tasks, if it has any.
    Local,
    /// Published ports, virtual IPs, names and routes lead to the node's own tasks, or else to those of its
    /// site, or else to all.
    Near,
}

/// Service as stored by the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Id of the service.
    pub id: ServiceId,
    /// Full name.
    pub name: ServiceName,
    /// Version, which grows with each change. Clients send the version that they expect.
    pub version: u64,
    /// Declared settings. `spec.template` equals the template of `template_version`.
    pub spec: Arc<ServiceSpec>,
    /// Version of the template that tasks should run. After a rollback, `templates` has newer versions.
    // Stored under this name, so that other versions can read the field.
    #[serde(rename = "template")]
    pub template_version: u64,
    /// Templates by version: the templates that tasks run, and some older ones for rollbacks.
    pub templates: OrdMap<u64, TemplateVersion>,
    /// Current or last rollout.
    pub rollout: Option<Rollout>,
    /// Last change of the template.
    #[serde(default, skip_serializing_if = "is_default")]
    pub change: super::ChangeRecord,
    /// Reasons why tasks have no node, by template version.
    pub unplaced: OrdMap<u64, Arc<str>>,
    /// Versions in `unplaced` whose tasks only wait for a dependency.
    #[serde(default, skip_serializing_if = "is_default")]
    pub waits: Vec<u64>,
    /// True if the service is being removed. It is deleted once its tasks have stopped.
    pub removing: bool,
    /// True if the service's anonymous volumes are removed together with it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub removes_volumes: bool,
    /// Set while a person has stopped the service. See `State::is_stopped`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop: Option<super::Stop>,
    /// Image that the service had when the cluster began to record whether a file names a digest, or that
    /// an old client has applied. For this image that is unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image_before_pins: Option<String>,
    /// Database ports of the container that were open to everybody before an upgrade or an adoption. They
    /// stay open until the service names its clients.
    #[serde(default, skip_serializing_if = "is_default")]
    pub inherited_ports: BTreeSet<u16>,
    /// Creation time.
    pub created: Timestamp,
    /// Time of the last change of the spec, or of the start of the removal.
    pub updated: Timestamp,
    /// Results of the checks for new images.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image_history: Arc<ImageHistory>,
    /// Changes of the number of tasks by the load.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scaling: Arc<super::ScalingHistory>,
    /// Latest executions of a job with a schedule or with parameters, oldest first.
    #[serde(default, skip_serializing_if = "is_default")]
    pub executions: Vec<Execution>,
    /// Time up to which the schedule is handled. An execution that was due by then does not start any more,
    /// so none starts twice.
    #[serde(default, skip_serializing_if = "is_default")]
    pub handled_until: Timestamp,
    /// Index of the volumes whose `image_mount` names this service, by slot and name.
    #[serde(skip)]
    pub image_volumes: OrdMap<Slot, BTreeMap<Arc<str>, Arc<ImageMount>>>,
}

impl Service {
    /// Returns the execution of a job with a schedule that has not ended. There is at most one.
    #[must_use]
    pub fn running_execution(&self) -> Option<&Execution> {
        self.executions.iter().find(|execution| execution.state == ExecutionState::Running)
    }

    /// Returns the execution to which a task belongs, if that is still kept.
    #[must_use]
    pub fn find_execution(&self, task: &Task) -> Option<&Execution> {
        self.executions.iter().rfind(|execution| execution.has_begun_for(task))
    }

    /// Returns whether this is a job that the labels of `other` declare.
    #[must_use]
    pub fn is_declared_by(&self, other: &Service) -> bool {
        self.name.stack == other.name.stack && self.spec.declared_by.as_deref() == Some(&*other.name.service)
    }

    /// Returns the settings for replacing tasks now: those for rollbacks during and after a rollback, else
    /// those for updates.
    #[must_use]
    pub fn active_update_config(&self) -> &UpdateConfig {
        let is_rollback = self.rollout.as_ref().is_some_and(|rollout| {
            matches!(
                rollout.state,
                RolloutState::RollingBack | RolloutState::RollbackPaused | RolloutState::RolledBack
            )
        });
        if is_rollback { &self.spec.rollback } else { &self.spec.update }
    }

    /// Returns whether the tasks are being replaced because the cluster has chosen a new image.
    #[must_use]
    pub fn is_installing_image(&self) -> bool {
        let (Some(rollout), Some(installed)) = (&self.rollout, &self.image_history.installed) else {
            return false;
        };
        rollout.state == RolloutState::Updating
            && rollout.to == installed.template_version
            && rollout.started == installed.at
    }

    /// Returns whether the rollout of the service is paused until a user decides.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        let state = self.rollout.as_ref().map(|rollout| rollout.state);
        matches!(state, Some(RolloutState::Paused | RolloutState::RollbackPaused))
    }

    /// Returns whether tasks of both template versions run the same: the versions differ at most in their
    /// placement rules.
    #[must_use]
    pub fn has_equivalent_templates(&self, first: u64, second: u64) -> bool {
        first == second
            || match (self.templates.get(&first), self.templates.get(&second)) {
                (Some(first), Some(second)) => first.spec.runs_like(&second.spec),
                _ => false,
            }
    }

    /// Returns whether a task of the template version `old` keeps running while its successor of version
    /// `new` starts: the update's order is start-first or one of them is a canary, and at most one of the two
    /// writes data. Two tasks of a slot never write at the same time.
    #[must_use]
    pub fn starts_successor_first(&self, old: u64, new: u64) -> bool {
        let has_canary = self.is_canary_version(old) || self.is_canary_version(new);
        let wants_overlap = self.active_update_config().order == Order::StartFirst || has_canary;
        let both_write = || self.writes_data(old) && self.writes_data(new);
        // Tests activate this bug to prove that the simulation detects it.
        wants_overlap && (!both_write() || planted_bugs::is_active(Bug::WritersOverlap))
    }

    /// Returns the priority of all its tasks, also of those with an older template.
    #[must_use]
    pub fn priority(&self) -> i32 {
        self.spec.template.placement.priority
    }

    /// Returns whether the service is a run. No Compose file declares a run, so it stays when a stack of the
    /// same name as its own stack is updated or removed.
    #[must_use]
    pub fn is_run(&self) -> bool {
        self.spec.run.is_some()
    }

    /// Returns whether the service is a standalone container: a run that Docker's API has created, and whose
    /// program can be started again.
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        self.spec.template.container.is_standalone()
    }

    /// Returns whether tasks of a template version may change data that outlives them.
    #[must_use]
    pub fn writes_data(&self, version: u64) -> bool {
        let container = self.templates.get(&version).map(|template| &template.spec.container);
        container.is_some_and(|container| container.writes_data() || self.has_image_volumes(container))
    }

    /// Returns whether the steps of one template version also serve the other. A restart is no new version
    /// for them, as with `docker compose restart`.
    pub fn has_same_steps(&self, first: u64, second: u64) -> bool {
        let templates = self.templates.get(&first).zip(self.templates.get(&second));
        first == second || templates.is_some_and(|(first, second)| first.spec.has_same_settings(&second.spec))
    }

    /// Returns whether a template version has steps of `pre_start`.
    pub fn has_pre_start(&self, version: u64) -> bool {
        self.templates
            .get(&version)
            .is_some_and(|template| !template.spec.container.hooks.pre_start.is_empty())
    }

    /// Returns whether the service may have a task that leaves data to another service.
    pub fn may_leave_data(&self) -> bool {
        let mounts = &self.spec.template.container.mounts;
        self.templates.iter().any(|(version, template)| {
            (self.removing || template.spec.container.mounts != *mounts) && self.writes_data(*version)
        })
    }
}

/// Version of a service's template.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateVersion {
    /// Settings of the tasks.
    pub spec: Arc<TaskTemplate>,
    /// Writer of these settings.
    #[serde(default, skip_serializing_if = "is_default")]
    pub author: Author,
    /// Rules of the published ports when this version was last the current one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allowed_sources: AllowedSources,
    /// Route labels of the service that name the ports of this version's tasks. Empty if the service's
    /// present labels do.
    #[serde(default, skip_serializing_if = "is_default")]
    pub route_labels: BTreeMap<String, String>,
    /// Creation time.
    pub created: Timestamp,
}

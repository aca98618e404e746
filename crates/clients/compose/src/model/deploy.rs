//! Placement, resources and updates of a service.

use std::collections::BTreeMap;
use std::time::Duration;

use wharf_model::{
    Canary, EndpointMode, FailureAction, Order, Placement, Resources, RestartCondition, Schedule,
};

/// Section `deploy:` with its defaults and with the equivalent keys of the service (`restart`, `mem_limit`,
/// `mem_reservation`, `cpus`, `pids_limit`).
#[derive(Debug, Clone, PartialEq)]
pub struct Deploy {
    /// Service mode.
    pub mode: DeployMode,
    /// Number of tasks. It is always set in replicated modes, and never in global modes.
    pub replicas: Option<u32>,
    /// Limits and targets by which the cluster changes this number (`x-wharf-scale`).
    pub scale: Option<wharf_model::ScalePolicy>,
    /// Labels of the service. Labels of containers are in [`Service::container`](super::Service::container).
    pub labels: BTreeMap<String, String>,
    /// Limits and reservations of each task.
    pub resources: Resources,
    /// Reserved devices (`resources.reservations.devices`), including the devices of `gpus`.
    pub devices: Vec<DeviceRequest>,
    /// Rules for choosing nodes, without [`Service::platform`](super::Service::platform).
    pub placement: Placement,
    /// Restart policy. The default is the cluster's.
    pub restart_policy: Option<RestartPolicy>,
    /// Settings of updates. The default is the cluster's.
    pub update_config: Option<UpdateConfig>,
    /// Settings of rollbacks. The default is the cluster's.
    pub rollback_config: Option<UpdateConfig>,
    /// Settings of the first tasks of an update (`x-wharf-canary`).
    pub canary: Option<Canary>,
    /// Name resolution of the service.
    pub endpoint_mode: EndpointMode,
    /// Times at which a job runs (`x-wharf-schedule`, or the labels of swarm-cronjob).
    pub schedule: Option<Schedule>,
    /// Environment variables that a user sets for each run of a job (`x-wharf-parameters`).
    pub parameters: Vec<String>,
}

impl Default for Deploy {
    fn default() -> Self {
        Self {
            mode: DeployMode::Replicated,
            replicas: Some(1),
            scale: None,
            labels: BTreeMap::new(),
            resources: Resources::default(),
            devices: Vec::new(),
            placement: Placement::default(),
            restart_policy: None,
            update_config: None,
            rollback_config: None,
            canary: None,
            endpoint_mode: EndpointMode::Vip,
            schedule: None,
            parameters: Vec::new(),
        }
    }
}

/// Service mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DeployMode {
    /// Keeps a number of tasks running.
    #[default]
    Replicated,
    /// Keeps one task running on each eligible node.
    Global,
    /// Runs a number of tasks to completion.
    ReplicatedJob,
    /// Runs one task to completion on each eligible node.
    GlobalJob,
}

impl DeployMode {
    /// All modes with their names in Compose files.
    pub(crate) const KEYWORDS: [(&str, DeployMode); 4] = [
        ("replicated", DeployMode::Replicated),
        ("global", DeployMode::Global),
        ("replicated-job", DeployMode::ReplicatedJob),
        ("global-job", DeployMode::GlobalJob),
    ];

    /// Returns whether the mode runs one task per node and has no number of replicas.
    pub fn is_global(self) -> bool {
        matches!(self, DeployMode::Global | DeployMode::GlobalJob)
    }
}

/// Devices that a task requests.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeviceRequest {
    /// Provider of the devices, such as `nvidia` or `cdi`. If absent, any provider whose devices have the
    /// capabilities is used.
    pub driver: Option<String>,
    /// Number of devices. If absent, the task gets the devices in `ids`, or all devices if `ids` is empty.
    pub count: Option<u32>,
    /// Requested devices, by their names on the node.
    pub ids: Vec<String>,
    /// Required capabilities of each device, such as `gpu`.
    pub capabilities: Vec<String>,
    /// Thousandths of each device (`x-wharf-share`). If absent, the task gets whole devices.
    pub share: Option<u16>,
}

/// Rules for replacing a task that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RestartPolicy {
    /// Exits after which the task is replaced.
    pub condition: RestartCondition,
    /// Delay before the replacement. The default is the cluster's.
    pub delay: Option<Duration>,
    /// Largest number of restarts. Unlimited if absent.
    pub max_attempts: Option<u32>,
    /// Time window in which restarts are counted. Unlimited if absent.
    pub window: Option<Duration>,
}

/// Settings of updates or rollbacks. Absent keys have Docker's documented defaults.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct UpdateConfig {
    /// Number of tasks that are replaced at the same time. 0 means all.
    pub parallelism: u32,
    /// Delay between two batches.
    pub delay: Duration,
    /// Action after a failure. Without it, an update is rolled back, and a rollback pauses.
    pub failure_action: Option<FailureAction>,
    /// Time during which a failure of a new task counts as a failed update. The next batch waits for this
    /// time only if the user has set it, so an absent key stays `None` and does not become the default time.
    pub monitor: Option<Duration>,
    /// Accepted proportion of failed tasks, 0 to 1.
    pub max_failure_ratio: f64,
    /// Order of stopping and starting tasks.
    pub order: Order,
    /// Time that a new task has to become healthy (`x-wharf-start-deadline`).
    pub start_deadline: Option<Duration>,
}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            failure_action: None,
            monitor: None,
            max_failure_ratio: 0.0,
            order: Order::StopFirst,
            start_deadline: None,
        }
    }
}

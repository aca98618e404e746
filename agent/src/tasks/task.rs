//! A task as it is assigned to the agent, and the status that the agent reports.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use wharf_model::{
    AllowedSources, CSI_DIR, CSI_SOCKET, ContainerPhase, ContainerSpec, DesiredState, Exit, Hindrances,
    Lifecycle, NetworkMode, PublishedPort, Resources, RestartCondition, RestartPolicy, TaskState,
    ids::{TaskId, Timestamp},
};
use wharf_proto::{Invalid, convert, v1};
use wharf_replicated::command::ImageVolumeReport;

use crate::tasks::data::DataFindings;
use crate::tasks::lifecycle::ContainerRecord;

/// Number of digits of a container's id that are its default host name, as in Docker.
const SHORT_ID_LENGTH: usize = 12;
/// Shortest timeout for the *release* of a task: the confirmation that no node sends it new connections.
const MIN_RELEASE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

/// Returns how long a stopping task waits until no node sends it new connections. In a large network, the
/// leader asks for more than the usual 3 seconds.
#[must_use]
pub fn choose_release_timeout(task: &v1::AssignedTask) -> std::time::Duration {
    std::time::Duration::from_millis(task.release_timeout).max(MIN_RELEASE_TIMEOUT)
}

/// A task as a controller assigned it. Only `desired`, `awaits_release`, `release_timeout`, `drain`,
/// `moving`, `allowed_sources`, `holds_clients`, `survives_unhealthy_start`, `image_volumes` with their
/// mounts, the names and the networks in `container` may change later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskAssignment {
    /// Id of the task.
    pub id: TaskId,
    /// Name, such as `shop/web.3`.
    pub name: String,
    /// Name of the stack.
    pub stack: String,
    /// Full name of the service, such as `shop/web`.
    pub service: String,
    /// Id of the service.
    pub service_id: String,
    /// Slot of the task; 0 for a global service.
    pub slot: u32,
    /// State that the task should reach.
    pub desired: DesiredState,
    /// Spec of the container, or why it is not valid: such a task is rejected, without an effect on others.
    pub container: Result<ContainerSpec, Invalid>,
    /// Name of the image as a client of Docker wrote it in the service. The spec can name a copy in the
    /// cluster's registry.
    pub image_name: Option<String>,
    /// Limits and reservations of resources.
    pub resources: Resources,
    /// Options (`driver_opts`) of named volumes whose data is on a file server, another disk or in another
    /// directory, by the volumes' names.
    pub volume_options: BTreeMap<String, BTreeMap<String, String>>,
    /// Size limits of named volumes in bytes, by the volumes' names.
    pub volume_limits: BTreeMap<String, u64>,
    /// Volumes that belong to plugins, by name.
    pub plugin_volumes: BTreeMap<String, PluginVolume>,
    /// Names of the volumes that hold writable files of the stack's Compose project, if the cluster has
    /// already placed them on this node.
    pub placed_directories: Vec<String>,
    /// Volumes that are replicated to a standby node, or are going to be.
    pub standby_volumes: Vec<String>,
    /// Volumes of which this node has had data, so that it must not create them.
    pub existing_volumes: Vec<String>,
    /// For the targets of mounts: the number of the last time that a user accepted what this node has in
    /// place of their data. May change later. `None` if the controllers keep no records of data.
    pub accepted_data: Option<BTreeMap<String, u64>>,
    /// Treatment of the paths that only the image declares. Old stored assignments lack it.
    pub image_volumes: Option<ImageVolumePlan>,
    /// Full names of the services that this service depends on.
    pub depends_on: Vec<String>,
    /// Dependencies that have to run on this node before the task starts, after a reboot. May change.
    pub awaited_services: Vec<v1::AwaitedService>,
    /// The task's dependencies, if this node may start it after a reboot without controllers. May change.
    pub reboot_plan: Option<Vec<v1::AwaitedService>>,
    /// Tasks whose namespaces this one uses, by the names of their services within the stack. Sent under the
    /// name `hosts`.
    pub namespace_owners: BTreeMap<String, TaskId>,
    /// Full names of the devices that are reserved for the task.
    pub devices: Vec<String>,
    /// Set while the cluster is silent, because it was restored from a backup. May change.
    pub is_cluster_silent: bool,
    /// Set while the node's containers must reach nothing outside, and this one's network has no such filter.
    /// May change.
    pub would_escape_isolation: bool,
    /// Fixed addresses that the container gets itself, by the names of their networks. Applies from its next
    /// attachment.
    pub own_addresses: BTreeMap<String, Ipv4Addr>,
    /// Set if another task has run the steps of `pre_start`.
    pub skips_pre_start: bool,
    /// The container must not reach the metadata service of the machine's cloud. Applies from its next
    /// attachment.
    pub blocks_metadata: bool,
    /// Set if requests or a rollout may be waiting for the task to start. Its health is then checked often
    /// until a check passes.
    pub is_awaited: bool,
    /// Set while a release holds the task's clients back, so that its data can return without a loss.
    pub holds_clients: bool,
    /// Ports to which routes lead while the clients are held back; 0 for that of the image. May change.
    pub route_ports: Vec<u16>,
    /// Set if the task behaves as a container of Docker Compose, and not as a task of Swarm.
    pub follows_compose: bool,
    /// Set while other nodes may still send new connections to the task. A task that should stop waits until
    /// they no longer do, which is called its release.
    pub awaits_release: bool,
    /// Longest wait for that release.
    pub release_timeout: std::time::Duration,
    /// Time for which the task may finish the requests of proxies after its release.
    pub drain: std::time::Duration,
    /// Set if the container goes on when it is unhealthy before any check has passed.
    pub survives_unhealthy_start: bool,
    /// Policy by which this node restarts the task's program while no controller answers. `None` if it must
    /// not.
    pub restart: Option<RestartPolicy>,
    /// Set if `restart` does not hold after the program has ended by itself, unless it is the image's server.
    pub runs_once: bool,
    /// Set if the root filesystem stays when the task ends, for its restart. May change when it has to stop.
    pub keeps_files: bool,
    /// Set if the root filesystem has data of an adopted container. Applies from its next preparation.
    pub has_adopted_files: bool,
    /// Set if a user's restart ends the task, which allows deleting files that fill the disk.
    pub ends_by_restart: bool,
    /// Set if a user's restart begins the task, which allows the same for the files that it takes over.
    pub begins_by_restart: bool,
    /// Time that a person has given the task to stop, instead of its grace period. Set when it has to stop.
    pub stop_timeout: Option<std::time::Duration>,
    /// Earlier tasks of the slot, the oldest first. The task continues with the root filesystem of the first
    /// that has one. May change until the task starts.
    pub predecessors: Vec<TaskId>,
    /// Present during a live migration of the task from or to this node.
    pub moving: Option<AssignedMove>,
    /// Facts for measurements and logs that outlive the task. Old stored assignments lack them.
    pub origin: Option<v1::TaskOrigin>,
    /// Addresses that may connect to the ports which the task publishes on this node.
    pub allowed_sources: AllowedSources,
}

/// Treatment of the paths that only the image of a task declares (`VOLUME`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageVolumePlan {
    /// Set if the task takes the data over from the ended tasks of its slot.
    pub follows_slot: bool,
    /// Set if written data must become a named volume, and must never be deleted with its task.
    pub is_kept: bool,
    /// Paths that have a named volume, each with the task whose directory becomes that volume. The
    /// container's spec has a mount for each, which applies only if the image declares the path.
    pub first_tasks: BTreeMap<String, TaskId>,
    /// Last task of the slot that has run on another node. The data of older tasks is outdated.
    pub last_task_elsewhere: TaskId,
    /// Paths whose volume has begun with the directory of a later task.
    pub superseded_paths: Vec<String>,
    /// Set if written data that the task still has at its removal becomes a volume, which binds no task.
    pub is_spared: bool,
}

impl From<v1::ImageVolumePlan> for ImageVolumePlan {
    fn from(message: v1::ImageVolumePlan) -> Self {
        ImageVolumePlan {
            follows_slot: message.follows_slot,
            is_kept: message.is_kept,
            first_tasks: message.first_tasks.into_iter().map(|(path, task)| (path, TaskId(task))).collect(),
            last_task_elsewhere: TaskId(message.last_task_elsewhere),
            superseded_paths: message.superseded_paths,
            is_spared: message.is_spared,
        }
    }
}

/// Move of a task, as one of its two nodes sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedMove {
    /// Unique number of the move.
    pub number: u64,
    /// On the new node: the addresses that the task keeps, by VNI.
    pub arriving: Option<BTreeMap<u32, Ipv4Addr>>,
}

impl From<v1::TaskMove> for AssignedMove {
    fn from(message: v1::TaskMove) -> Self {
        let addresses =
            message.addresses.iter().filter_map(|(vni, address)| Some((*vni, address.parse().ok()?)));
        AssignedMove { number: message.number, arriving: message.arriving.then(|| addresses.collect()) }
    }
}

/// Settings of a plugin's volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginVolume {
    /// Name of the plugin.
    pub driver: String,
    /// Options of the plugin.
    pub options: BTreeMap<String, String>,
    /// True if the plugin is a CSI driver, whose volumes the leader has mounted.
    pub is_csi: bool,
}

impl TaskAssignment {
    /// Returns whether a user's restart begins the task, which deletes files of its slot that fill the disk.
    #[must_use]
    pub fn may_free_disk(&self) -> bool {
        self.begins_by_restart && !self.predecessors.is_empty()
    }

    /// Returns whether the task's start may be reported together with later starts. That suits servers for
    /// which no request, rollout or move waits. The end of a short job would replace the report with its
    /// start time.
    pub(crate) fn allows_late_start_report(&self) -> bool {
        let is_server = self.restart.as_ref().is_some_and(|policy| policy.condition == RestartCondition::Any);
        is_server && self.desired == DesiredState::Running && !self.is_awaited && self.moving.is_none()
    }

    /// Returns the task whose directory becomes the named volume at a path that only the image declares.
    /// Returns `None` if the path has no such volume.
    pub(crate) fn find_first_task(&self, path: &str) -> Option<TaskId> {
        self.image_volumes.as_ref()?.first_tasks.get(path).copied()
    }

    /// Returns the addresses that the task keeps, by VNI, if it is being moved to this node.
    pub fn arriving_addresses(&self) -> Option<&BTreeMap<u32, Ipv4Addr>> {
        self.moving.as_ref()?.arriving.as_ref()
    }

    /// Returns the settings of a container that exists until it is removed, or `None` for other tasks.
    pub fn lifecycle(&self) -> Option<&Lifecycle> {
        self.container.as_ref().ok()?.lifecycle.as_ref()
    }

    /// Returns whether the task's program must never start a second time, as for a run of a job without a
    /// restart policy.
    pub fn starts_once(&self) -> bool {
        self.restart.as_ref().is_some_and(|policy| policy.condition == RestartCondition::None)
    }
}

impl TryFrom<v1::AssignedTask> for TaskAssignment {
    type Error = anyhow::Error;

    fn try_from(message: v1::AssignedTask) -> Result<Self> {
        let id = message.id.parse::<TaskId>()?;
        let release_timeout = choose_release_timeout(&message);
        let desired = convert::parse_desired_state(&message.desired)?;
        let namespace_owners = message.hosts.into_iter().map(|(service, owner)| {
            let owner = owner.parse::<TaskId>()?;
            Ok((service, owner))
        });
        let allowed_sources = convert::parse_effective_sources(&message.allowed_sources)?;
        let mut container = message.container.unwrap_or_default();
        // Ports that only some addresses may reach are sent separately.
        container.ports.extend(message.limited_ports);
        let mut container: Result<ContainerSpec, Invalid> = container.try_into();
        if let Ok(spec) = &mut container {
            set_default_hostname(spec, id);
            if spec.csi_driver.is_some() {
                spec.environment.insert("CSI_ENDPOINT".to_owned(), format!("unix://{CSI_DIR}/{CSI_SOCKET}"));
            }
        }
        let mut volume_options = BTreeMap::new();
        let mut plugin_volumes = BTreeMap::new();
        let mut volume_limits = BTreeMap::new();
        // A volume has a size limit, or is a local volume with mount options (no driver), or belongs to a
        // plugin.
        for (name, v1::VolumeSpec { driver, options, .. }) in message.volumes {
            if let Some(bytes) = wharf_model::find_size_limit(&driver, &options) {
                volume_limits.insert(name, bytes);
            } else if driver.is_empty() {
                volume_options.insert(name, options);
            } else {
                let is_csi = message.csi_volumes.contains(&name);
                plugin_volumes.insert(name, PluginVolume { driver, options, is_csi });
            }
        }
        Ok(TaskAssignment {
            id,
            name: message.name,
            stack: message.stack,
            service: message.service,
            service_id: message.service_id,
            slot: message.slot,
            desired,
            container: container.map(|spec| ContainerSpec { joins_ingress: message.joins_ingress, ..spec }),
            image_name: Some(message.image_name).filter(|name| !name.is_empty()),
            depends_on: message.depends_on,
            awaited_services: message.awaited_services,
            reboot_plan: message.reboot_plan.map(|plan| plan.dependencies),
            namespace_owners: namespace_owners.collect::<Result<_>>()?,
            devices: message.devices,
            is_cluster_silent: message.is_cluster_silent,
            would_escape_isolation: message.would_escape_isolation,
            own_addresses: (message.own_addresses.into_iter())
                .filter_map(|(network, address)| Some((network, address.parse().ok()?)))
                .collect(),
            skips_pre_start: message.skips_pre_start,
            blocks_metadata: message.blocks_metadata,
            is_awaited: message.is_awaited,
            holds_clients: message.holds_clients,
            route_ports: message.route_ports.iter().filter_map(|port| u16::try_from(*port).ok()).collect(),
            follows_compose: message.follows_compose,
            awaits_release: message.awaits_release,
            release_timeout,
            drain: std::time::Duration::from_millis(message.drain),
            survives_unhealthy_start: message.survives_unhealthy_start,
            // An agent that does not know the policy leaves the restart to the controllers.
            restart: message.restart.and_then(|policy| policy.try_into().ok()),
            runs_once: message.runs_once,
            keeps_files: message.keeps_files,
            has_adopted_files: message.has_adopted_files,
            ends_by_restart: message.ends_by_restart,
            begins_by_restart: message.begins_by_restart,
            stop_timeout: message.stop_timeout.map(std::time::Duration::from_millis),
            predecessors: message.predecessors.iter().filter_map(|id| id.parse().ok()).collect(),
            moving: message.moving.map(AssignedMove::from),
            origin: message.origin,
            allowed_sources,
            volume_options,
            volume_limits,
            plugin_volumes,
            placed_directories: message.placed_directories,
            standby_volumes: message.standby_volumes,
            existing_volumes: message.existing_volumes,
            accepted_data: message.data.map(|plan| plan.acceptances),
            image_volumes: message.image_volumes.map(ImageVolumePlan::from),
            resources: message.resources.unwrap_or_default().into(),
        })
    }
}

/// Gives a standalone container Docker's default host name, unless it uses the name of the node or of another
/// container.
fn set_default_hostname(spec: &mut ContainerSpec, task: TaskId) {
    let has_own_name = spec.network_mode != NetworkMode::Host
        && !spec.isolation.host_uts
        && spec.shared_namespaces.network.is_none();
    let is_standalone = spec.lifecycle.is_some();
    if is_standalone && has_own_name && spec.hostname.is_none() {
        spec.hostname = wharf_engine::container_id(task).get(..SHORT_ID_LENGTH).map(str::to_owned);
    }
}

/// Status of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// State that the task has reached.
    pub state: TaskState,
    /// Time at which the task reached the state. For a standalone container, the time of its last start.
    pub at: Timestamp,
    /// Reason, for users; often empty.
    pub message: String,
    /// Exit status of the container. For a standalone container, the status of its last exit, unless it runs
    /// again.
    pub exit: Option<Exit>,
    /// Process id of the container's first process.
    pub pid: Option<u32>,
    /// Published ports.
    pub ports: Vec<PublishedPort>,
    /// Addresses in the cluster's networks, by the networks' numbers (VNI).
    #[serde(default)]
    pub addresses: BTreeMap<u32, Ipv4Addr>,
    /// Set while the container's processes are paused.
    #[serde(default)]
    pub paused: bool,
    /// State of the container, if it is standalone and has been created.
    #[serde(default)]
    pub container: Option<ContainerRecord>,
    /// Set if the task failed because of its node: the disk was full, or the machine shut down.
    #[serde(default)]
    pub node_trouble: bool,
    /// Set if the task fails its health check: the agent has stopped it, or it is `Starting` and goes on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unhealthy: bool,
    /// Troubles of a task that goes on.
    #[serde(default, skip_serializing_if = "is_unhindered")]
    pub hindrances: Hindrances,
    /// Part of `message` that says why a task that goes on is unhealthy. The next agent process continues
    /// with it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub check_failure: String,
    /// Set if the task ended before its program was started.
    #[serde(default)]
    pub never_started: bool,
    /// Lowest TCP port that the image exposes.
    #[serde(default)]
    pub exposed_port: Option<u16>,
    /// Facts about the paths that only the image declares.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_volumes: Option<Arc<ImageVolumeReport>>,
    /// What the node has found at the task's mounts.
    #[serde(default, skip_serializing_if = "DataFindings::is_empty")]
    pub data: DataFindings,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes fields by reference")]
fn is_unhindered(hindrances: &Hindrances) -> bool {
    *hindrances == Hindrances::default()
}

impl Status {
    /// Creates a status for a state that is reached now.
    pub fn new(state: TaskState, message: impl Into<String>) -> Self {
        Status { state, at: now(), message: message.into(), ..Status::default() }
    }

    /// Returns whether the program has ended, or has not been started yet, so that the log is complete for
    /// now.
    pub fn has_ended(&self) -> bool {
        let phase = self.container.as_ref().map(|record| record.state.phase);
        self.state.is_final() || phase.is_some_and(|phase| phase != ContainerPhase::Running)
    }

    /// Converts the status into a report for the controller.
    pub fn report(&self, task: TaskId) -> v1::TaskReport {
        v1::TaskReport {
            task: task.to_string(),
            state: self.state.name().to_owned(),
            at: self.at.0,
            message: self.message.clone(),
            exit_code: self.exit.map(|exit| exit.code),
            oom_killed: self.exit.is_some_and(|exit| exit.oom_killed),
            signal: self.exit.and_then(|exit| exit.signal).map(u32::from),
            pid: self.pid,
            ports: self.ports.iter().map(v1::PublishedPort::from).collect(),
            addresses: self.addresses.iter().map(|(vni, address)| (*vni, address.to_string())).collect(),
            paused: self.paused,
            container: self.container.as_ref().map(|record| (&record.state).into()),
            node_trouble: self.node_trouble,
            unhealthy: self.unhealthy,
            failed_first_check: self.hindrances.failed_first_check,
            lacks_networks: self.hindrances.lacks_networks,
            failed_pull: self.hindrances.failed_pull,
            is_not_listening: self.hindrances.is_not_listening,
            ended_with_machine: self.hindrances.ended_with_machine,
            oom_kills: self.hindrances.oom_kills,
            lacks_memory: self.hindrances.lacks_memory,
            never_started: self.never_started,
            exposed_port: self.exposed_port.unwrap_or(0).into(),
            image_volumes: self.image_volumes.as_deref().map(v1::ImageVolumeReport::from),
            data: convert::encode_data_findings(&self.data.list_for_report()),
        }
    }
}

/// Returns the current time by this node's clock.
pub(crate) fn now() -> Timestamp {
    to_timestamp(SystemTime::now())
}

/// Returns the current time in milliseconds since 1970, for gRPC messages and the usage history.
pub(crate) fn now_millis() -> u64 {
    now().0
}

/// Converts a system time. Times before 1970 become 0.
pub(crate) fn to_timestamp(time: SystemTime) -> Timestamp {
    Timestamp(0).plus(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::PortBinding;

    #[test]
    fn the_status_of_an_earlier_version_is_readable() {
        let earlier = r#"{"state":"Running","at":5,"message":"","exit":null,"pid":7,"ports":[[30000,80]]}"#;
        let status: Status = serde_json::from_str(earlier).unwrap();
        let port = PublishedPort { published: 30_000, target: 80, binding: PortBinding::default() };
        let expected = Status {
            at: Timestamp(5),
            pid: Some(7),
            ports: vec![port],
            ..Status::new(TaskState::Running, "")
        };
        assert_eq!(status, expected);
        assert!(!status.has_ended());
    }

    #[test]
    fn a_container_without_a_host_name_gets_the_start_of_its_id() {
        let hostname = |spec: ContainerSpec| {
            let mut spec = ContainerSpec { lifecycle: Some(Lifecycle::default()), ..spec };
            set_default_hostname(&mut spec, TaskId(7));
            spec.hostname
        };
        let id = wharf_engine::container_id(TaskId(7));
        assert_eq!(hostname(ContainerSpec::default()).as_deref(), id.get(..12));
        let named = ContainerSpec { hostname: Some("db".to_owned()), ..ContainerSpec::default() };
        assert_eq!(hostname(named).as_deref(), Some("db"));
        assert_eq!(
            hostname(ContainerSpec { network_mode: NetworkMode::Host, ..ContainerSpec::default() }),
            None
        );
    }
}

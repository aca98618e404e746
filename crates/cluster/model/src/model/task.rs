//! Tasks: attempts to run a service's container.
//!
//! A task only moves forward, and may skip states (`TaskState::may_become`). A final state never changes: a
//! restart is a new task in the same slot.
//!
//! ```text
//!  the leader chooses a node      the agent prepares the container     the process runs
//!  new --> pending --> assigned --> accepted --> preparing --> ready --> starting --> running
//!                                   |                                                       |
//!                                   +---------------------------+---------------------------+
//!                                                               |  it can end at each step
//!                  +-------------+--------------+---------------+---------------+
//!                  v             v              v               v               v
//!               complete       failed        rejected        shutdown        orphaned
//! ```
//!
//! A `ready` task waits until its desired state is `running`. A `starting` task waits for its health check.
//!
//! * The orchestrators set `new`, the desired state, and whether the task is lost.
//! * The scheduler sets `pending` and `assigned`.
//! * The reaper, or the removal of a node, sets `orphaned` and deletes the record.
//! * The agent sets all other states, and the phase of a standalone container.

use super::{
    Allocation, ContainerPhase, ContainerSpec, ContainerState, PublishedPort, is_default, keywords::Keyword,
};
use crate::{
    error::InvalidValue,
    ids::{NodeId, ServiceId, TaskId, Timestamp},
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::{fmt, net::Ipv4Addr, str::FromStr, sync::Arc, time::Duration};

/// Time after its start at which a task with an unhealthy start counts as a failure of its update or move.
pub(super) const UNHEALTHY_START_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Attempt to run a service's container. The template of a task never changes. Once the task has a node, that
/// changes only if the container is moved with its memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// Id of the task.
    pub id: TaskId,
    /// Service that the task belongs to.
    pub service: ServiceId,
    /// Slot that the task fills.
    pub slot: Slot,
    /// Version of the service's template that the task runs.
    // Stored under this name, so that other versions can read the field.
    #[serde(rename = "template")]
    pub template_version: u64,
    /// Node that runs the task; `None` until the task is assigned to one.
    pub node: Option<NodeId>,
    /// Desired state.
    pub desired: DesiredState,
    /// Current status.
    pub status: TaskStatus,
    /// Creation time.
    pub created: Timestamp,
    /// Earliest start, because of a restart delay. Until then the task stays `ready`.
    pub hold_until: Option<Timestamp>,
    /// Networks that the task joined or left since its creation.
    #[serde(default, skip_serializing_if = "is_default")]
    pub connections: Connections,
    /// True if the node of the task went down while the task should run, and another task fills the slot. If
    /// the node comes back, one of the two tasks is kept. Until then the task does not count as wanted, but
    /// its agent does not stop it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lost: bool,
    /// Node on which tasks were preempted for this task. Cleared when this task is placed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub claimed_node: Option<NodeId>,
    /// Devices and shared namespaces that the task got on its node.
    // Stored under this name, so that other versions can read the field.
    #[serde(default, rename = "grant", skip_serializing_if = "is_default")]
    pub allocation: Option<Arc<Allocation>>,
    /// Time when the task was asked to stop; 0 if it was not. The tasks that it depends on are stopped once
    /// it has ended, but they wait only for a limited time after this moment.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stopping: Timestamp,
    /// Number of consecutive restarts that led to this task: each time, the previous task of the slot had the
    /// same template and ended by itself.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restarts: u32,
    /// True if a rebalancing has created the task on a better node. The previous task of the slot continues
    /// until this one can take over.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rebalances: bool,
    /// Fixed addresses in the networks that the task joined while it ran, by full name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fixed_addresses: OrdMap<Arc<str>, Ipv4Addr>,
    /// Why the cluster has stopped the task; `None` if it was not stopped, or ended before.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop_reason: Option<StopReason>,
    /// Move to another node that has not ended.
    #[serde(default, skip_serializing_if = "is_default")]
    pub moving: Option<Arc<TaskMove>>,
    /// Entries of `status.addresses` that the task has kept when it was moved from another node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kept_addresses: Vec<(u32, Ipv4Addr)>,
}

/// Move of a running container to another node, with its memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskMove {
    /// Unique number of the move. The moves of the task's volumes have the same one.
    pub number: u64,
    /// Node that has the task afterwards.
    pub to: NodeId,
    /// Addresses that the container keeps, each with the number of its network.
    pub addresses: Vec<(u32, Ipv4Addr)>,
}

/// Reason why the cluster stops a task that could run on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopReason {
    /// The service has another template.
    Updated,
    /// The service has an earlier template again.
    RolledBack,
    /// A user has restarted the task or its service.
    Restarted,
    /// The service needs fewer tasks.
    ScaledDown,
    /// The service was removed.
    ServiceRemoved,
    /// The node was drained.
    NodeDrained,
    /// The machine of its node shut down.
    NodeShutDown,
    /// The node was down or has left, and another task has the slot.
    NodeLost,
    /// The node no longer meets the placement rules.
    Misplaced,
    /// A volume of the task moves to another node.
    VolumeMoved,
    /// A volume of the task is copied or restored.
    VolumeHeld,
    /// The task used namespaces of another task, which has stopped.
    NamespacesLost,
    /// A task of this service has a higher priority, and needs the capacity.
    #[serde(rename = "Displaced")]
    Preempted(ServiceId),
    /// Another task has the slot.
    Surplus,
    /// The task was to replace a lost one, whose node has returned.
    Withdrawn,
    /// A rebalancing has started its successor on a better node.
    Rebalanced,
    /// The node could not prepare the task, because of a full disk, for example.
    NodeTroubled,
    /// The run of a job with a schedule no longer needs the task.
    RunEnded,
    /// The service was stopped. The slot gets its next task at the start.
    ServiceStopped,
}

/// Changes to a task's networks since its creation, by the full name of the network:
///
/// * `Some`: the task has joined the network, and has these aliases there.
/// * `None`: the task has left a network of its template.
pub type Connections = OrdMap<Arc<str>, Option<Vec<String>>>;

impl Task {
    /// Returns whether the task was stopped because an earlier or better one keeps its slot.
    #[must_use]
    pub fn has_yielded_slot(&self) -> bool {
        matches!(self.stop_reason, Some(StopReason::Surplus | StopReason::Withdrawn))
    }

    /// Returns whether the task has ended or will never start.
    #[must_use]
    pub fn is_final(&self) -> bool {
        self.status.state.is_final()
    }

    /// Returns whether the task should be ready or running, has its slot, and has not ended.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.desired <= DesiredState::Running && !self.lost && !self.is_final()
    }

    /// Returns whether a lost task can be kept if its node comes back: it has not ended and was not asked to
    /// stop. Another task may have its slot by then.
    #[must_use]
    pub fn is_recoverable(&self) -> bool {
        self.lost && self.desired <= DesiredState::Running && !self.is_final()
    }

    /// Returns the cluster's networks that the task is in, by full name. `container` is the container spec of
    /// the task's template.
    pub fn network_names<'a>(&'a self, container: &'a ContainerSpec) -> impl Iterator<Item = &'a str> {
        let is_unchanged = |name: &&str| !self.connections.contains_key(*name);
        let joined = self.connections.iter().filter(|(_, names)| names.is_some());
        container.network_names().filter(is_unchanged).chain(joined.map(|(name, _)| &**name))
    }

    /// Returns the address that a user chose for the task in a network. `container` is the container spec of
    /// the task's template.
    #[must_use]
    pub fn fixed_address(&self, container: &ContainerSpec, network: &str) -> Option<Ipv4Addr> {
        if self.connections.contains_key(network) {
            return self.fixed_addresses.get(network).copied();
        }
        container.networks.get(network)?.address
    }

    /// Returns whether the task was stopped because a user has restarted it or its service.
    #[must_use]
    pub fn ends_by_restart(&self) -> bool {
        self.stop_reason == Some(StopReason::Restarted) && !self.status.hindrances.ended_with_machine
    }

    /// Returns whether the task runs, and its node waits for none of its ports.
    #[must_use]
    pub fn is_listening(&self) -> bool {
        self.status.state == TaskState::Running && !self.status.hindrances.is_not_listening
    }
}

/// Position of a service that a task fills. The tasks of a slot replace one another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Slot {
    /// Position of a replicated service, from 1.
    Replica(u32),
    /// Position of a global service on one node.
    Node(NodeId),
}

impl Slot {
    /// Returns whether a service of this mode has such slots. Others are left from its former mode.
    #[must_use]
    pub fn fits(self, mode: super::Mode) -> bool {
        matches!(self, Slot::Node(_)) == mode.is_global()
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Slot::Replica(number) => number.fmt(f),
            Slot::Node(node) => node.fmt(f),
        }
    }
}

/// Status of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStatus {
    /// State that the task has reached.
    pub state: TaskState,
    /// Time of the last state change.
    pub since: Timestamp,
    /// Reason, for users; empty if there is none.
    #[serde(deserialize_with = "crate::text::deserialize_shared")]
    pub message: Arc<str>,
    /// Exit status of the container.
    pub exit: Option<Exit>,
    /// Start time of the container, by the agent's clock.
    pub started: Option<Timestamp>,
    /// Time when the task was `running` first, by the controllers' clock. The `monitor` time of an update
    /// starts here.
    #[serde(default)]
    pub running: Option<Timestamp>,
    /// Process id of the container on the node.
    pub pid: Option<u32>,
    /// Ports of the node that lead to the task.
    pub ports: Vec<PublishedPort>,
    /// Addresses in the cluster's networks, each with the number of its network (`Network::vni`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub addresses: Vec<(u32, Ipv4Addr)>,
    /// True if the container's processes are paused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
    /// State of a standalone container (of `docker run` or `docker create`), whose program can be started
    /// again. The task is then `running` from the container's preparation until its removal, and `exit`,
    /// `started`, `pid`, `ports` and `addresses` belong to the current or last start.
    #[serde(default, skip_serializing_if = "is_default")]
    pub container: Option<Arc<ContainerState>>,
    /// True if the task failed because its node was in trouble: its disk was full, or its machine shut down.
    /// Such a failure says nothing about the service.
    #[serde(default, skip_serializing_if = "is_default")]
    pub node_trouble: bool,
    /// True if the task fails its health check: the agent has stopped it, or it is `Starting` and goes on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unhealthy: bool,
    /// True if the node has reported that the task ended before its program was started.
    #[serde(default, skip_serializing_if = "is_default")]
    pub never_started: bool,
    /// Lowest TCP port that the image exposes, for routes that name no port.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exposed_port: Option<u16>,
    /// True if the node has reported on the volumes of the task's image, so that the slot may have data
    /// there.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_image_volumes: bool,
    /// True if the task has written to a volume of its image whose data does not follow it to another node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_unkept_writes: bool,
    /// True if the task was `starting` before it ran, as it is during hooks, and until a health check passes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub was_starting: bool,
    /// Troubles of a task that goes on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hindrances: Hindrances,
}

/// Troubles of a task that its state does not show. Its message describes them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Hindrances {
    /// True if the first health check of a starting task has failed. The task is not unhealthy yet.
    #[serde(skip_serializing_if = "is_default")]
    pub failed_first_check: bool,
    /// True if the node cannot connect the task to all of its networks.
    #[serde(skip_serializing_if = "is_default")]
    pub lacks_networks: bool,
    /// True if the task has failed because its node could not pull an image.
    #[serde(skip_serializing_if = "is_default")]
    pub failed_pull: bool,
    /// True if a release holds the task's clients back, and its program does not listen at its ports yet.
    #[serde(skip_serializing_if = "is_default")]
    pub is_not_listening: bool,
    /// True if the task has failed because its machine was shut down or restarted.
    #[serde(skip_serializing_if = "is_default")]
    pub ended_with_machine: bool,
    /// Number of the running container's processes that the kernel has killed for lack of memory.
    #[serde(skip_serializing_if = "is_default")]
    pub oom_kills: u32,
    /// True if that has happened repeatedly, and lately. The node decides.
    #[serde(skip_serializing_if = "is_default")]
    pub lacks_memory: bool,
}

impl TaskStatus {
    /// Returns whether the container's program was started, now or earlier. The agent may report only the end
    /// of a program that ends at once, so `started` can be missing.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.started.is_some() || self.exit.is_some()
    }

    /// Words in the message of a starting task whose first health check has failed. It is not unhealthy yet.
    pub const FAILED_CHECK: &'static str = "not healthy yet: ";

    /// Returns whether the task has an *unhealthy start*: it goes on, although it has failed its health check
    /// too often, and has never passed it.
    #[must_use]
    pub fn has_unhealthy_start(&self) -> bool {
        self.unhealthy && self.state == TaskState::Starting
    }

    /// Returns until when updates and moves wait for a task, if it has an unhealthy start.
    #[must_use]
    pub fn find_health_deadline(&self) -> Option<Timestamp> {
        self.has_unhealthy_start().then(|| self.since.plus(UNHEALTHY_START_TIMEOUT))
    }

    /// Returns whether the task's unhealthy start has lasted for so long that nothing waits for it any more.
    #[must_use]
    pub fn has_missed_health_deadline(&self, now: Timestamp) -> bool {
        self.find_health_deadline().is_some_and(|deadline| deadline <= now)
    }

    /// Returns the state that users see. For a standalone container, it follows from the container: `ready`
    /// before the first start, `running`, `complete` or `failed`.
    #[must_use]
    pub fn visible_state(&self) -> TaskState {
        let (Some(container), TaskState::Running) = (&self.container, self.state) else { return self.state };
        match container.phase {
            ContainerPhase::Created => TaskState::Ready,
            ContainerPhase::Running | ContainerPhase::Restarting => TaskState::Running,
            ContainerPhase::Exited if self.exit.is_some_and(|exit| exit.code == 0) => TaskState::Complete,
            ContainerPhase::Exited => TaskState::Failed,
        }
    }
}

/// Exit status of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// Exit code; 128 + signal number if a signal ended it.
    pub code: i32,
    /// True if the kernel killed the container because it ran out of memory.
    pub oom_killed: bool,
    /// Signal that ended the container.
    #[serde(default, skip_serializing_if = "is_default")]
    pub signal: Option<u8>,
}

/// State of a task. States only change in this order, never backwards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TaskState {
    /// Created by the orchestrator, not yet seen by the scheduler.
    #[default]
    New,
    /// The scheduler has found no node yet. The reason is stored in the service.
    Pending,
    /// Assigned to a node.
    Assigned,
    /// Accepted by the agent.
    Accepted,
    /// The agent pulls the image and creates the container.
    Preparing,
    /// Prepared. The task starts when its desired state is `running`.
    Ready,
    /// The container runs, but is not known to be healthy yet.
    Starting,
    /// The container runs, and is healthy if it has a health check.
    Running,
    /// The container ended by itself with exit code 0.
    Complete,
    /// The container ended by itself with another exit code, or could not be prepared or started.
    Failed,
    /// Rejected by the agent, because its node cannot run the task: a setting is invalid, or the disk rejects
    /// writes.
    Rejected,
    /// Stopped on request.
    Shutdown,
    /// The node has left the cluster, or has been down for too long.
    Orphaned,
}

impl TaskState {
    /// Returns whether no other state can follow this one.
    #[must_use]
    pub fn is_final(self) -> bool {
        self >= TaskState::Complete
    }

    /// Returns whether a task may change from this state to `next`: only forward, and never from a final
    /// state.
    #[must_use]
    pub fn may_become(self, next: TaskState) -> bool {
        !self.is_final() && next > self
    }

    /// Returns the name in lowercase.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.keyword()
    }
}

impl FromStr for TaskState {
    type Err = InvalidValue;
    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        Self::from_keyword(text).ok_or_else(|| InvalidValue(format!("\"{text}\" is not a task state")))
    }
}

/// State that the controllers want a task to reach. Changes only forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum DesiredState {
    /// Prepare the task, but do not start it.
    Ready,
    /// Run the task.
    Running,
    /// Stop the task, and keep its record.
    Shutdown,
    /// Stop the task, and delete its record.
    Remove,
}

//! Nodes: the machines that run agents.

use super::{CsiPlugin, Drain, NodeDevice, NodeVolumes, PluginScope, Reservation, is_default};
use crate::ids::{NodeId, Timestamp};
use imbl::OrdSet;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt, sync::Arc};

/// Label of a node with the SSH destination, such as `root@host`, at which a client has reached its machine.
/// It is only a hint: the certificates on the machine prove which node it is.
pub const SSH_LABEL: &str = "wharf.ssh";
/// Label of a node that `wharf machine reboot` has drained. Its value is the availability that the node had.
pub const REBOOT_LABEL: &str = "wharf.reboot";
/// Topic of the limitation of a node whose machine needs a reboot. It is a notice, and no problem.
pub const REBOOT_TOPIC: &str = "reboot";
/// Topic of the limitation of a node with open ports that its firewall does not admit.
pub const FIREWALL_TOPIC: &str = "firewall";

/// Machine that runs an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Id, as in the node's certificate.
    pub id: NodeId,
    /// Name, from the host name; unique in the cluster.
    pub name: String,
    /// Labels set by users (`node.labels.*` in constraints).
    pub labels: BTreeMap<String, String>,
    /// Availability for tasks, set by users.
    pub availability: Availability,
    /// Connection status.
    pub status: NodeStatus,
    /// Description sent by the agent.
    pub description: Arc<NodeDescription>,
    /// Time when the node joined.
    pub joined: Timestamp,
    /// Volume data on the node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub volumes: NodeVolumes,
    /// False if it has joined below feature level 6. Such nodes are one site, whatever their addresses are.
    #[serde(default, skip_serializing_if = "is_default")]
    pub encrypts_outside_site: bool,
    /// Set while the node is drained, unless all its tasks were to go at once from the start.
    #[serde(default, skip_serializing_if = "is_default")]
    pub drain: Option<Arc<Drain>>,
    /// Other machines with this node's identity, the oldest first. They get no session until an admin lets
    /// the cluster forget them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refused_copies: Vec<RefusedCopy>,
    /// Nodes with which this one has exchanged plain packets, and whose encrypted tunnel has not worked yet.
    /// Both nodes of a pair list each other.
    #[serde(default, skip_serializing_if = "OrdSet::is_empty")]
    pub plain_peers: OrdSet<NodeId>,
}

/// Machine that asked for the session of a node with an outdated disk, or while the node's agent responded on
/// another machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedCopy {
    /// Id of its agent's process. A refused agent keeps it across restarts.
    pub process: String,
    /// Its last address.
    pub address: String,
}

/// Node that was removed from the cluster. The record tells it apart from a node that is unknown because it
/// joined after the backup from which the cluster was restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedNode {
    /// Id, as in the node's certificate.
    pub id: NodeId,
    /// Last name. Another node may have it now.
    pub name: String,
    /// Last address of its machine.
    pub address: String,
    /// Time of the removal, unless that was before `Level::NODE_REMOVAL_TIMES`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removed: Option<Timestamp>,
}

impl Node {
    /// Returns whether `wharf machine reboot` has drained the node, and has yet to end that drain.
    #[must_use]
    pub fn is_drained_for_reboot(&self) -> bool {
        self.availability == Availability::Drained && self.labels.contains_key(REBOOT_LABEL)
    }

    /// Returns whether an agent's disk lacks what the node has written: it is an older copy or snapshot. An
    /// agent without a stamp is of version 0.1, or has lost its database.
    #[must_use]
    pub fn has_newer_disk_than(&self, agent: &NodeDescription) -> bool {
        (1..self.description.disk_stamp).contains(&agent.disk_stamp)
    }

    /// Returns whether an agent is a copy that was refused before: by the id of its process, or by its
    /// address, unless that is also the node's own.
    #[must_use]
    pub fn has_refused(&self, agent: &RefusedCopy) -> bool {
        let is_elsewhere = agent.address != self.description.address;
        let has_id = !agent.process.is_empty();
        self.refused_copies.iter().any(|copy| {
            (has_id && copy.process == agent.process) || (is_elsewhere && copy.address == agent.address)
        })
    }

    /// Returns whether the agent has had no session since the node joined, and the node was not declared
    /// down.
    #[must_use]
    pub fn awaits_first_session(&self) -> bool {
        self.status.state == NodeState::Unknown && self.status.since == self.joined
    }

    /// Returns whether new tasks may be placed on the node: it is ready and active, and its agent reports no
    /// trouble.
    #[must_use]
    pub fn is_schedulable(&self) -> bool {
        let has_no_trouble = self.description.trouble.is_empty();
        self.status.state == NodeState::Ready && self.availability == Availability::Active && has_no_trouble
    }

    /// Returns the scope of a volume plugin, or `None` if the node does not have it.
    #[must_use]
    pub fn find_plugin_scope(&self, driver: &str) -> Option<PluginScope> {
        self.description.volume_plugins.get(driver).copied()
    }

    /// Returns whether the node has to give up its tasks, because it is drained or its machine shuts down.
    #[must_use]
    pub fn must_release_tasks(&self) -> bool {
        self.availability == Availability::Drained || self.description.shutting_down
    }
}

/// Connection status of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// State of the node's connection.
    pub state: NodeState,
    /// Time of the last change of the state.
    pub since: Timestamp,
    /// Reason, for users.
    pub message: String,
}

/// Connection state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeState {
    /// Not known yet: the node has just joined, or its agent has no session with a new leader yet.
    Unknown,
    /// The agent has a session.
    Ready,
    /// The node missed several heartbeats, or a user declared it down. Its tasks are replaced on other nodes.
    Down,
}

/// Availability of a node for tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Availability {
    /// The node gets new tasks.
    #[default]
    Active,
    /// The node keeps its tasks and gets no new ones.
    Cordoned,
    /// The tasks of the node are moved to other nodes.
    Drained,
}

/// Description of a machine, sent by its agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDescription {
    /// Host name.
    pub hostname: String,
    /// Address for connections from other nodes.
    pub address: String,
    /// Operating system and architecture.
    pub platform: Platform,
    /// Kernel release.
    pub kernel: String,
    /// CPUs, in billionths of a CPU.
    pub nano_cpus: u64,
    /// Memory in bytes.
    pub memory: u64,
    /// Part of the CPUs and the memory that is kept for the system and for Wharf's programs.
    #[serde(skip_serializing_if = "is_default")]
    pub system_reserve: Reservation,
    /// Mounted cgroup versions.
    pub cgroups: CgroupMode,
    /// Names of the available OCI runtimes; the first is the default.
    pub runtimes: Vec<String>,
    /// Labels from the agent's configuration (`engine.labels.*` in constraints).
    pub labels: BTreeMap<String, String>,
    /// Version of the agent.
    pub version: String,
    /// Newest WireGuard public key for encrypted networks. Empty while the node is in no encrypted network.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub wireguard_key: String,
    /// Names of the available CNI plugin lists.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conf_lists: Vec<String>,
    /// Reason why the node cannot run new tasks at present, for example a full disk. Empty if the node can
    /// run new tasks.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub trouble: String,
    /// Part of the node that causes `trouble`, if it is known.
    #[serde(skip_serializing_if = "is_default")]
    pub trouble_cause: Option<TroubleCause>,
    /// Addresses of the node's interfaces from which its connections to other nodes may come.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// Devices that tasks can reserve.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<NodeDevice>,
    /// True if the node has no network for containers, so that it runs only those with the network mode
    /// `host` or `none`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub host_network_only: bool,
    /// True while the machine shuts down, and until its agent has a session again. `trouble` then contains
    /// the reason for users.
    #[serde(skip_serializing_if = "is_default")]
    pub shutting_down: bool,
    /// Volume plugins that have answered, by name.
    #[serde(skip_serializing_if = "is_default")]
    pub volume_plugins: BTreeMap<String, PluginScope>,
    /// Running containers of CSI drivers.
    #[serde(skip_serializing_if = "is_default")]
    pub csi_plugins: Vec<CsiPlugin>,
    /// Ports that every node should publish, but that other processes of this node occupy: `22/tcp`.
    #[serde(skip_serializing_if = "is_default")]
    pub taken_ports: Vec<String>,
    /// True if the machine no longer has `address`, so that other nodes cannot reach it.
    #[serde(skip_serializing_if = "is_default")]
    pub address_lost: bool,
    /// Source address that a NAT gateway gives the node's connections to the controllers, if it differs from
    /// `address`. Nodes that are not behind this gateway are in another site (private network).
    #[serde(skip_serializing_if = "is_default")]
    pub translated_address: String,
    /// Some of the ready nodes whose containers this node does not reach.
    #[serde(skip_serializing_if = "is_default")]
    pub unreached_nodes: Vec<NodeId>,
    /// True if the agent can mount files of a Compose project, which it gets from the cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub has_project_files: bool,
    /// True if the agent runs the steps of `pre_start`.
    #[serde(skip_serializing_if = "is_default")]
    pub runs_pre_start: bool,
    /// True if the agent takes the steps of restore points.
    #[serde(skip_serializing_if = "is_default")]
    pub keeps_points: bool,
    /// True if the agent can limit published ports to source addresses.
    #[serde(skip_serializing_if = "is_default")]
    pub limits_sources: bool,
    /// True if the agent supports volumes for the writable relative paths of a Compose project, such as
    /// `./data`.
    #[serde(skip_serializing_if = "is_default")]
    pub has_directories: bool,
    /// True if the node can take part in the replication of volumes for failover, as the writer or as the
    /// standby.
    #[serde(skip_serializing_if = "is_default")]
    pub keeps_standbys: bool,
    /// Id that the kernel has chosen at its start. A client with the same id runs on this machine.
    #[serde(skip_serializing_if = "is_default")]
    pub boot_id: String,
    /// Subnets for which the machine has routes that do not lead to containers. New networks avoid them.
    #[serde(skip_serializing_if = "is_default")]
    pub routed_subnets: Vec<super::Subnet>,
    /// Things that do not work on the node although it runs tasks, by topic. Each text names cause and
    /// remedy.
    #[serde(skip_serializing_if = "is_default")]
    pub limitations: BTreeMap<String, String>,
    /// Optional programs that the machine lacks, by the names of their packages.
    #[serde(skip_serializing_if = "is_default")]
    pub missing_programs: Vec<String>,
    /// Number on the agent's disk, which grows while that machine is the node. 0 if the disk has none.
    #[serde(skip_serializing_if = "is_default")]
    pub disk_stamp: u64,
    /// True if `address` is on the interface of a VPN, which encrypts by itself.
    #[serde(skip_serializing_if = "is_default")]
    pub is_in_vpn: bool,
    /// Some of the node's `plain_peers` that have answered a packet which it sent through WireGuard.
    #[serde(skip_serializing_if = "is_default")]
    pub working_tunnels: Vec<NodeId>,
    /// True if the agent passes the connections of other nodes' proxies from the network `ingress` to tasks
    /// with the node's network.
    #[serde(skip_serializing_if = "is_default")]
    pub takes_host_routes: bool,
    /// Ports that the machine's firewall admits for nobody, if it rejects by default.
    #[serde(skip_serializing_if = "is_default")]
    pub closed_ports: Vec<ClosedPorts>,
}

/// Ports that the firewall of a machine admits for nobody.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedPorts {
    /// Their protocol.
    pub protocol: super::Protocol,
    /// Their numbers.
    pub ports: super::PortRange,
    /// True if a rule denies them, which holds even for a service that names its clients.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_denied: bool,
}

/// Part of a node that keeps it from running new tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TroubleCause {
    /// The disk with the agent's data is full.
    Disk,
    /// The agent cannot write its database.
    Database,
    /// Containers cannot use the node's network or its name server.
    Network,
}

impl NodeDescription {
    /// Returns the CPUs and the memory that new tasks may reserve together.
    #[must_use]
    pub fn find_task_capacity(&self) -> Reservation {
        Reservation {
            nano_cpus: self.nano_cpus.saturating_sub(self.system_reserve.nano_cpus),
            memory: self.memory.saturating_sub(self.system_reserve.memory),
        }
    }

    /// Returns whether the agent runs without root, by the label that such an agent sets.
    #[must_use]
    pub fn is_rootless(&self) -> bool {
        self.labels.get("rootless").is_some_and(|value| value == "true")
    }

    /// Returns whether the agent has reported this address of its machine.
    #[must_use]
    pub fn has_address(&self, address: &str) -> bool {
        self.address == address || self.addresses.iter().any(|own| own == address)
    }

    /// Returns whether the agent is older than the leases of standbys. Directories of projects came with the
    /// same version, and need nothing of the machine.
    #[must_use]
    pub fn ignores_leases(&self) -> bool {
        !self.keeps_standbys && !self.has_directories
    }

    /// Returns whether the node has a CNI plugin list of this name.
    #[must_use]
    pub fn has_conf_list(&self, name: &str) -> bool {
        self.conf_lists.iter().any(|list| list == name)
    }
}

/// Operating system and architecture, named as in the OCI image specification (`linux`, `amd64`).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Platform {
    /// Operating system.
    pub os: String,
    /// CPU architecture, such as `amd64`.
    pub architecture: String,
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)
    }
}

/// Mounted cgroup versions of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CgroupMode {
    /// No usable cgroups.
    #[default]
    None,
    /// Version 1 only.
    V1,
    /// Version 2 only (the unified hierarchy).
    V2,
    /// Version 1 controllers beside a unified hierarchy.
    Hybrid,
}

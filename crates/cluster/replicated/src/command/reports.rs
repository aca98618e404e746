//! Reports of agents about their tasks, which the dispatcher proposes in commands.

use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};
use wharf_model::{
    ContainerState, DataFinding, Exit, Hindrances, PublishedPort, TaskState,
    ids::{NodeId, TaskId, Timestamp},
    is_default,
    level::Level,
};

/// Directory of a node that a task uses through a bind mount, reported by an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryReport {
    /// Task that uses the directory.
    pub task: TaskId,
    /// Path on the node.
    pub path: Arc<str>,
    /// True if the directory is on the node's own disk. False for a network file system, or if all nodes have
    /// the same files.
    pub is_local: bool,
}

/// Paths that only the image of a task declares, reported by an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageVolumeReport {
    /// Paths with written data that is in no named volume yet.
    #[serde(skip_serializing_if = "is_default")]
    pub written: BTreeSet<String>,
    /// Paths of the slot's image volumes that the task's image does not declare.
    #[serde(skip_serializing_if = "is_default")]
    pub undeclared: BTreeSet<String>,
    /// True if a path has written data that is to become no named volume.
    #[serde(skip_serializing_if = "is_default")]
    pub has_unkept_writes: bool,
}

/// State of a task, reported by an agent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskReport {
    /// Task that the report is about.
    pub task: TaskId,
    /// Node of the agent. Reports from other nodes than the task's are ignored.
    pub node: NodeId,
    /// Reached state. Reports that go backwards are ignored.
    pub state: TaskState,
    /// Time of the change, by the agent's clock.
    pub at: Timestamp,
    /// Reason, for users.
    #[serde(deserialize_with = "wharf_model::text::deserialize_shared")]
    pub message: Arc<str>,
    /// Exit status of the container.
    pub exit: Option<Exit>,
    /// Process id of the container.
    pub pid: Option<u32>,
    /// Ports of the node that lead to the task.
    pub ports: Vec<PublishedPort>,
    /// Addresses in the cluster's networks, each with the number of its network (`Network::vni`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub addresses: Vec<(u32, Ipv4Addr)>,
    /// True if the container's processes are paused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
    /// State of a standalone container. All other values then replace the stored ones.
    #[serde(default, skip_serializing_if = "is_default")]
    pub container: Option<Arc<ContainerState>>,
    /// True if the task failed because of its node (see `TaskStatus::node_trouble`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub node_trouble: bool,
    /// True if the task fails its health check (see `TaskStatus::unhealthy`).
    #[serde(default, skip_serializing_if = "is_default")]
    pub unhealthy: bool,
    /// True if the task ended before its program was started, so that its new volumes and directories contain
    /// no data.
    #[serde(default, skip_serializing_if = "is_default")]
    pub never_started: bool,
    /// Lowest TCP port that the image exposes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exposed_port: Option<u16>,
    /// Present if the node has something to say about the task's image volumes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub image_volumes: Option<Arc<ImageVolumeReport>>,
    /// Troubles of a task that goes on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hindrances: Hindrances,
    /// What the node has found at the task's mounts, by their targets. So it can only speak about the data of
    /// its own tasks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub data: BTreeMap<String, DataFinding>,
}

impl TaskReport {
    /// Returns the level that a controller must support to read this report.
    #[must_use]
    pub fn level(&self) -> Level {
        // All fields are listed, so that the compiler asks for the level of each new one.
        let TaskReport {
            task: _,
            node: _,
            state: _,
            at: _,
            message: _,
            exit,
            pid: _,
            ports,
            addresses,
            paused,
            container,
            node_trouble,
            unhealthy,
            never_started,
            exposed_port,
            image_volumes,
            hindrances,
            data,
        } = self;
        if !data.is_empty() {
            return Level::DATA_RECORDS;
        }
        if !is_default(hindrances) {
            return Level::TASK_HINDRANCES;
        }
        if image_volumes.is_some() {
            return Level::IMAGE_VOLUMES;
        }
        if *unhealthy {
            return Level::SIXTH;
        }
        if *node_trouble || *never_started || exposed_port.is_some() {
            return Level::FIFTH;
        }
        if container.is_some() || ports.iter().any(|port| !is_default(&port.binding)) {
            return Level::FOURTH;
        }
        let signal = exit.and_then(|Exit { code: _, oom_killed: _, signal }| signal);
        if is_default(&signal) && is_default(addresses) && is_default(paused) {
            Level::FIRST
        } else {
            Level::THIRD
        }
    }
}

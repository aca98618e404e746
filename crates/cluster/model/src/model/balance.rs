//! Rebalancing: moves of tasks that even out the load of the nodes, and the settings for automatic moves.

use super::is_default;
use crate::ids::{Millis, NodeId, TaskId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Number of tasks whose memory a node reports.
pub const MAX_MEASURED_TASKS: usize = 16;

/// Settings of the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BalanceSettings {
    /// Time for which a node has to be stable until the leader moves tasks to it or from it; `None`
    /// if only users rebalance.
    #[serde(skip_serializing_if = "is_default")]
    pub stable_time: Option<Millis>,
    /// True if users are warned about each node whose tasks would not fit on the other nodes if it failed.
    #[serde(skip_serializing_if = "is_default")]
    pub checks_node_loss: bool,
}

/// Replacement of a running task by one on a better node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceMove {
    /// Running task.
    pub task: TaskId,
    /// Newest task of the slot when the move was planned. The move is made only if the slot has no newer
    /// task, so a repeated command does not move it twice.
    pub newest: TaskId,
    /// Node of the successor.
    pub to: NodeId,
    /// Goal of the move.
    pub goal: RebalanceGoal,
}

/// Goals of moves, the most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RebalanceGoal {
    /// The old node is short of memory.
    Memory,
    /// The tasks of the service are spread more evenly.
    Spread,
    /// The nodes have more equal numbers of tasks.
    Load,
}

impl RebalanceGoal {
    /// Returns the reason of a move, for users.
    #[must_use]
    pub fn explain(self) -> &'static str {
        match self {
            RebalanceGoal::Memory => "its node is short of memory",
            RebalanceGoal::Spread => "spreads its service more evenly",
            RebalanceGoal::Load => "the new node has fewer tasks",
        }
    }
}

/// Time after which a move is given up if the new task has not taken over the slot.
pub const MOVE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

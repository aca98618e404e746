//! Rebalancing: the moves that even out the load of the nodes, and what the cluster does by itself. (Since
//! feature level 6.)

use super::is_default;
use crate::ids::{Millis, NodeId, TaskId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Settings of the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BalanceSettings {
    /// Time for which a node has to be stable until the leader moves tasks to it or from it; `None`
    /// if only users rebalance.
    #[serde(skip_serializing_if = "is_default")]
    pub stable_time: Option<Millis>,
    /// True if it is a problem that the tasks of a node would find no place after its loss.
    #[serde(skip_serializing_if = "is_default")]
    pub checks_node_loss: bool,
}

/// Replacement of a running task by one on a better node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceMove {
    /// Running task.
    pub task: TaskId,
    /// Newest task of its slot at the time of the plan. A move is only made while there is no newer one, and
    /// so only once.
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

/// Time after which a successor that cannot take over is given up.
pub const MOVE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

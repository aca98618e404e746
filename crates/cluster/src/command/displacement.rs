//! Room that the scheduler makes on a node.

use crate::ids::{NodeId, ServiceId, TaskId};
use serde::{Deserialize, Serialize};

/// Tasks that stop on a node, so that tasks with a higher priority fit there. (Since feature level 6.)
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Displacement {
    /// Node.
    pub node: NodeId,
    /// Tasks without a node that need the room.
    pub tasks: Vec<TaskId>,
    /// Tasks that stop, each with the service that displaces it.
    pub victims: Vec<(TaskId, ServiceId)>,
}

//! Preemption of tasks on one node.

use serde::{Deserialize, Serialize};
use wharf_model::ids::{NodeId, ServiceId, TaskId};

/// Tasks that stop on a node, so that tasks with a higher priority fit there.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Preemption {
    /// Node on which the tasks stop.
    pub node: NodeId,
    /// Tasks without a node that need the capacity.
    pub tasks: Vec<TaskId>,
    /// Tasks that stop, each with the service that preempts it.
    pub victims: Vec<(TaskId, ServiceId)>,
}

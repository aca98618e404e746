//! Name and labels that the container of a task has in a swarm. Docker's API and the metrics show the same.

use wharf_cluster::{
    ids::{NodeId, ServiceId, TaskId},
    model::{RUN_STACK, ServiceName, Slot, Task},
};

use super::names::{NAMESPACE_LABEL, service_name, stack_namespace};
use crate::ids;

/// Task of a service.
pub(crate) struct SwarmTask<'a> {
    /// Full name of the service.
    pub(crate) service: &'a str,
    pub(crate) service_id: ServiceId,
    pub(crate) id: TaskId,
    /// 0 for services with a task on each node.
    pub(crate) slot: u32,
    pub(crate) node: NodeId,
}

impl SwarmTask<'_> {
    pub(crate) fn name(&self) -> String {
        let slot = match self.slot {
            0 => ids::node_id(self.node.0),
            slot => slot.to_string(),
        };
        format!("{}.{slot}.{}", service_name(self.service), ids::swarm_id(self.id.0))
    }

    pub(crate) fn list_labels(&self) -> Vec<(&'static str, String)> {
        let mut labels = vec![
            ("com.docker.swarm.node.id", ids::node_id(self.node.0)),
            ("com.docker.swarm.service.id", ids::swarm_id(self.service_id.0)),
            ("com.docker.swarm.service.name", service_name(self.service)),
            ("com.docker.swarm.task", String::new()),
            ("com.docker.swarm.task.id", ids::swarm_id(self.id.0)),
            ("com.docker.swarm.task.name", self.name()),
        ];
        labels.extend(stack_namespace(self.service).map(|stack| (NAMESPACE_LABEL, stack.to_owned())));
        labels
    }
}

/// Returns the name of a task's container at the cluster's endpoint, and the labels that a swarm adds.
#[must_use]
pub fn describe_task(service: &ServiceName, task: &Task) -> (String, Vec<(&'static str, String)>) {
    let full_name = service.to_string();
    if let Some(name) = full_name.strip_prefix(RUN_STACK).and_then(|rest| rest.strip_prefix('/')) {
        return (name.to_owned(), Vec::new());
    }
    let slot = match task.slot {
        Slot::Replica(number) => number,
        Slot::Node(_) => 0,
    };
    let task = SwarmTask {
        service: &full_name,
        service_id: task.service,
        id: task.id,
        slot,
        node: task.node.unwrap_or(NodeId(0)),
    };
    (task.name(), task.list_labels())
}

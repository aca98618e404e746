//! Check that no two containers of a slot that write data run at the same time. A removed service and a new
//! one of the same name count as one service.

use super::Agent;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    NodeState, Task, TaskState,
    ids::{NodeId, TaskId},
};
use wharf_replicated::state::State;

#[derive(Default)]
pub struct SingleWriter {
    /// Tasks whose nodes were declared down while they ran or were to run. They may run at the same time as
    /// tasks on other nodes.
    lost: BTreeSet<TaskId>,
}

impl SingleWriter {
    /// Compares all tasks that run on the simulated agents now.
    pub fn check(&mut self, state: &State, agents: &BTreeMap<NodeId, Agent>) {
        let mut running: Vec<(&Task, NodeId)> = Vec::new();
        for agent in agents.values() {
            let is_running = |state: &TaskState| matches!(state, TaskState::Starting | TaskState::Running);
            let tasks = agent.tasks.iter().filter(|(_, state)| is_running(state)).map(|(id, _)| *id);
            if state.node(agent.node).is_none_or(|node| node.status.state == NodeState::Down) {
                self.lost.extend(tasks.clone());
            }
            // A reconnected agent continues to start its tasks until it receives an assignment without them.
            self.lost.extend(tasks.clone().filter(|id| state.task(*id).is_some_and(|task| task.lost)));
            running.extend(tasks.filter_map(|id| Some((&**state.task(id)?, agent.node))));
        }
        running.retain(|(task, _)| {
            // Standalone containers may share data, as in Docker.
            let writes = state.service(task.service).is_some_and(|service| {
                service.writes_data(task.template_version) && !service.is_standalone()
            });
            // The node of an orphaned task has left the cluster or was down for too long, so nobody can stop
            // the container.
            writes && task.status.state != TaskState::Orphaned
        });
        for (index, first) in running.iter().enumerate() {
            for second in &running[index + 1..] {
                assert!(!self.has_conflict(state, *first, *second), "two writers: {first:#?} {second:#?}");
            }
        }
    }

    /// Returns whether two tasks that write data, given with their nodes, must not run at the same time.
    fn has_conflict(&self, state: &State, first: (&Task, NodeId), second: (&Task, NodeId)) -> bool {
        let name = |task: &Task| state.service(task.service).map(|service| service.name.clone());
        // A removed service is compared by name only, because its tasks and the tasks of the new one may
        // write to the same data.
        let is_same_slot = if first.0.service == second.0.service {
            first.0.slot == second.0.slot
        } else {
            name(first.0) == name(second.0)
        };
        // `shared` is data on a network file system. Otherwise, each node has its own data, and a task on a
        // lost node may continue beside its successor on another node.
        let shared = state.writes_shared_data(first.0) && state.writes_shared_data(second.0);
        let is_lost = self.lost.contains(&first.0.id) || self.lost.contains(&second.0.id);
        is_same_slot && (first.1 == second.1 || shared || !is_lost)
    }
}

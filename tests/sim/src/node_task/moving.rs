//! Containers that move between simulated nodes. The rules are the rules of `agent/src/worker/moving`.

use crate::{
    node::{Container, Standstill},
    world::{World, trace},
};
use wharf_agent::tasks::next_step::ObservedContainer;
use wharf_model::{TaskState, ids::TaskId};

impl World {
    /// Returns whether the assignment of an agent has this move of a task.
    pub fn knows_move(&mut self, node: usize, task: TaskId, number: u64) -> bool {
        let moving = self.node_task(node, task).and_then(|task| task.assignment.as_ref()?.moving.as_ref());
        moving.is_some_and(|moving| moving.number == number)
    }

    /// Returns whether the container of a task stands still.
    #[must_use]
    pub fn is_frozen(&self, node: usize, task: TaskId) -> bool {
        self.nodes[node].containers.get(&task).is_some_and(|container| container.standstill.is_some())
    }

    /// Freezes a container on its old node. Returns false if it does not run, or is being stopped.
    pub fn freeze(&mut self, node: usize, task: TaskId, number: u64) -> bool {
        let is_busy = self.node_task(node, task).is_none_or(|task| task.work.is_some());
        let container = self.nodes[node].containers.get_mut(&task);
        let runs =
            |container: &&mut Container| container.exit_code.is_none() && container.standstill.is_none();
        let Some(container) = container.filter(runs) else { return false };
        if is_busy {
            return false;
        }
        container.standstill = Some(Standstill::Departing(number));
        trace!(self, "machine {node}: container of task {task} is frozen for move {number}");
        self.check_program_end(node, task);
        true
    }

    /// Restores a container on its new node, where it stands still. Returns false if the move has ended
    /// there, or if the node has remains of the task.
    pub fn restore(&mut self, node: usize, task: TaskId, number: u64) -> bool {
        let is_possible =
            self.knows_move(node, task, number) && !self.nodes[node].containers.contains_key(&task);
        let node_task = self.node_task(node, task);
        let node_task =
            node_task.filter(|task| is_possible && task.work.is_none() && task.observed.state.is_none());
        let Some(observed) = node_task.map(|task| &mut task.observed) else { return false };
        observed.container = ObservedContainer::Running;
        observed.is_prepared = true;
        observed.has_leftovers = true;
        self.record_single_start(node, task);
        let container =
            Container { number: self.next_number(), exit_code: None, standstill: Some(Standstill::Arrived) };
        self.nodes[node].containers.insert(task, container);
        self.nodes[node].prepared.insert(task);
        trace!(self, "machine {node}: container of task {task} is restored for move {number}");
        true
    }

    /// Continues or kills a container whose move has ended. Returns false if the task takes no steps, because
    /// it is arriving.
    pub(super) fn follow_move(&mut self, node: usize, task: TaskId) -> bool {
        let standstill = self.nodes[node].containers.get(&task).and_then(|container| container.standstill);
        let Some(node_task) = self.node_task(node, task) else { return false };
        match (&node_task.assignment, standstill) {
            (Some(assigned), _) if assigned.arriving_addresses().is_some() => return false,
            (_, None) => {}
            (Some(_), Some(Standstill::Departing(number))) => {
                if !self.knows_move(node, task, number) {
                    self.continue_container(node, task);
                }
            }
            (Some(_), Some(Standstill::Arrived)) => {
                self.continue_container(node, task);
                self.report_state(node, task, TaskState::Running, None);
            }
            (None, Some(_)) => {
                node_task.observed.container = ObservedContainer::None;
                self.nodes[node].containers.remove(&task);
                trace!(self, "machine {node}: frozen container of task {task} is killed");
                let checked = self.checks.agents.check_kill(&self.checks.history, self.nodes[node].id, task);
                self.record_check(checked);
            }
        }
        true
    }

    /// Lets a container run if it stands still.
    pub(super) fn continue_container(&mut self, node: usize, task: TaskId) {
        let container = self.nodes[node].containers.get_mut(&task);
        if container.and_then(|container| container.standstill.take()).is_some() {
            trace!(self, "machine {node}: container of task {task} continues");
            let program = self.node_task(node, task).map(|task| task.program()).unwrap_or_default();
            self.run_program(node, task, program);
        }
    }
}

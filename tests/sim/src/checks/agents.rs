//! Checks of containers and agents: each slot has one running container, containers stop only when this was
//! ordered, and agents never apply older assignments. A slot is a position of a service, such as its second
//! replica. The tasks of a slot replace one another.

use super::{Check, Checked, ExpectedHistory, ensure};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    NodeState, Order, ServiceSpec, Slot,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_proto::v1::Generation;
use wharf_replicated::{event::Event, state::State};

/// Containers and assignments of the nodes.
#[derive(Debug, Default)]
pub struct Agents {
    /// Service and slot of each task.
    slots: BTreeMap<TaskId, (ServiceId, Slot)>,
    /// Running containers of each slot, with the index of their machines.
    running: BTreeMap<(ServiceId, Slot), BTreeMap<TaskId, usize>>,
    /// Tasks on nodes that were declared down or removed. They may run at the same time as their successors.
    lost_tasks: BTreeSet<TaskId>,
    /// Services whose updates may ever have started a new task before they stopped the old one.
    start_first: BTreeSet<ServiceId>,
    /// Latest assignment that each machine has applied: term, session and sequence number.
    assignments: BTreeMap<usize, (u64, u64, u64)>,
}

/// Returns whether an update or rollback of the service can start a new task before it stops the old one.
fn may_start_first(spec: &ServiceSpec) -> bool {
    spec.canary.is_some()
        || spec.update.order == Order::StartFirst
        || spec.rollback.order == Order::StartFirst
}

impl Agents {
    /// Records the events of a command, which led to `state`.
    pub fn apply_events(&mut self, state: &State, events: &[Event]) {
        for event in events {
            match event {
                Event::ServiceCreated { id, spec, .. } | Event::ServiceUpdated { id, spec, .. }
                    if may_start_first(spec) =>
                {
                    self.start_first.insert(*id);
                }
                Event::TaskCreated { id, service, slot, .. } => {
                    self.slots.insert(*id, (*service, *slot));
                }
                Event::TaskEnded { id, orphaned: true, .. } => {
                    self.lost_tasks.insert(*id);
                }
                Event::NodeStateChanged { node, state: NodeState::Down, .. } => {
                    self.record_lost_tasks(state, *node);
                }
                _ => {}
            }
        }
    }

    /// Records the tasks of a node that was declared down. Their containers may still run.
    fn record_lost_tasks(&mut self, state: &State, node: NodeId) {
        self.lost_tasks.extend(state.load(node).tasks);
    }

    /// Checks a container that starts.
    ///
    /// # Errors
    /// If another container of its slot runs, unless the service starts new tasks first or a node was
    /// declared down.
    pub fn check_container_start(&mut self, machine: usize, task: TaskId) -> Checked {
        let Some(slot) = self.slots.get(&task).copied() else { return Ok(()) };
        let running = self.running.entry(slot).or_default();
        let twin = running.insert(task, machine).filter(|other| *other != machine);
        ensure(twin.is_none(), Check::SlotHeldTwice, || {
            format!("task {task} runs on machines {machine} and {twin:?}")
        })?;
        if self.start_first.contains(&slot.0) || self.lost_tasks.contains(&task) {
            return Ok(());
        }
        let other = running.iter().find(|(other, _)| **other != task && !self.lost_tasks.contains(other));
        ensure(other.is_none(), Check::SlotHeldTwice, || {
            format!(
                "slot {} of service {}: task {task} runs on machine {machine} at the same time as {other:?}",
                slot.1, slot.0
            )
        })
    }

    /// Records the end of a container.
    pub fn record_container_end(&mut self, task: TaskId) {
        let Some(slot) = self.slots.get(&task) else { return };
        if let Some(running) = self.running.get_mut(slot) {
            running.remove(&task);
            if running.is_empty() {
                self.running.remove(slot);
            }
        }
    }

    /// Checks that an agent may stop a container.
    ///
    /// # Errors
    /// If the task is wanted.
    pub fn check_stop(&self, history: &ExpectedHistory, machine: usize, task: TaskId) -> Checked {
        let current = history.latest_state().and_then(|state| state.task(task));
        let wanted = current.filter(|task| task.is_wanted());
        ensure(wanted.is_none(), Check::WantedTaskStopped, || {
            format!(
                "machine {machine} stops {:?}",
                wanted.map(|task| (task.id, task.desired, task.status.state))
            )
        })
    }

    /// Checks that the agent of `node` may kill a container that stood still for a move.
    ///
    /// # Errors
    /// If the task is wanted on this node.
    pub fn check_kill(&self, history: &ExpectedHistory, node: Option<NodeId>, task: TaskId) -> Checked {
        let current = history.latest_state().and_then(|state| state.task(task));
        ensure(
            !current.is_some_and(|task| task.is_wanted() && task.node == node),
            Check::WantedTaskStopped,
            || format!("node {node:?} kills the container of its task {task}"),
        )
    }

    /// Checks an assignment that an agent applies.
    ///
    /// # Errors
    /// If it has applied the same or a newer one before.
    pub fn check_assignment(&mut self, machine: usize, generation: &Generation) -> Checked {
        let current = (generation.term, generation.session, generation.sequence);
        let previous = self.assignments.insert(machine, current).unwrap_or_default();
        ensure(current > previous, Check::StaleAssignment, || {
            format!("machine {machine} applies {current:?} after {previous:?}")
        })
    }

    /// Resets the history of a machine that joins as a new node.
    pub fn reset_machine(&mut self, machine: usize) {
        self.assignments.remove(&machine);
    }
}

//! Check that a slot has one writer: two containers of a slot that write data never run at the same time, nor
//! do containers of a removed service and its successor of the same name. A slot is a position of a service,
//! such as its second replica. The tasks of a slot replace one another.

use super::{Check, Checked, ensure};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    NodeState, ServiceName, Slot,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_replicated::{event::Event, state::State};

/// Properties of a task that writes data.
#[derive(Clone, Debug)]
struct Writer {
    service_name: ServiceName,
    service: ServiceId,
    slot: Slot,
    /// True if it writes to a shared file system.
    uses_shared_storage: bool,
}

/// Containers that write data.
#[derive(Debug, Default)]
pub struct Writers {
    /// All tasks that write data.
    writers: BTreeMap<TaskId, Writer>,
    /// Running containers of each service, with the index of their machines.
    running: BTreeMap<ServiceName, BTreeMap<TaskId, usize>>,
    /// Tasks whose nodes were declared down while the tasks may have run. Their successors may run on other
    /// machines, unless both write to a shared file system.
    on_lost_nodes: BTreeSet<TaskId>,
    /// Tasks that count as ended without a report of their agents, because their nodes were removed or were
    /// down for too long. They may run at the same time as any successor.
    presumed_ended: BTreeSet<TaskId>,
}

impl Writers {
    /// Records the events of a command, which led to `state`.
    pub fn apply_events(&mut self, state: &State, events: &[Event]) {
        for event in events {
            match event {
                Event::TaskCreated { id, service, slot, template_version, .. } => {
                    let (Some(known), Some(task)) = (state.service(*service), state.task(*id)) else {
                        continue;
                    };
                    if known.writes_data(*template_version) {
                        let writer = Writer {
                            service_name: known.name.clone(),
                            service: *service,
                            slot: *slot,
                            uses_shared_storage: state.writes_shared_data(task),
                        };
                        self.writers.insert(*id, writer);
                    }
                }
                Event::TaskEnded { id, orphaned: true, .. } => drop(self.presumed_ended.insert(*id)),
                Event::NodeStateChanged { node, state: NodeState::Down, .. } => {
                    self.record_lost_tasks(state, *node);
                }
                _ => {}
            }
        }
    }

    /// Records the tasks of a node that was declared down.
    fn record_lost_tasks(&mut self, state: &State, node: NodeId) {
        self.on_lost_nodes.extend(state.load(node).tasks);
    }

    /// Checks a container that starts.
    ///
    /// # Errors
    /// If another running container may write to the same data.
    pub fn check_container_start(&mut self, machine: usize, task: TaskId) -> Checked {
        let Some(writer) = self.writers.get(&task) else { return Ok(()) };
        let running = self.running.entry(writer.service_name.clone()).or_default();
        running.insert(task, machine);
        let may_conflict = |other: TaskId, other_machine: usize| {
            let Some(other_writer) = self.writers.get(&other) else { return false };
            // A service with the same name and another id is the successor of a removed service, and uses its
            // data.
            let same_data = other_writer.service != writer.service || other_writer.slot == writer.slot;
            let is_presumed_ended =
                self.presumed_ended.contains(&other) || self.presumed_ended.contains(&task);
            let is_on_lost_node = self.on_lost_nodes.contains(&other) || self.on_lost_nodes.contains(&task);
            let can_share_data =
                other_machine == machine || (other_writer.uses_shared_storage && writer.uses_shared_storage);
            same_data && !is_presumed_ended && (can_share_data || !is_on_lost_node)
        };
        let other_writer = running
            .iter()
            .find(|(other, other_machine)| **other != task && may_conflict(**other, **other_machine));
        ensure(other_writer.is_none(), Check::TwoWriters, || {
            format!("task {task} ({writer:?}) runs on machine {machine} at the same time as {other_writer:?}")
        })
    }

    /// Records the end of a container.
    pub fn record_container_end(&mut self, task: TaskId) {
        let Some(writer) = self.writers.get(&task) else { return };
        if let Some(running) = self.running.get_mut(&writer.service_name) {
            running.remove(&task);
        }
    }
}

//! Data of the volumes that move, on the simulated nodes.

use super::{
    checks::Check,
    world::{World, trace},
};
use wharf_proto::v1::{RemoveVolumes, VolumesHeld, VolumesRemoved, agent_message::Message};

/// Data of a volume on one machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct VolumeCopy {
    /// Number of writes that it contains.
    pub writes: u64,
    /// Number of the move that has brought it.
    brought_by: Option<u64>,
}

impl World {
    /// Stores the copy of a move. Returns false if the move was cancelled, or the machine has other data.
    pub fn store_copy(&mut self, node: usize, name: &str, number: u64, writes: u64) -> bool {
        let machine = &mut self.nodes[node];
        let is_cancelled = machine.agent.as_ref().is_none_or(|agent| agent.cancelled_moves.contains(&number));
        if is_cancelled || machine.volumes.get(name).is_some_and(|copy| copy.writes > 0) {
            return false;
        }
        machine.volumes.insert(name.to_owned(), VolumeCopy { writes, brought_by: Some(number) });
        self.checks.volumes.record_copy(name, writes);
        trace!(self, "machine {node} stores {writes} writes to {name} of move {number}");
        self.report_volumes(node);
        true
    }

    /// Returns the volumes of which a machine has data. Agents only report them in runs with moves.
    #[must_use]
    pub fn list_volumes(&self, node: usize) -> Option<VolumesHeld> {
        let names = self.nodes[node].volumes.keys().cloned().collect();
        self.options.has_schedules_and_moves.then_some(VolumesHeld { names, ..VolumesHeld::default() })
    }

    /// Sends the volumes of a machine to its controller.
    pub fn report_volumes(&mut self, node: usize) {
        if let Some(held) = self.list_volumes(node) {
            self.send_in_session(node, Message::VolumesHeld(held));
        }
    }

    /// Deletes data at the request of a controller. This must never be the only copy of the latest data.
    pub fn remove_volumes(&mut self, node: usize, request: RemoveVolumes) {
        let of_moves = request.brought_by.into_iter().map(|(name, number)| (name, Some(number)));
        let mut names = Vec::new();
        for (name, number) in request.names.into_iter().map(|name| (name, None)).chain(of_moves) {
            let machine = &mut self.nodes[node];
            if let Some(agent) = &mut machine.agent {
                // As the real agent, this one keeps the volumes of tasks that are to run, and does not
                // confirm them.
                if agent.tasks.values().any(|task| task.wants_volume(&name)) {
                    continue;
                }
                agent.cancelled_moves.extend(number);
            }
            let is_meant =
                machine.volumes.get(&name).is_some_and(|copy| number.is_none() || copy.brought_by == number);
            if is_meant && self.delete_copy(node, &name) {
                self.record_violation(
                    Check::DataLost,
                    format!("machine {node} deletes the latest data of {name}"),
                );
            }
            names.push(name);
        }
        self.send_in_session(node, Message::VolumesRemoved(VolumesRemoved { names }));
        self.report_volumes(node);
    }

    /// Deletes all volumes of a machine, as an operator who resets it.
    pub fn reset_volumes(&mut self, node: usize) {
        for name in self.nodes[node].volumes.keys().cloned().collect::<Vec<_>>() {
            if self.delete_copy(node, &name) {
                self.checks.volumes.forget(&name);
            }
        }
    }

    /// Deletes the data of a volume on a machine. Returns whether writes are lost with it.
    fn delete_copy(&mut self, node: usize, name: &str) -> bool {
        trace!(self, "machine {node} deletes {name}");
        let is_latest = |copy: &VolumeCopy| copy.writes > 0 && self.checks.volumes.is_latest(name, copy);
        let was_latest = self.nodes[node].volumes.remove(name).as_ref().is_some_and(is_latest);
        // If an operator has removed the volume's node, the operator has given up the data.
        let state = self.checks.history.latest_state();
        let is_given_up =
            state.is_some_and(|state| state.volume(name).is_some_and(|volume| state.is_volume_lost(volume)));
        let is_gone =
            was_latest && !self.nodes.iter().filter_map(|machine| machine.volumes.get(name)).any(is_latest);
        if is_gone && is_given_up {
            self.checks.volumes.forget(name);
        }
        is_gone && !is_given_up
    }
}

//! Data of volumes on simulated nodes, and their moves. The state machine and the dispatcher are the real ones. The steps of a
//! move follow `controller/src/volume_jobs/moves.rs`, which needs real streams. They only contain the last round of the copy.

use super::{
    checks::Check,
    controller::Proposer,
    net::Machine,
    time::{MILLI, Micros, SECOND},
    world::{Event, World, trace},
};
use wharf_cluster::{
    command::Command,
    ids::NodeId,
    model::{NodeState, VolumeMove},
};
use wharf_proto::v1::{RemoveVolumes, VolumesHeld, VolumesRemoved, agent_message::Message};

/// Interval at which a move checks what it waits for.
const POLL_INTERVAL: Micros = 300 * MILLI;

/// Data of a volume on one machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct VolumeCopy {
    /// Number of writes that it contains.
    pub writes: u64,
    /// Number of the move that has brought it.
    brought_by: Option<u64>,
}

/// Move that a leader executes.
#[derive(Debug)]
pub struct Mover {
    controller: usize,
    /// Number of the leadership. The move is interrupted when it ends.
    leadership: u64,
    name: String,
    moving: VolumeMove,
    step: Step,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Wait until no task uses the volume, and read its data.
    Read,
    /// The data arrives at this machine, unless its agent has stopped since this incarnation.
    Store { writes: u64, node: usize, incarnation: u64 },
    /// Record the end of the move, until that is committed.
    End { complete: bool },
}

impl World {
    /// Starts to execute a move that was recorded during this leadership.
    pub fn start_move(&mut self, controller: usize, leadership: u64, name: String, moving: VolumeMove) {
        let mover = Mover { controller, leadership, name, moving, step: Step::Read };
        self.schedule(MILLI, Event::Move(Box::new(mover)));
    }

    /// Takes the next step of a move.
    pub fn continue_move(&mut self, mut mover: Box<Mover>) {
        let mut delay = POLL_INTERVAL;
        let Mover { controller, moving, .. } = *mover;
        match mover.step {
            // Data that is on its way also arrives if the leader has failed.
            Step::Store { writes, node, incarnation } => {
                if self.nodes[node].paused_events.is_none() {
                    let is_stored =
                        self.nodes[node].incarnation == incarnation && self.store_copy(node, &mover, writes);
                    let is_lost =
                        self.net.is_disconnected(Machine::Node(node), Machine::Controller(controller));
                    mover.step = Step::End { complete: is_stored && !is_lost };
                }
            }
            _ if self.find_leadership(controller) != Some(mover.leadership) => return,
            _ if self.controllers[controller].paused_events.is_some() => {}
            Step::Read => {
                mover.step = self.read_volume(&mover);
                if matches!(mover.step, Step::Store { .. }) {
                    delay = self.rng.exponential(2 * SECOND);
                }
            }
            Step::End { complete } => {
                let state =
                    self.controllers[controller].process.as_ref().map(|process| process.published.state());
                if state.and_then(|state| state.volume(&mover.name)?.moving) != Some(moving) {
                    return;
                }
                let end =
                    Command::EndVolumeMove { name: mover.name.clone(), number: moving.number, complete };
                self.propose_commands(controller, Proposer::Other, vec![end]);
                self.process_effects(controller);
                delay = SECOND;
            }
        }
        self.schedule(delay, Event::Move(mover));
    }

    /// Reads a volume as soon as neither the leader nor the old node knows a task that uses it. Returns the next step.
    fn read_volume(&self, mover: &Mover) -> Step {
        let Mover { controller, name, moving, .. } = mover;
        let failed = Step::End { complete: false };
        let Some(process) = &self.controllers[*controller].process else { return failed };
        let state = process.published.state();
        let find_machine = |id: NodeId| {
            let node = self.nodes.iter().position(|machine| machine.id == Some(id))?;
            let stream = self.nodes[node].agent.as_ref()?.session.as_ref()?.stream;
            let is_connected = process.leader_state.as_ref()?.has_session(stream)
                && !self.net.is_disconnected(Machine::Node(node), Machine::Controller(*controller));
            (is_connected && state.node(id)?.status.state == NodeState::Ready).then_some(node)
        };
        let (Some(source), Some(target)) = (find_machine(moving.from), find_machine(moving.to)) else {
            return failed;
        };
        let source = &self.nodes[source];
        let mut local_tasks = source.agent.iter().flat_map(|agent| agent.tasks.values());
        if source.paused_events.is_some()
            || state.tasks_using_volume(name).next().is_some()
            || local_tasks.any(|task| task.may_use_volume(name))
        {
            return Step::Read;
        }
        let writes = source.volumes.get(name).map_or(0, |copy| copy.writes);
        Step::Store { writes, node: target, incarnation: self.nodes[target].incarnation }
    }

    /// Stores the copy of a move. Returns false if the move was cancelled, or the machine has other data.
    fn store_copy(&mut self, node: usize, mover: &Mover, writes: u64) -> bool {
        let (machine, number) = (&mut self.nodes[node], mover.moving.number);
        let is_cancelled = machine.agent.as_ref().is_none_or(|agent| agent.cancelled_moves.contains(&number));
        if is_cancelled || machine.volumes.get(&mover.name).is_some_and(|copy| copy.writes > 0) {
            return false;
        }
        machine.volumes.insert(mover.name.clone(), VolumeCopy { writes, brought_by: Some(number) });
        trace!(self, "machine {node} stores {writes} writes to {} of move {number}", mover.name);
        self.report_volumes(node);
        true
    }

    /// Returns the volumes of which a machine has data. Agents only report them in runs with moves.
    #[must_use]
    pub fn list_volumes(&self, node: usize) -> Option<VolumesHeld> {
        let names = self.nodes[node].volumes.keys().cloned().collect();
        self.options.has_schedules_and_moves.then_some(VolumesHeld { names })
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

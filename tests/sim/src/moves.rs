//! Moves of volumes, and of tasks with their memory. The state machine and the dispatcher are the real ones.
//! The steps follow `controller/src/features/volume_jobs`, which needs real streams. They only contain the
//! last round of a copy.

use super::{
    controller::Proposer,
    net::Machine,
    time::{MILLI, Micros, SECOND},
    workload::is_moved_volume,
    world::{Event, World},
};
use std::sync::Arc;
use wharf_model::{
    NodeState, VolumeMove,
    ids::{NodeId, TaskId},
};
use wharf_replicated::{command::Command, state::State};

/// Interval at which a move checks what it waits for.
const POLL_INTERVAL: Micros = 300 * MILLI;

/// Move of a task, of a volume, or of both.
#[derive(Debug)]
pub struct Move {
    /// Number and nodes of the move.
    pub route: VolumeMove,
    task: Option<TaskId>,
    /// Name of the volume. A task may have other ones, whose data is not simulated.
    volume: Option<String>,
}

/// Returns the moves that have not ended, the moves of tasks first. The volumes of these appear a second
/// time.
pub fn list_moves(state: &State) -> impl Iterator<Item = Move> {
    let tasks = state.tasks().filter_map(|task| {
        let moving = task.moving.as_ref()?;
        let route = VolumeMove { number: moving.number, from: task.node?, to: moving.to };
        let volume = state.volumes_of(task).into_iter().find(|name| is_moved_volume(name)).map(String::from);
        Some(Move { route, task: Some(task.id), volume })
    });
    let volumes = state.volumes().filter_map(|volume| {
        Some(Move { route: volume.moving?, task: None, volume: Some(volume.name.to_string()) })
    });
    tasks.chain(volumes)
}

/// Move that a leader executes.
#[derive(Debug)]
pub struct Mover {
    controller: usize,
    /// Number of the leadership. The move is interrupted when it ends.
    leadership: u64,
    what: Move,
    step: Step,
}

/// Index of a machine, and the incarnation of the agent that takes part in a move.
type Participant = (usize, u64);

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Wait until the data can stand still, and read it.
    Read,
    /// The data arrives at its target.
    Store { writes: u64, source: Participant, target: Participant },
    /// Record the end of the move, until that is committed.
    End { complete: bool },
}

const FAILED: Step = Step::End { complete: false };

impl World {
    /// Starts to execute a move that was recorded during this leadership.
    pub fn start_move(&mut self, controller: usize, leadership: u64, what: Move) {
        self.schedule(MILLI, Event::Move(Box::new(Mover { controller, leadership, what, step: Step::Read })));
    }

    /// Takes the next step of a move.
    pub fn continue_move(&mut self, mut mover: Box<Mover>) {
        let controller = mover.controller;
        let mut delay = POLL_INTERVAL;
        match (mover.step, self.find_leader_state(&mover)) {
            // Data that is on its way also arrives if the leader has failed.
            (Step::Store { writes, source, target }, _) => {
                if self.nodes[target.0].paused_events.is_none() {
                    mover.step = Step::End { complete: self.store(&mover, writes, source, target) };
                }
            }
            (_, None) => return,
            _ if self.controllers[controller].paused_events.is_some() => {}
            (Step::Read, Some(state)) => {
                mover.step = self.read(&mover, &state);
                if matches!(mover.step, Step::Store { .. }) {
                    delay = self.rng.exponential(2 * SECOND);
                }
            }
            (Step::End { complete }, Some(state)) => {
                let number = mover.what.route.number;
                if !list_moves(&state).any(|other| other.route.number == number) {
                    return;
                }
                let end = match mover.what.task {
                    Some(task) => Command::EndTaskMove { task, number, complete },
                    None => Command::EndVolumeMove {
                        name: mover.what.volume.clone().unwrap_or_default(),
                        number,
                        complete,
                    },
                };
                self.propose_commands(controller, Proposer::Other, vec![end]);
                self.process_effects(controller);
                // The complete move of a task may be rejected.
                mover.step = FAILED;
                delay = SECOND;
            }
        }
        self.schedule(delay, Event::Move(mover));
    }

    /// Returns the state of the leader that executes a move, or `None` if its leadership has ended.
    fn find_leader_state(&self, mover: &Mover) -> Option<Arc<State>> {
        let process = self.controllers[mover.controller].process.as_ref()?;
        (self.find_leadership(mover.controller) == Some(mover.leadership)).then(|| process.published.state())
    }

    /// Returns the agent of a node, if the node is ready and the leader reaches it.
    fn find_participant(&self, controller: usize, state: &State, id: NodeId) -> Option<Participant> {
        let node = self.nodes.iter().position(|machine| machine.id == Some(id))?;
        let stream = self.nodes[node].agent.as_ref()?.session.as_ref()?.stream;
        let participant = (node, self.nodes[node].incarnation);
        let has_session =
            self.controllers[controller].process.as_ref()?.leader_state.as_ref()?.has_session(stream);
        let is_ready = state.node(id)?.status.state == NodeState::Ready;
        (has_session && is_ready && self.can_answer(controller, participant)).then_some(participant)
    }

    fn can_answer(&self, controller: usize, (node, incarnation): Participant) -> bool {
        self.nodes[node].incarnation == incarnation
            && !self.net.is_disconnected(Machine::Node(node), Machine::Controller(controller))
    }

    /// Reads the data of a move, as soon as its task is frozen, or no task uses its volume. Returns the next
    /// step.
    fn read(&mut self, mover: &Mover, state: &State) -> Step {
        let Move { route, task, volume } = &mover.what;
        let find = |id| self.find_participant(mover.controller, state, id);
        let (Some(source), Some(target)) = (find(route.from), find(route.to)) else { return FAILED };
        let name = volume.as_deref().unwrap_or_default();
        if self.nodes[source.0].paused_events.is_some() {
            return Step::Read;
        }
        if let Some(task) = *task {
            if !state.task(task).is_some_and(|task| task.is_wanted()) {
                return FAILED;
            }
            if [source, target].iter().any(|(node, _)| !self.knows_move(*node, task, route.number)) {
                return Step::Read;
            }
            if !self.freeze(source.0, task, route.number) {
                return FAILED;
            }
        } else {
            let mut local_tasks = self.nodes[source.0].agent.iter().flat_map(|agent| agent.tasks.values());
            if state.tasks_using_volume(name).next().is_some()
                || local_tasks.any(|task| task.may_use_volume(name))
            {
                return Step::Read;
            }
        }
        Step::Store {
            writes: self.nodes[source.0].volumes.get(name).map_or(0, |copy| copy.writes),
            source,
            target,
        }
    }

    /// Stores the volume and restores the task of a move. Returns whether the leader learns that the move can
    /// be completed.
    fn store(&mut self, mover: &Mover, writes: u64, source: Participant, target: Participant) -> bool {
        let Move { route, task, volume } = &mover.what;
        let node = target.0;
        self.nodes[node].incarnation == target.1
            && volume.as_ref().is_none_or(|name| self.store_copy(node, name, route.number, writes))
            && task.is_none_or(|task| {
                self.restore(node, task, route.number)
                    && self.can_answer(mover.controller, source)
                    && self.is_frozen(source.0, task)
            })
            && self.can_answer(mover.controller, target)
    }
}

//! Runs the orchestrators, the scheduler and the dispatcher (which handles the agents' sessions) of a leader
//! whenever one of them has something to do. [`World`] is the simulated cluster.

use super::LeaderState;
use crate::{
    checks::{check_batches, check_preemptions, check_replacements},
    controller::{ControllerEvent, Process, Proposer},
    net::{Machine, Net},
    node::NodeMachine,
    time::{MILLI, Micros},
    world::World,
};
use wharf_controller::replica::{Change, PublishedState};
use wharf_model::{NodeState, ids::Timestamp};
use wharf_replicated::command::Command;

impl LeaderState {
    /// Informs the loops about all changes of the published state since the last call.
    fn observe_changes(&mut self, published: &PublishedState) {
        while let Some(change) = self.changes.try_next() {
            let state = published.state();
            match change {
                // Some events were missed, so the loops must read the whole state again.
                Change::Resync => {
                    self.orchestrator.resync();
                    self.scheduler.resync();
                    self.dispatcher.resync(&state);
                }
                Change::Batch(batch) => {
                    for event in &batch.events {
                        self.orchestrator.observe(&state, event);
                        self.scheduler.observe(&state, event);
                        self.dispatcher.observe(&state, event);
                    }
                }
            }
        }
    }
}

/// Counts the nodes that a leader's command declares down although their agent runs and the network connects
/// them.
fn count_false_alarms(command: &Command, machines: &[NodeMachine], net: &Net, leader: usize) -> u64 {
    let Command::SetNodeStates { nodes } = command else { return 0 };
    let is_false_alarm = |(index, machine): &(usize, &NodeMachine)| {
        let node = Machine::Node(*index);
        let leader = Machine::Controller(leader);
        nodes.iter().any(|(id, state, _)| machine.id == Some(*id) && *state == NodeState::Down)
            && machine.agent.is_some()
            && !net.is_disconnected(node, leader)
            && !net.is_disconnected(leader, node)
    };
    machines.iter().enumerate().filter(is_false_alarm).count() as u64
}

impl World {
    /// Handles a scheduled run of the leader's loops. They run after this event, and then schedule the next
    /// run. Ignores runs of earlier leaderships.
    pub fn wake_leader(&mut self, controller: usize, leadership: u64) {
        if let Some(leader_state) = self.leader_state(controller)
            && leader_state.number == leadership
        {
            // A time in the past: no run is scheduled any more.
            leader_state.next_wake = 0;
        }
    }

    /// Runs the leader's loops. Returns whether one of them has made a decision.
    pub fn run_leader(&mut self, controller: usize) -> bool {
        // `wall_time` is the time of proposals. `local_time` is the machine's monotonic clock, and measures
        // durations.
        let wall_time = self.proposal_time(controller);
        let local_time = self.controllers[controller].clock.local_time(self.now);
        let swaps = self.options.swaps;
        let Some(process) = self.controllers[controller].process.as_mut() else { return false };
        let Process { published, leader_state, .. } = process;
        let Some(leader_state) = leader_state.as_mut() else { return false };
        leader_state.observe_changes(published);
        let state = published.state();
        let number = leader_state.number;
        let term = leader_state.term;
        let elapsed = leader_state.elapsed(local_time);
        let mut proposals: Vec<(Proposer, Vec<Command>)> = Vec::new();
        let mut checked = Ok(());
        // Orchestrators and scheduler decide again only after their previous commands were applied.
        if leader_state.pending_orchestrator_commands == 0 && leader_state.orchestrator.is_due(wall_time) {
            let commands = leader_state.orchestrator.decide(&state, wall_time);
            checked = checked.and_then(|()| check_replacements(&state, &commands));
            checked = checked.and_then(|()| check_batches(&state, &commands, wall_time, swaps));
            checked = checked.and(leader_state.budgets.check_decision(&state, &commands, wall_time, swaps));
            leader_state.pending_orchestrator_commands = commands.len();
            proposals.push((Proposer::Orchestrator(number), commands));
        }
        if leader_state.pending_scheduler_commands == 0 && leader_state.scheduler.is_due(wall_time) {
            let commands = leader_state.scheduler.decide(&state, wall_time);
            checked = checked.and_then(|()| check_replacements(&state, &commands));
            checked = checked.and_then(|()| check_preemptions(&state, &commands));
            checked = checked.and(leader_state.budgets.check_decision(&state, &commands, wall_time, swaps));
            leader_state.pending_scheduler_commands = commands.len();
            proposals.push((Proposer::Scheduler(number), commands));
        }

        // Collect the dispatcher's proposals, its messages to agents, and the sessions that it has ended.
        let effects = leader_state.dispatcher.take_effects();
        if effects.has_commands || elapsed >= leader_state.dispatcher.next_deadline() {
            let find_stream = |key| self.streams.get(leader_state.streams_by_session.get(&key)?);
            leader_state
                .dispatcher
                .check_late_nodes(elapsed, |key| Some(find_stream(key)?.tcp_state(self.now)));
            let last_packet = |node| {
                let key = leader_state.streams_by_session.keys().find(|key| key.node == node)?;
                Some(find_stream(*key)?.last_packet)
            };
            for proposal in leader_state.dispatcher.take_proposals(&state, elapsed) {
                for command in &proposal.commands {
                    checked = checked.and_then(|()| {
                        self.checks.failure_detection.check_proposal(
                            term,
                            command,
                            &state,
                            self.now,
                            last_packet,
                        )
                    });
                    self.stats.false_alarms +=
                        count_false_alarms(command, &self.nodes, &self.net, controller);
                }
                self.last_number += 1;
                leader_state
                    .pending_dispatcher_proposals
                    .insert(self.last_number, (proposal.kind, proposal.commands.len()));
                proposals.push((Proposer::Dispatcher(number, self.last_number), proposal.commands));
            }
        }
        // Taking proposals can have further effects.
        let later_effects = leader_state.dispatcher.take_effects();
        let mut messages_by_stream = Vec::new();
        for key in effects.ready_sessions.into_iter().chain(later_effects.ready_sessions) {
            let messages = leader_state.dispatcher.take_messages(key, &state);
            messages_by_stream
                .extend(leader_state.streams_by_session.get(&key).map(|stream| (*stream, messages)));
        }
        let mut ended_streams = Vec::new();
        for (key, reason) in effects.ended_sessions.into_iter().chain(later_effects.ended_sessions) {
            if let Some(stream) = leader_state.streams_by_session.remove(&key) {
                leader_state.sessions_by_stream.remove(&stream);
                ended_streams.push((stream, reason));
            }
        }

        // Send and propose what was collected.
        let has_decided = !proposals.is_empty();
        self.record_check(checked);
        for (stream, messages) in messages_by_stream {
            for message in messages {
                self.send_to_agent(stream, message);
            }
        }
        for (stream, reason) in ended_streams {
            self.end_agent_stream(controller, stream, reason);
        }
        for (proposer, commands) in proposals {
            if commands.is_empty() {
                continue;
            }
            // A real decision takes time, in which the state can change. So some proposals are delayed.
            if self.rng.chance(0.2) {
                let delay = self.rng.exponential(20 * MILLI);
                self.schedule_controller_event(
                    controller,
                    delay,
                    ControllerEvent::Propose(proposer, commands),
                );
            } else {
                self.propose_commands(controller, proposer, commands);
            }
        }
        self.start_new_moves(controller, &state);
        self.change_members(controller);
        self.schedule_next_run(controller, wall_time);
        has_decided
    }

    /// Schedules the next run of the loops, for the earliest of their deadlines.
    fn schedule_next_run(&mut self, controller: usize, wall_time: Timestamp) {
        let now = self.now;
        let clock = self.controllers[controller].clock;
        let Some(leader_state) = self.leader_state(controller) else { return };
        let deadline = u64::try_from(leader_state.dispatcher.next_deadline().as_micros()).unwrap_or(u64::MAX);
        let dispatcher_time = clock.real_duration(leader_state.started.saturating_add(deadline));
        let orchestrator_wake = if leader_state.pending_orchestrator_commands == 0 {
            leader_state.orchestrator.next_wake()
        } else {
            None
        };
        let scheduler_wake =
            leader_state.scheduler.next_wake().filter(|_| leader_state.pending_scheduler_commands == 0);
        let wake = orchestrator_wake.into_iter().chain(scheduler_wake).min();
        let decision_time = wake.map(|wake| now + clock.real_duration(wake.millis_since(wall_time) * MILLI));
        let member_change_time = Some(leader_state.next_member_change).filter(|time| *time > now);
        let next = decision_time
            .into_iter()
            .chain(member_change_time)
            .fold(dispatcher_time, Micros::min)
            .max(now + MILLI);
        if leader_state.next_wake <= now || next < leader_state.next_wake {
            leader_state.next_wake = next;
            let number = leader_state.number;
            self.schedule_controller_event(controller, next - now, ControllerEvent::RunLeader(number));
        }
    }
}

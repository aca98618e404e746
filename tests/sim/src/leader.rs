//! Leadership of a simulated controller: starts and ends the leader's loops. The real code makes all
//! decisions, and these modules call it in the same way as the controller.
//!
//! The orchestrators create and stop tasks, the scheduler selects their nodes, the dispatcher talks to the
//! agents and detects lost nodes, and another loop changes the members of the Raft group.

mod agent_sessions;
mod loops;
mod members;
mod proposals;

use super::{
    checks::Budgets,
    controller::{ControllerEvent, Proposer},
    moves::list_moves,
    time::{MILLI, Micros},
    world::{World, trace},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};
use wharf_controller::{
    base::settings::Timings,
    core::leader_clock::LeaderClock,
    leader::decide::{
        Orchestrator, Reachability, Scheduler,
        dispatcher::{DispatcherState, EndReason, ProposalKind, SessionKey},
    },
    replica::Changes,
};
use wharf_leader::orchestrator::Limits;
use wharf_model::ids::{ControllerId, NodeId, Timestamp};
use wharf_replicated::{command::Command, state::State};

/// Delay before loops that exited start again.
const RESTART_DELAY: Micros = 200 * MILLI;

/// State of one leadership.
pub struct LeaderState {
    /// Number of the leadership. Timers and results with another number are ignored.
    number: u64,
    term: u64,
    /// Start of the leadership on the local clock of the machine.
    started: Micros,
    /// Changes of the published state that the loops have not handled yet.
    changes: Changes,
    /// Clock for the timestamps of proposals. It never goes back.
    clock: LeaderClock,
    orchestrator: Orchestrator,
    /// Number of the orchestrators' commands that have no result yet.
    pending_orchestrator_commands: usize,
    scheduler: Scheduler,
    /// Number of the scheduler's commands that have no result yet.
    pending_scheduler_commands: usize,
    /// Check of the tasks that the orchestrators and the scheduler stop.
    budgets: Budgets,
    dispatcher: DispatcherState,
    /// The dispatcher's proposals that have no result yet: kind and number of remaining commands.
    pending_dispatcher_proposals: BTreeMap<u64, (ProposalKind, usize)>,
    /// Comparison with the agents that other controllers reach.
    pub reachability: Reachability,
    streams_by_session: BTreeMap<SessionKey, u64>,
    sessions_by_stream: BTreeMap<u64, SessionKey>,
    /// Numbers of the moves that this leader executes, or that an earlier one has started.
    known_moves: BTreeSet<u64>,
    is_changing_members: bool,
    /// Earliest time of the next membership change.
    next_member_change: Micros,
    /// Time of the next scheduled run of the leader's loops.
    next_wake: Micros,
}

impl LeaderState {
    /// `redirected_agents` contains for each other controller the agents that have tried to connect to it.
    /// Returns the number of agents that respond to this leader, and for each other controller the number of
    /// its redirected agents that do not.
    #[must_use]
    pub fn compare_reachability(
        &self,
        redirected_agents: &BTreeMap<u64, Vec<NodeId>>,
        state: &State,
        local_time: Micros,
    ) -> (usize, Vec<(u64, usize)>) {
        let elapsed = self.elapsed(local_time);
        let agents_elsewhere = redirected_agents.iter().map(|(controller, agents)| {
            (*controller, self.dispatcher.count_not_responding(agents, state, elapsed))
        });
        (self.dispatcher.count_responding(elapsed), agents_elsewhere.collect())
    }

    /// Returns whether the session on a stream belongs to this leader.
    #[must_use]
    pub fn has_session(&self, stream: u64) -> bool {
        self.sessions_by_stream.contains_key(&stream)
    }

    /// Returns the time since the leadership began.
    #[must_use]
    pub fn elapsed(&self, local_time: Micros) -> Duration {
        Duration::from_micros(local_time.saturating_sub(self.started))
    }
}

impl World {
    fn leader_state(&mut self, controller: usize) -> Option<&mut LeaderState> {
        self.controllers[controller].process.as_mut()?.leader_state.as_mut()
    }

    /// Returns the number of a controller's leadership, or `None` if it is not the leader.
    #[must_use]
    pub fn find_leadership(&self, controller: usize) -> Option<u64> {
        Some(self.controllers[controller].process.as_ref()?.leader_state.as_ref()?.number)
    }

    /// Starts to execute the moves that clients have requested from this leader.
    fn start_new_moves(&mut self, controller: usize, state: &State) {
        if !self.options.has_schedules_and_moves {
            return;
        }
        for what in list_moves(state) {
            if let Some(leader_state) = self.leader_state(controller)
                && leader_state.known_moves.insert(what.route.number)
            {
                let leadership = leader_state.number;
                self.start_move(controller, leadership, what);
            }
        }
    }

    /// Returns the timestamp for a controller's proposals.
    pub fn proposal_time(&mut self, controller: usize) -> Timestamp {
        let machine = &mut self.controllers[controller];
        let wall_time = machine.clock.wall_time(self.now);
        let local_time = Duration::from_micros(machine.clock.local_time(self.now));
        let now = self.epoch + Duration::from_micros(self.now);
        let Some(process) = machine.process.as_mut() else { return wall_time };
        let median_time = process.peer_statuses.median_time(wall_time, &process.status, now);
        process.leader_state.as_mut().map_or(wall_time, |leader_state| match median_time {
            Some(wall_time) => leader_state.clock.now(wall_time, local_time),
            // Most voters have not reported their clocks yet.
            None => leader_state.clock.now_without_clocks(local_time),
        })
    }

    /// Starts or ends the leader's loops, and retries calls and sessions that waited for a leader.
    pub fn handle_leadership_change(&mut self, controller: usize) {
        let Some(process) = self.controllers[controller].process.as_ref() else { return };
        let leadership = process.leadership;
        let has_ended =
            |leader_state: &LeaderState| !leadership.leading || leader_state.term != leadership.term;
        if process.leader_state.as_ref().is_some_and(has_ended) {
            self.end_leadership(controller);
        }
        self.start_leadership(controller);
        self.retry_forwarded_calls(controller);
        let own_id = self.controllers[controller].id;
        // A new leader that has not caught up yet can neither accept sessions nor redirect them, so they keep
        // waiting.
        if leadership.leading || leadership.leader.is_some_and(|leader| leader != own_id) {
            let Some(process) = self.controllers[controller].process.as_mut() else { return };
            for (stream, hello) in mem::take(&mut process.waiting_sessions) {
                self.handle_first_message(controller, stream, hello);
            }
        }
    }

    /// Starts the loops if this controller is the leader and they do not run.
    pub fn start_leadership(&mut self, controller: usize) {
        let start = self.now;
        let local_time = self.controllers[controller].clock.local_time(self.now);
        let number = self.next_number();
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let leadership = process.leadership;
        if !leadership.leading || process.leader_state.is_some() {
            return;
        }
        let term = leadership.term;
        let changes = process.published.subscribe();
        let state = process.published.state();
        let limits =
            Limits { orphan_after: Duration::from_millis(self.options.orphan_after), ..Limits::default() };
        let timings = Timings {
            mass_loss_hold: self.options.mass_loss_hold,
            missed_if_unreachable: self.options.missed_if_unreachable,
            ..Timings::default()
        };
        let last_session = process.last_session;
        process.leader_state = Some(LeaderState {
            number,
            term,
            started: local_time,
            changes,
            clock: LeaderClock::new(state.now(), Duration::from_micros(local_time)),
            orchestrator: Orchestrator::new(limits),
            pending_orchestrator_commands: 0,
            scheduler: Scheduler::default(),
            pending_scheduler_commands: 0,
            budgets: Budgets::default(),
            dispatcher: DispatcherState::new(term, last_session, timings, &state, Duration::ZERO),
            pending_dispatcher_proposals: BTreeMap::new(),
            reachability: Reachability::new(Duration::ZERO, timings.node_timeout(state.nodes().count())),
            streams_by_session: BTreeMap::new(),
            sessions_by_stream: BTreeMap::new(),
            known_moves: list_moves(&state).map(|what| what.route.number).collect(),
            is_changing_members: false,
            next_member_change: start,
            next_wake: 0,
        });
        self.stats.terms += 1;
        self.checks.failure_detection.start_term(term, start);
        trace!(self, "controller {controller} is the leader of term {term}");
        // The first leader of a new cluster initializes it.
        if state.cluster().is_none()
            && let Some(init_command) = self.controllers[controller].init_command.clone()
        {
            let machine = &self.controllers[controller];
            let address = Command::SetControllerAddress {
                controller: ControllerId(machine.id),
                name: machine.address.clone(),
                address: machine.address.clone(),
            };
            self.propose_commands(controller, Proposer::Other, vec![init_command, address]);
        }
        if state.level() < self.options.level {
            let raise = Command::RaiseLevel { to: self.options.level };
            self.propose_commands(controller, Proposer::Other, vec![raise]);
        }
    }

    /// Stops the loops and redirects the agents to the next leader.
    fn end_leadership(&mut self, controller: usize) {
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let Some(mut leader_state) = process.leader_state.take() else { return };
        // If the loops start again in the same term, they must not reuse the numbers of these sessions.
        process.last_session = leader_state.dispatcher.end_all_sessions();
        trace!(self, "controller {controller} is no longer the leader");
        for stream in leader_state.streams_by_session.into_values() {
            self.end_agent_stream(controller, stream, EndReason::Deposed);
        }
    }

    /// Restarts the leader's loops after a failed proposal. The leadership may have ended although Raft has
    /// not reported it yet.
    pub(super) fn restart_leadership(&mut self, controller: usize) {
        self.end_leadership(controller);
        self.schedule_controller_event(controller, RESTART_DELAY, ControllerEvent::RestartLeader);
    }

    /// Returns whether a leader has recently received a message from a node. Operators see this before they
    /// declare a node down.
    #[must_use]
    pub fn is_responding(&self, controller: usize, node: NodeId) -> bool {
        let local_time = self.controllers[controller].clock.local_time(self.now);
        let leader_state =
            self.controllers[controller].process.as_ref().and_then(|process| process.leader_state.as_ref());
        leader_state.is_some_and(|leader_state| {
            leader_state.dispatcher.is_responding(node, leader_state.elapsed(local_time))
        })
    }
}

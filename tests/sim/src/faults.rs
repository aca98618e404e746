//! Simulated faults. The seed selects the kinds of faults for each run, so that rare combinations occur too.

mod machines;
mod network;
mod operator;

use super::{
    net::{Machine, NetworkQuality},
    node::NodeEvent,
    rng::Rng,
    time::{MILLI, Micros, SECOND},
    world::{Event, World, trace},
};

/// Kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "only kinds whose names do not tell enough have a comment")]
pub enum FaultKind {
    CrashController,
    CrashLeader,
    PauseController,
    SlowDisk,
    Partition,
    CutOneDirection,
    IsolateLeader,
    IsolateNode,
    CrashAgent,
    /// Restart the machine of a node, which ends its containers.
    Reboot,
    /// Shut down the machine of a node, which reports that to the controllers, and start it again.
    ShutDownNode,
    PauseNode,
    BadNetwork,
    /// Set the clock of a controller to another time.
    ClockJump,
    KillContainer,
    TransferLeadership,
    RemoveController,
    AddController,
    RemoveNode,
    CrashAllControllers,
    /// Crash the leader, and for some seconds also controllers that have just stored a vote.
    CrashVoters,
    /// Crash a node that has requested to join and has no response yet.
    CrashJoiningNode,
    /// Disconnect or turn off more than a third of the nodes at once.
    FailManyNodes,
    /// Declare an unresponsive node down, as an operator would.
    DeclareDown,
}

/// All kinds of faults.
const FAULT_KINDS: [FaultKind; 24] = [
    FaultKind::CrashController,
    FaultKind::CrashLeader,
    FaultKind::PauseController,
    FaultKind::SlowDisk,
    FaultKind::Partition,
    FaultKind::CutOneDirection,
    FaultKind::IsolateLeader,
    FaultKind::IsolateNode,
    FaultKind::CrashAgent,
    FaultKind::Reboot,
    FaultKind::ShutDownNode,
    FaultKind::PauseNode,
    FaultKind::BadNetwork,
    FaultKind::ClockJump,
    FaultKind::KillContainer,
    FaultKind::TransferLeadership,
    FaultKind::RemoveController,
    FaultKind::AddController,
    FaultKind::RemoveNode,
    FaultKind::CrashAllControllers,
    FaultKind::CrashVoters,
    FaultKind::CrashJoiningNode,
    FaultKind::FailManyNodes,
    FaultKind::DeclareDown,
];

/// Active fault that an event ends.
#[derive(Debug)]
pub enum ActiveFault {
    /// Disconnected links, each with sender and receiver.
    Disconnected(Vec<(Machine, Machine)>),
    /// Paused machine.
    Paused(Machine),
    /// Slow disk of a controller.
    SlowDisk(usize),
    /// Network with many lost and delayed packets.
    BadNetwork,
    /// Crashes of controllers after votes.
    VoterCrashes,
}

/// Faults of a run.
#[derive(Debug)]
pub struct Faults {
    /// Kinds of faults that can occur in this run.
    kinds: Vec<FaultKind>,
    /// Quality of the network without temporary faults.
    pub quality: NetworkQuality,
    /// True if controllers may crash after they have stored a vote. They restart almost at once, which would
    /// reveal a lost vote.
    pub voters_crash: bool,
}

impl Faults {
    /// Selects the kinds of faults and the network quality.
    #[must_use]
    pub fn choose(rng: &mut Rng) -> Self {
        // Each kind occurs in this run with this probability.
        let probability = rng.choose(&[0.2, 0.5, 0.9]).copied().unwrap_or(0.5);
        let mut kinds = Vec::new();
        for kind in FAULT_KINDS {
            if rng.chance(probability) {
                kinds.push(kind);
            }
        }
        // Values that are listed twice are twice as likely.
        let quality = NetworkQuality {
            delay: rng.choose(&[300, 1_000, 10_000]).copied().unwrap_or(1_000),
            spike_probability: rng.choose(&[0.0, 0.001, 0.02]).copied().unwrap_or(0.0),
            spike_delay: rng.range(20..=1_500) * MILLI,
            loss_probability: rng.choose(&[0.0, 0.0, 0.005, 0.05]).copied().unwrap_or(0.0),
            duplicate_probability: rng.choose(&[0.0, 0.0, 0.02]).copied().unwrap_or(0.0),
            can_reorder: rng.chance(0.3),
        };
        Faults { kinds, quality, voters_crash: false }
    }
}

impl World {
    /// Starts a random fault and schedules the next one.
    pub fn start_next_fault(&mut self) {
        if self.is_settling {
            return;
        }
        let kinds = self.options.fault_kinds.unwrap_or(&self.faults.kinds);
        if let Some(kind) = self.rng.choose(kinds).copied() {
            self.start_fault(kind);
        }
        let interval = self.rng.exponential(self.options.fault_interval);
        self.schedule(interval, Event::StartFault);
    }

    /// Ends a fault.
    pub fn end_fault(&mut self, fault: ActiveFault) {
        match fault {
            ActiveFault::Disconnected(links) => {
                trace!(
                    self,
                    "fault ends: {} links are connected again, the first is {:?}",
                    links.len(),
                    links.first()
                );
                links.into_iter().for_each(|(from, to)| self.net.reconnect(from, to));
            }
            ActiveFault::Paused(machine) => self.resume(machine),
            ActiveFault::SlowDisk(controller) => {
                self.controllers[controller].disk_delay = self.options.disk_delay;
            }
            ActiveFault::BadNetwork => self.net.quality = self.faults.quality,
            ActiveFault::VoterCrashes => self.faults.voters_crash = false,
        }
    }

    /// Returns a machine whose controller has joined and was not removed. It may be stopped.
    fn choose_controller(&mut self) -> usize {
        let members: Vec<usize> = (0..self.controllers.len())
            .filter(|controller| {
                !self.controllers[*controller].removed && self.controllers[*controller].id != 0
            })
            .collect();
        self.rng.choose(&members).copied().unwrap_or(0)
    }

    /// Returns the index of the leader with the highest term.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        let term_of_leader = |controller: &usize| {
            let process = self.controllers[*controller].process.as_ref()?;
            process.leadership.leading.then_some(process.leadership.term)
        };
        (0..self.controllers.len())
            .filter(|controller| term_of_leader(controller).is_some())
            .max_by_key(term_of_leader)
    }

    /// Draws the duration of a fault. A fifth of the faults last much longer than the others.
    fn draw_duration(&mut self) -> Micros {
        let mean = if self.rng.chance(0.8) { 2 * SECOND } else { 12 * SECOND };
        self.rng.exponential(mean)
    }

    fn start_fault(&mut self, kind: FaultKind) {
        trace!(self, "fault: {kind:?}");
        match kind {
            FaultKind::CrashController => {
                let controller = self.choose_controller();
                self.crash_controller(controller, "controller crashed");
            }
            FaultKind::CrashLeader => {
                if let Some(controller) = self.leader() {
                    self.crash_controller(controller, "leader crashed");
                }
            }
            FaultKind::CrashVoters => {
                self.faults.voters_crash = true;
                self.schedule(6 * SECOND, Event::EndFault(ActiveFault::VoterCrashes));
                if let Some(controller) = self.leader() {
                    self.crash_controller(controller, "leader crashed");
                }
            }
            FaultKind::CrashJoiningNode => {
                if self.crash_joining_node() {
                    self.stats.count_fault("joining machine crashed");
                }
            }
            FaultKind::CrashAllControllers => {
                for controller in 0..self.controllers.len() {
                    self.crash_controller(controller, "all controllers crashed");
                }
            }
            FaultKind::PauseController => {
                let controller =
                    if self.rng.chance(0.5) { self.leader().unwrap_or(0) } else { self.choose_controller() };
                self.pause(Machine::Controller(controller), "controller paused");
            }
            FaultKind::PauseNode => {
                let node = self.rng.index(self.nodes.len());
                self.pause(Machine::Node(node), "agent paused");
            }
            FaultKind::SlowDisk => {
                let controller = self.choose_controller();
                self.stats.count_fault("slow disk");
                self.controllers[controller].disk_delay = self.rng.range(50..=1_500) * MILLI;
                let duration = self.draw_duration();
                self.schedule(duration, Event::EndFault(ActiveFault::SlowDisk(controller)));
            }
            FaultKind::Partition => self.partition(),
            FaultKind::CutOneDirection => {
                let from = self.choose_controller();
                let to = self.choose_controller();
                self.disconnect_links(
                    vec![(Machine::Controller(from), Machine::Controller(to))],
                    "one direction disconnected",
                );
            }
            FaultKind::IsolateLeader => {
                let controller = self.leader().unwrap_or(0);
                if self.rng.chance(0.5) {
                    return self.disconnect_from_peers(controller);
                }
                // At least one direction is disconnected.
                let outbound = self.rng.chance(0.7);
                let inbound = self.rng.chance(0.7);
                self.isolate(
                    Machine::Controller(controller),
                    outbound,
                    inbound || !outbound,
                    "leader disconnected",
                );
            }
            FaultKind::IsolateNode => {
                let node = self.rng.index(self.nodes.len());
                // At least one direction is disconnected.
                let outbound = self.rng.chance(0.7);
                let inbound = self.rng.chance(0.7);
                self.isolate(Machine::Node(node), outbound, inbound || !outbound, "node disconnected");
            }
            FaultKind::CrashAgent => {
                let node = self.rng.index(self.nodes.len());
                self.crash_agent(node);
            }
            FaultKind::Reboot => {
                let node = self.rng.index(self.nodes.len());
                self.stats.count_fault("node rebooted");
                self.reboot(node);
                let delay = self.draw_duration();
                self.schedule_node_event(node, delay, NodeEvent::Start);
            }
            FaultKind::ShutDownNode => {
                let node = self.rng.index(self.nodes.len());
                self.shut_down_machine(node);
            }
            FaultKind::FailManyNodes => self.fail_many_nodes(),
            FaultKind::DeclareDown => self.declare_down(),
            FaultKind::BadNetwork => {
                self.stats.count_fault("bad network");
                // It also resets the connections of a controller that continues.
                let controller = self.choose_controller();
                self.close_peer_connections(controller);
                self.net.quality = NetworkQuality {
                    loss_probability: 0.3,
                    spike_probability: 0.2,
                    spike_delay: 400 * MILLI,
                    duplicate_probability: 0.05,
                    ..self.faults.quality
                };
                let duration = self.draw_duration();
                self.schedule(duration, Event::EndFault(ActiveFault::BadNetwork));
            }
            FaultKind::ClockJump => {
                let controller = self.choose_controller();
                self.stats.count_fault("clock set");
                let max_offset = self.options.max_clock_offset_millis;
                self.controllers[controller].clock.offset_millis =
                    self.rng.signed_range(-max_offset..=max_offset);
            }
            FaultKind::KillContainer => self.kill_container(),
            FaultKind::TransferLeadership => self.transfer_leadership(),
            FaultKind::RemoveController => self.remove_controller(),
            FaultKind::AddController => self.add_controller(),
            FaultKind::RemoveNode => self.remove_node(),
        }
    }

    /// Ends all faults, and starts all stopped processes.
    pub fn stop_faults(&mut self) {
        trace!(self, "all faults end");
        self.is_settling = true;
        self.faults.quality = NetworkQuality::GOOD;
        self.net.quality = NetworkQuality::GOOD;
        self.net.reconnect_all();
        self.options.failures_enabled = false;
        self.faults.voters_crash = false;
        for controller in 0..self.controllers.len() {
            self.controllers[controller].disk_delay = self.options.disk_delay;
            self.resume(Machine::Controller(controller));
            if self.controllers[controller].id != 0 {
                self.start_controller(controller);
            }
        }
        for node in 0..self.nodes.len() {
            self.resume(Machine::Node(node));
            self.start_agent(node);
            self.add_controller_addresses(node);
        }
    }

    /// Gives an agent the addresses of all controllers. If every controller that it knew was replaced while
    /// it was disconnected, an operator has to restart it with new addresses.
    fn add_controller_addresses(&mut self, node: usize) {
        let addresses: Vec<String> = self.controllers.iter().map(|machine| machine.address.clone()).collect();
        if let Some(agent) = self.nodes[node].agent.as_mut() {
            for address in addresses {
                if !agent.addresses.contains(&address) {
                    agent.addresses.push_back(address);
                }
            }
        }
    }
}

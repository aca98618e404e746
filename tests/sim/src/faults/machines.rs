//! Faults of single machines: crashes, pauses and killed containers.

use super::ActiveFault;
use crate::{
    controller::ControllerEvent,
    net::Machine,
    node::NodeEvent,
    time::{MILLI, Micros, SECOND},
    world::{Event, World},
};

impl World {
    /// Stops a controller, which starts again later. `kind` is the name of the fault in the statistics.
    pub(super) fn crash_controller(&mut self, controller: usize, kind: &'static str) {
        if self.controllers[controller].process.is_none() {
            return;
        }
        self.stats.count_fault(kind);
        self.stop_controller(controller);
        let delay = self.draw_duration();
        self.schedule_controller_event(controller, delay, ControllerEvent::Start);
    }

    /// Handles a vote that a controller has stored. While `Faults::voters_crash` is set, the controller may
    /// crash. It restarts almost at once, which would reveal a lost vote.
    pub fn handle_durable_vote(&mut self, controller: usize) {
        if self.faults.voters_crash && self.rng.chance(0.5) {
            self.stats.count_fault("voter crashed");
            self.stop_controller(controller);
            let delay = self.rng.exponential(15 * MILLI);
            self.schedule_controller_event(controller, delay, ControllerEvent::Start);
        }
    }

    /// Stops an agent, which starts again later.
    pub(super) fn crash_agent(&mut self, node: usize) {
        if self.nodes[node].agent.is_none() {
            return;
        }
        self.stats.count_fault("agent crashed");
        self.stop_agent(node);
        let delay = self.draw_duration();
        self.schedule_node_event(node, delay, NodeEvent::Start);
    }

    /// Shuts down the machine of an agent. The agent reports that, and starts no more containers. The machine
    /// is switched off some seconds later, with the containers that still run, and starts again.
    pub(super) fn shut_down_machine(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        if machine.agent.is_none() || machine.description.shutting_down {
            return;
        }
        machine.description.shutting_down = true;
        machine.description.trouble = "its machine shuts down".to_owned();
        self.stats.count_fault("node shut down");
        self.send_description(node);
        let delay = self.rng.range(1..=20) * SECOND;
        self.schedule_node_event(node, delay, NodeEvent::SwitchOff);
    }

    /// Switches off a machine after its shutdown, and starts it again later.
    pub fn switch_off(&mut self, node: usize) {
        self.reboot(node);
        let delay = self.draw_duration();
        self.schedule_node_event(node, delay, NodeEvent::Start);
    }

    /// Pauses a machine for a random time. `kind` is the name of the fault in the statistics.
    pub(super) fn pause(&mut self, machine: Machine, kind: &'static str) {
        self.pause_for(machine, kind, Self::draw_duration);
    }

    /// Like [`Self::pause`], for a chosen time. A machine that is paused already keeps its time.
    pub(crate) fn pause_for(
        &mut self,
        machine: Machine,
        kind: &'static str,
        choose_duration: impl FnOnce(&mut Self) -> Micros,
    ) {
        let paused_events = match machine {
            Machine::Controller(controller) => &mut self.controllers[controller].paused_events,
            Machine::Node(node) => &mut self.nodes[node].paused_events,
            Machine::Client(_) => return,
        };
        if paused_events.is_none() {
            *paused_events = Some(Vec::new());
            self.stats.count_fault(kind);
            let duration = choose_duration(self);
            self.schedule(duration, Event::EndFault(ActiveFault::Paused(machine)));
        }
    }

    /// Resumes a paused machine, which then handles all events that have arrived.
    pub fn resume(&mut self, machine: Machine) {
        let paused_events = match machine {
            Machine::Controller(controller) => self.controllers[controller].paused_events.take(),
            Machine::Node(node) => self.nodes[node].paused_events.take(),
            Machine::Client(_) => None,
        };
        for event in paused_events.into_iter().flatten() {
            self.queue.push(self.now, event);
        }
    }

    /// Ends a random running container with an error.
    pub(super) fn kill_container(&mut self) {
        let running: Vec<_> = self
            .nodes
            .iter()
            .enumerate()
            .flat_map(|(node, machine)| {
                let with_number = move |task| (node, task, machine.containers[&task].number);
                machine.running_tasks().map(with_number)
            })
            .collect();
        if let Some((node, task, container)) = self.rng.choose(&running).copied() {
            self.stats.count_fault("container killed");
            self.exit_container(node, task, container, 1);
        }
    }
}

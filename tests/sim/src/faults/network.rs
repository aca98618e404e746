//! Faults that disconnect machines from each other.

use super::ActiveFault;
use crate::{
    net::Machine,
    node::NodeEvent,
    time::{Micros, SECOND},
    world::{Event, World, trace},
};

impl World {
    /// Returns the controllers, nodes and clients.
    fn machines(&self) -> Vec<Machine> {
        let controllers = (0..self.controllers.len()).map(Machine::Controller);
        let nodes = (0..self.nodes.len()).map(Machine::Node);
        let clients = (0..self.clients.len()).map(Machine::Client);
        controllers.chain(nodes).chain(clients).collect()
    }

    /// Disconnects links, each with sender and receiver, for a random time. `kind` is the name of the fault
    /// in the statistics.
    pub(super) fn disconnect_links(&mut self, links: Vec<(Machine, Machine)>, kind: &'static str) {
        let duration = self.draw_duration();
        self.disconnect_links_for(links, kind, duration);
    }

    fn disconnect_links_for(&mut self, links: Vec<(Machine, Machine)>, kind: &'static str, duration: Micros) {
        let links: Vec<_> = links.into_iter().filter(|(from, to)| from != to).collect();
        if links.is_empty() {
            return;
        }
        self.stats.count_fault(kind);
        trace!(self, "{kind}: {} links are disconnected, the first is {:?}", links.len(), links.first());
        links.iter().for_each(|(from, to)| self.net.disconnect(*from, *to));
        self.schedule(duration, Event::EndFault(ActiveFault::Disconnected(links)));
    }

    /// Disconnects a machine from all others, for the packets that it sends, that it receives, or both.
    pub(super) fn isolate(&mut self, machine: Machine, outbound: bool, inbound: bool, kind: &'static str) {
        let mut links = Vec::new();
        for other in self.machines() {
            if outbound {
                links.push((machine, other));
            }
            if inbound {
                links.push((other, machine));
            }
        }
        self.disconnect_links(links, kind);
    }

    /// Disconnects a controller from the others. Agents and clients still reach it.
    pub(super) fn disconnect_from_peers(&mut self, controller: usize) {
        let machine = Machine::Controller(controller);
        let peers = (0..self.controllers.len()).map(Machine::Controller);
        let links = peers.flat_map(|peer| [(machine, peer), (peer, machine)]).collect();
        self.disconnect_links(links, "leader disconnected from peers");
    }

    /// Divides all machines into two random groups that cannot reach each other.
    pub(super) fn partition(&mut self) {
        let machines = self.machines();
        let mut first_group = Vec::new();
        let mut second_group = Vec::new();
        for machine in machines {
            if self.rng.chance(0.5) { first_group.push(machine) } else { second_group.push(machine) }
        }
        let mut links = Vec::new();
        for machine in &first_group {
            for other in &second_group {
                links.extend([(*machine, *other), (*other, *machine)]);
            }
        }
        self.disconnect_links(links, "partition");
    }

    /// Disconnects more than a third of the nodes or turns them off, all at the same moment. The leader
    /// treats this as a mass failure, and waits longer before it declares these nodes down.
    pub(super) fn fail_many_nodes(&mut self) {
        let count = self.nodes.len();
        let mut remaining: Vec<usize> = (0..count).collect();
        let failed_count = self.rng.range(count as u64 / 3 + 1..=count as u64);
        let failed: Vec<usize> =
            (0..failed_count).map(|_| remaining.swap_remove(self.rng.index(remaining.len()))).collect();
        let duration = self.rng.exponential(25 * SECOND);
        if self.rng.chance(0.5) {
            let all = self.machines();
            let links_of = |node: usize| {
                let machine = Machine::Node(node);
                let all = all.clone();
                all.into_iter().flat_map(move |other| [(machine, other), (other, machine)])
            };
            let links = failed.into_iter().flat_map(links_of).collect();
            return self.disconnect_links_for(links, "many nodes disconnected", duration);
        }
        self.stats.count_fault("many nodes without power");
        for node in failed {
            self.reboot(node);
            let delay = duration + self.rng.exponential(5 * SECOND);
            self.schedule_node_event(node, delay, NodeEvent::Start);
        }
    }
}

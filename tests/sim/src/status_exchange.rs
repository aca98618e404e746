//! Status exchange between controllers, about once per second. Controllers compare their clocks, and report
//! agents that were redirected to the leader although the leader receives no messages from these agents. The
//! real code makes all decisions.

use super::{
    controller::ControllerEvent,
    net::Machine,
    time::SECOND,
    world::{World, trace},
};
use std::time::Duration;
use wharf_controller::peers::status::ReceivedStatus;

impl World {
    /// Reads the status of all controllers that a controller reaches.
    pub fn exchange_status(&mut self, controller: usize) {
        let now = self.epoch + Duration::from_micros(self.now);
        for other in 0..self.controllers.len() {
            let own_machine = Machine::Controller(controller);
            let peer = Machine::Controller(other);
            let machine = &self.controllers[other];
            let is_responding_peer = other != controller && machine.paused_events.is_none();
            if !is_responding_peer
                || self.net.is_disconnected(own_machine, peer)
                || self.net.is_disconnected(peer, own_machine)
            {
                continue;
            }
            let Some(process) = machine.process.as_ref() else { continue };
            let status =
                process.peer_statuses.own_status(machine.clock.wall_time(self.now), &process.status, now);
            let id = machine.id;
            if let Some(process) = self.controllers[controller].process.as_ref() {
                process.peer_statuses.record(id, ReceivedStatus { received_at: now, status });
            }
        }
        self.yield_leadership(controller);
        self.schedule_controller_event(controller, SECOND, ControllerEvent::ExchangeStatus);
    }

    /// Transfers the leadership to a controller that reaches more agents.
    fn yield_leadership(&mut self, controller: usize) {
        let now = self.epoch + Duration::from_micros(self.now);
        let local = self.controllers[controller].clock.local_time(self.now);
        let Some(process) = self.controllers[controller].process.as_mut() else { return };
        let Some(leader_state) = process.leader_state.as_mut() else { return };
        let redirected_agents = process.peer_statuses.redirected_agents(now);
        let state = process.published.state();
        let (agents_here, agents_elsewhere) =
            leader_state.compare_reachability(&redirected_agents, &state, local);
        let elapsed = leader_state.elapsed(local);
        let Some(to) = leader_state.reachability.find_better_leader(elapsed, agents_here, &agents_elsewhere)
        else {
            return;
        };
        process.peer_statuses.record_leadership_transfer(now);
        process.core.transfer_leader(to, Box::new(|_| {}));
        self.stats.count_fault("leadership moved to the agents");
        trace!(
            self,
            "controller {controller} transfers the leadership to {to}, agents by controller: {agents_elsewhere:?}, here {agents_here}"
        );
    }
}

//! The whole simulated cluster as a platform.

use super::{LeaderView, NODES, Platform};
use crate::{
    checks::Checked,
    client::Client,
    controller::Proposer,
    options::Options,
    run::choose_options,
    time::{Micros, SECOND},
    trace::TraceMode,
    workload::Operation,
    world::World,
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_controller::replica::Changes;
use wharf_model::ids::{NodeId, TaskId};
use wharf_replicated::{command::Command, state::State};

/// Cluster with Raft, sessions, agents and all kinds of faults.
pub struct FullCluster {
    world: World,
    /// Changes that each leadership has not seen yet.
    subscriptions: BTreeMap<u64, Changes>,
}

impl FullCluster {
    /// Creates the cluster of a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let options = Options {
            clients: 0,
            controllers: 3,
            nodes: NODES,
            fault_interval: 8 * SECOND,
            tick: SECOND / 4,
            failures_enabled: false,
            has_schedules_and_moves: false,
            // A jump of the time would be a pause of the automation.
            max_clock_offset_millis: 100,
            ..choose_options(seed)
        };
        let mut world = World::new(seed, options, TraceMode::Off);
        world.set_up();
        FullCluster { world, subscriptions: BTreeMap::new() }
    }

    fn view_controller(&mut self, controller: usize) -> Option<LeaderView> {
        let number = self.world.find_leadership(controller)?;
        let machine = &self.world.controllers[controller];
        if machine.paused_events.is_some() {
            return None;
        }
        let published = &machine.process.as_ref()?.published;
        let subscription = self.subscriptions.entry(number).or_insert_with(|| published.subscribe());
        let changes = std::iter::from_fn(|| subscription.try_next()).collect();
        let state = published.state();
        Some(LeaderView { number, state, changes, now: self.world.proposal_time(controller) })
    }
}

impl Platform for FullCluster {
    fn now(&self) -> Micros {
        self.world.now
    }

    fn read_state(&self) -> (Arc<State>, u64) {
        let history = &self.world.checks.history;
        (Arc::new(history.latest_state().cloned().unwrap_or_default()), history.commands)
    }

    fn advance(&mut self, _: Micros) -> Checked {
        self.world.run_until(self.world.now + SECOND);
        self.world.violation.take().map_or(Ok(()), Err)
    }

    fn list_leaders(&mut self) -> Vec<LeaderView> {
        let controllers = 0..self.world.controllers.len();
        let mut views = Vec::from_iter(controllers.filter_map(|controller| self.view_controller(controller)));
        views.sort_by_key(|view| view.number);
        views
    }

    fn propose(&mut self, leader: u64, commands: Vec<Command>) {
        let mut controllers = 0..self.world.controllers.len();
        if let Some(controller) = controllers.find(|index| self.world.find_leadership(*index) == Some(leader))
        {
            self.world.propose_commands(controller, Proposer::Other, commands);
            self.world.process_effects(controller);
        }
    }

    fn request(&mut self, command: Command) {
        self.world.queue_operation(Operation::Command(Box::new(command)));
    }

    fn has_answered(&self) -> bool {
        self.world.clients.iter().all(Client::is_idle)
    }

    fn is_running(&self, task: TaskId) -> bool {
        let mut containers = self.world.nodes.iter().filter_map(|machine| machine.containers.get(&task));
        containers.any(|container| container.exit_code.is_none())
    }

    fn has_started(&self, task: TaskId) -> bool {
        self.world.checks.runs.has_started(task)
    }

    fn end_faults(&mut self) {
        self.world.stop_faults();
    }

    fn switch_off(&mut self, node: NodeId) {
        // A node whose machine was reset is off already.
        if let Some(index) = self.world.nodes.iter().position(|machine| machine.id == Some(node)) {
            self.world.reboot(index);
        }
    }
}

//! Changes of the simulated cluster ([`World`]) that an operator makes while other faults are active.

use crate::{workload::Operation, world::World};
use wharf_model::{NodeState, ids::ControllerId};
use wharf_replicated::command::Command;

/// Maximum number of machines with controllers in a run, including removed ones.
const MAX_CONTROLLERS: usize = 8;
/// Maximum number of controllers in the cluster.
const MAX_MEMBERS: usize = 5;

impl World {
    /// Transfers the leadership to the second controller, or to the only one.
    pub(super) fn transfer_leadership(&mut self) {
        self.stats.count_fault("leader transferred");
        let target = usize::from(self.controllers.len() > 1);
        let id = self.controllers[target].id;
        self.queue_operation(Operation::TransferLeadership(id));
    }

    /// Declares an unresponsive node down, as an operator would.
    pub(super) fn declare_down(&mut self) {
        let (Some(state), Some(leader)) = (self.checks.history.latest_state(), self.leader()) else {
            return;
        };
        let expected = state.nodes().filter(|node| node.status.state != NodeState::Down);
        let unresponsive: Vec<_> =
            expected.map(|node| node.id).filter(|node| !self.is_responding(leader, *node)).collect();
        if let Some(node) = self.rng.choose(&unresponsive).copied() {
            self.stats.count_fault("node declared down");
            let nodes = vec![(node, NodeState::Down, "declared down".to_owned())];
            self.queue_operation(Operation::Command(Box::new(Command::SetNodeStates { nodes })));
        }
    }

    /// Removes a random controller from the cluster.
    pub(super) fn remove_controller(&mut self) {
        let Some(state) = self.checks.history.latest_state() else { return };
        let members: Vec<u64> = state.controllers().map(|controller| controller.id.0).collect();
        if let Some(id) = self.rng.choose(&members).copied() {
            self.stats.count_fault("controller removed");
            self.queue_operation(Operation::RemoveController(ControllerId(id)));
        }
    }

    /// Adds a controller on a new machine, unless there are enough.
    pub(super) fn add_controller(&mut self) {
        let members = self.checks.history.latest_state().map_or(0, |state| state.controllers().count());
        if self.controllers.len() < MAX_CONTROLLERS && members < MAX_MEMBERS {
            self.stats.count_fault("controller added");
            let controller = self.new_controller();
            self.queue_operation(Operation::JoinController(controller));
        }
    }

    /// Removes a random node, unless only two are left.
    pub(super) fn remove_node(&mut self) {
        let Some(state) = self.checks.history.latest_state() else { return };
        let nodes: Vec<_> = state.nodes().map(|node| (node.id, node.status.state)).collect();
        if nodes.len() < 3 {
            return;
        }
        if let Some((node, state)) = self.rng.choose(&nodes).copied() {
            self.stats.count_fault(if state == NodeState::Ready {
                "ready node removed"
            } else {
                "lost node removed"
            });
            self.queue_operation(Operation::Command(Box::new(Command::RemoveNode { node, force: true })));
        }
    }
}

//! Functions that the tests of several scenarios use.

use crate::{net::Machine, world::World};
use wharf_replicated::state::State;

/// Returns the state of the leader.
pub(super) fn leader_state(world: &World) -> State {
    let leader = world.leader().expect("a leader");
    (*world.controllers[leader].process.as_ref().unwrap().published.state()).clone()
}

/// Disconnects a controller from these nodes.
pub(super) fn disconnect_nodes(world: &mut World, controller: usize, nodes: std::ops::Range<usize>) {
    for node in nodes {
        world.net.disconnect(Machine::Controller(controller), Machine::Node(node));
        world.net.disconnect(Machine::Node(node), Machine::Controller(controller));
    }
}

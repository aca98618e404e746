//! Checks whether a task may run on a node. The scheduler and the state machine use the same check, so that
//! the state machine accepts what the scheduler chooses. Only the leader adds `unwritten_copies` and
//! `system_reserve`.

mod bound_volumes;
mod csi;
mod local_ports;
mod locations;
mod moves;
mod namespaces;
pub(crate) mod node_subnets;
mod preemption;
mod shared_paths;
pub(crate) mod steps;
mod system_reserve;
mod unwritten_copies;

pub(crate) use crate::state::eligibility::check_port_addresses;
pub use crate::state::{
    Candidate, DirectoryElsewhere, Reason, check_eligibility, check_placement_rules,
    eligibility::lacks_matching_node, find_eligible_slots, get_property,
};
pub use local_ports::SplitPorts;
pub use locations::Locations;
pub(crate) use locations::MAX_NAMED_NODES;
pub use moves::{
    check_move, count_allowed_moves, find_service_obstacle, find_task_obstacle, is_moving, is_replicated,
    list_claimed_nodes, list_neighbour_nodes,
};
pub(crate) use node_subnets::NodeSubnets;
pub use preemption::{Preemptor, add_if_feasible, is_protected};
pub use shared_paths::SplitPath;
pub use system_reserve::spares_reserve;

use crate::state::NodeLoad;
use std::sync::Arc;
use wharf_model::{
    Allocation, DeviceRequest, Node, PortMode, PortRange, Reservation, TaskTemplate, WHOLE_DEVICE,
    choose_devices,
};

/// Checks whether the task `candidate` may run on `node`, which has `load`. `locations` contains the nodes of
/// volumes and networks.
///
/// # Errors
/// Returns the reason of the first filter that rejects the node.
pub fn check_feasibility(
    candidate: Candidate<'_>,
    node: &Node,
    load: &NodeLoad,
    locations: &Locations<'_>,
) -> Result<(), Reason> {
    compute_allocation(candidate, node, load, locations).map(drop)
}

/// Makes the same check as [`check_feasibility`] and returns what `candidate` gets on the node: devices, and
/// namespaces of other tasks.
///
/// # Errors
/// Returns the reason of the first filter that rejects the node.
pub fn compute_allocation(
    candidate: Candidate<'_>,
    node: &Node,
    load: &NodeLoad,
    locations: &Locations<'_>,
) -> Result<Option<Arc<Allocation>>, Reason> {
    check_eligibility(locations.state, candidate, node)?;
    let namespace_owners = locations.find_namespace_owners(candidate, node)?;
    locations.check(candidate, node, load)?;
    locations.state.check_affinities(candidate, node.id, load)?;
    // Tasks that will share the namespaces of this one (its "users") have to run on the same node, so their
    // resources and devices must fit, too.
    let (user_reservation, user_devices) = locations.check_namespace_users(candidate, node, load)?;
    let template = candidate.template;
    let own_reservation = template.resources.reservations;
    let needed = Reservation {
        nano_cpus: own_reservation.nano_cpus.saturating_add(user_reservation.nano_cpus),
        memory: own_reservation.memory.saturating_add(user_reservation.memory),
    };
    check_reservation(needed, node, load)?;
    if locations.is_for_leader() {
        system_reserve::check(locations.state, candidate, needed, node, load)?;
    }
    // A standalone container occupies its ports only while it runs, so its node checks them at each start.
    if !template.container.is_standalone() {
        check_host_ports(candidate, load, locations)?;
    }
    let max_tasks = template.placement.max_replicas_per_node;
    if max_tasks > 0 && load.count_tasks(candidate.service) >= max_tasks {
        return Err(Reason::MaxReplicas);
    }
    let mut allocation = Allocation { namespace_owners, ..Allocation::default() };
    for (position, share) in assign_devices(template, user_devices, node, load)? {
        let name = &node.description.devices[position].name;
        allocation.devices.push(name.clone());
        if share < WHOLE_DEVICE {
            allocation.shares.insert(name.clone(), share);
        }
    }
    Ok((allocation != Allocation::default()).then(|| Arc::new(allocation)))
}

/// Checks only that a node with `load` has the processors, memory, ports and devices for `candidate`.
pub fn check_capacity(
    candidate: Candidate<'_>,
    node: &Node,
    load: &NodeLoad,
    locations: &Locations<'_>,
) -> Result<(), Reason> {
    check_reservation(candidate.template.resources.reservations, node, load)?;
    check_host_ports(candidate, load, locations)?;
    assign_devices(candidate.template, Vec::new(), node, load).map(drop)
}

fn check_reservation(needed: Reservation, node: &Node, load: &NodeLoad) -> Result<(), Reason> {
    // A task that reserves nothing fits on every node, even on an overcommitted one.
    if load.reserved.nano_cpus.saturating_add(needed.nano_cpus) > node.description.nano_cpus
        && needed.nano_cpus > 0
    {
        return Err(Reason::Cpus);
    }
    if load.reserved.memory.saturating_add(needed.memory) > node.description.memory && needed.memory > 0 {
        return Err(Reason::Memory);
    }
    Ok(())
}

/// Checks that the node has a free number for each port that the task publishes on its own node.
fn check_host_ports(
    candidate: Candidate<'_>,
    load: &NodeLoad,
    locations: &Locations<'_>,
) -> Result<(), Reason> {
    for port in candidate.template.container.ports.iter().filter(|port| port.mode == PortMode::Host) {
        let Some(range) = port.published.map(PortRange::from).or(port.published_range) else { continue };
        // `load` has ports that tasks publish on this node only, `locations` the ports that services publish
        // on all nodes.
        let is_free = |number: &u16| {
            !load.is_port_taken(*number, port.protocol) && !locations.is_published(*number, port.protocol)
        };
        // If the port is a range, each task of the service on this node uses one number of it. The node
        // chooses these numbers, so `load` does not contain them. The range thus needs more free numbers than
        // the service has tasks there.
        let used_by_service = if port.published.is_some() { 0 } else { load.count_tasks(candidate.service) };
        if range.numbers().filter(is_free).nth(used_by_service as usize).is_none() {
            return Err(Reason::HostPort(range, port.protocol));
        }
    }
    Ok(())
}

/// Chooses devices for a task, and returns the position of each device in the node's list with the task's
/// share. Enough devices must remain for `user_requests`, the requests of tasks that will share the
/// namespaces of this task.
fn assign_devices(
    template: &TaskTemplate,
    user_requests: Vec<&DeviceRequest>,
    node: &Node,
    load: &NodeLoad,
) -> Result<Vec<(usize, u16)>, Reason> {
    let requests: Vec<&DeviceRequest> = template.container.devices.requests.iter().collect();
    let devices = &node.description.devices;
    let choose = |requests: &[&DeviceRequest]| {
        choose_devices(requests, devices, |position| load.find_free_part(&devices[position]))
            .map_err(|reason| Reason::Devices(reason.0))
    };
    if !user_requests.is_empty() {
        // This only checks that enough devices are free. The tasks that will share the namespaces get theirs
        // when they are placed.
        choose(&requests.iter().copied().chain(user_requests).collect::<Vec<_>>())?;
    }
    choose(&requests)
}

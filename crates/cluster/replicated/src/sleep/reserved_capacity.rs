//! Makes sure that a service which has scaled to zero ("sleeps") can wake again.
//!
//! If only one node can run the service, usually because its data is there, the resources of its first task
//! stay reserved on that node. The scheduler and the rebalancing add the reservation to their copies of the
//! node's load, as an imaginary task. It is not stored in the state.

use crate::{
    feasibility::{
        Candidate, Locations, Reason, check_eligibility, check_feasibility, check_placement_rules,
        compute_allocation,
    },
    state::{NodeLoad, State},
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    Allocation, Availability, Distance, Node, NodeState, Reservation, Service, Slot,
    expand::{TaskContext, expand_volume_names},
    ids::{NodeId, TaskId},
};

/// Resources of a node that stay free for the first task of a service that sleeps or wakes.
#[derive(Clone)]
pub struct ReservedCapacity {
    /// Sleeping service.
    pub service: Arc<Service>,
    /// Node that keeps the capacity.
    pub node: NodeId,
    allocation: Option<Arc<Allocation>>,
}

impl ReservedCapacity {
    /// Returns the id of the imaginary task. It is the service's id, which no real task has, because one
    /// counter numbers services and tasks.
    fn task(&self) -> TaskId {
        TaskId(self.service.id.0)
    }

    /// Adds the future task to a copy of the node's load.
    pub fn add_to(&self, load: &mut NodeLoad) {
        load.add_task(self.task(), self.service.id, &self.service.spec.template);
        load.assign_devices(self.task(), self.allocation.as_ref());
    }

    /// Reverts [`ReservedCapacity::add_to`].
    pub fn remove_from(&self, load: &mut NodeLoad) {
        load.remove_task(self.task(), self.service.id, &self.service.spec.template);
    }
}

/// Describes the task with which a service wakes, which is the task of slot 1.
fn create_candidate(service: &Service) -> Candidate<'_> {
    Candidate { template: &service.spec.template, service: service.id, slot: Slot::Replica(1) }
}

/// Returns the reservations of all services that can sleep and have no task on a node. If other tasks have
/// taken the capacity already, nothing is reserved, because the successors of these tasks will need it.
pub fn list_reserved_capacity(state: &State) -> Vec<ReservedCapacity> {
    let reserves_resources = |service: &Service| {
        let template = &service.spec.template;
        template.resources.reservations != Reservation::default()
            || !template.container.devices.requests.is_empty()
    };
    let sleepers = state
        .services()
        .filter(|service| service.spec.can_sleep() && !service.removing && service.stop.is_none());
    let locations = Locations::new(state);
    let mut reservations = Vec::new();
    let mut loads: BTreeMap<NodeId, NodeLoad> = BTreeMap::new();
    for service in sleepers.filter(|service| reserves_resources(service) && !state.has_placed_task(service)) {
        let Some(node) = find_only_node(&locations, service) else { continue };
        let load = loads.entry(node.id).or_insert_with(|| state.load(node.id));
        // Tasks that the service still has are stopping, so their capacity will be free when it wakes.
        let mut future_load = load.clone();
        for stopping in state.tasks_of(service.id) {
            state.release_capacity(&mut future_load, stopping);
        }
        let allocation = match compute_allocation(create_candidate(service), node, &future_load, &locations) {
            Ok(allocation) => allocation,
            Err(Reason::Cpus | Reason::Memory | Reason::Devices(_)) => continue,
            // Other reasons are temporary: a volume is being copied, or a neighbour sleeps too.
            Err(_) => None,
        };
        let reserved = ReservedCapacity { service: service.clone(), node: node.id, allocation };
        reserved.add_to(load);
        reservations.push(reserved);
    }
    reservations
}

/// Returns the only node that can run a service. Nodes that are down or drained count, because they usually
/// return.
fn find_only_node<'a>(locations: &Locations<'a>, service: &Service) -> Option<&'a Node> {
    let state = locations.state;
    let candidate = create_candidate(service);
    let empty = NodeLoad::default();
    // Data binds a service to a node: its own data, or the data of a service which it must be near.
    let rules = candidate.template.placement.affinities.iter().filter(|rule| rule.requires(Distance::Near));
    let mut neighbours = rules.filter_map(|rule| state.find_neighbour(service, rule));
    let of_neighbour = || neighbours.find_map(|other| find_data_node(state, other));
    if let Some(node) = find_data_node(state, service).or_else(of_neighbour) {
        return state.node(node).map(|node| &**node);
    }
    let mut suitable =
        state.nodes().filter(|node| match check_feasibility(candidate, node, &empty, locations) {
            Ok(()) => true,
            Err(Reason::NotReady | Reason::Unavailable | Reason::Trouble(_)) => {
                check_placement_rules(candidate, node).is_ok()
            }
            Err(_) => false,
        });
    let first = suitable.next()?;
    suitable.next().is_none().then_some(&**first)
}

/// Returns the node to which a local volume or a bind-mounted directory with data binds the task of slot 1.
fn find_data_node(state: &State, service: &Service) -> Option<NodeId> {
    let container = &service.spec.template.container;
    let context = TaskContext::new(service, Slot::Replica(1), /* node */ None);
    let of_image = service.list_all_image_volumes(container).map(|(name, _)| (&**name).into());
    let of_volume = expand_volume_names(container, Some(context)).chain(of_image).find_map(|name| {
        let volume = state.volume(&name).filter(|volume| !volume.is_shared() && volume.csi.is_none())?;
        if volume.data.count_homes() == 1 { volume.data.list_homes().next() } else { None }
    });
    of_volume.or_else(|| {
        let mut directories = state.directories_of(&service.name, 1);
        let used = directories
            .find(|found| container.list_writable_directories().any(|source| *source == *found.key.source));
        used.map(|directory| directory.node)
    })
}

/// Returns whether a node would accept a new task of a service, if it had capacity.
pub fn has_usable_node(state: &State, service: &Service) -> bool {
    let candidate = create_candidate(service);
    // A node whose state is not known yet usually becomes ready.
    let is_usable = |node: &Node| {
        node.status.state == NodeState::Unknown || check_eligibility(state, candidate, node).is_ok()
    };
    match find_data_node(state, service) {
        Some(node) => state.node(node).is_some_and(|node| is_usable(node)),
        // A cordoned node accepts the slot only as long as that has a task there.
        None => state.nodes().any(|node| node.availability == Availability::Active && is_usable(node)),
    }
}

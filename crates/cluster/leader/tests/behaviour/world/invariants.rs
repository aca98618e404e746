//! Invariants of the cluster, checked after every step.

use super::{Agent, single_writer::SingleWriter};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    DesiredState, NetworkDriver, NodeState, Order, PortMode, Reservation, Service, Slot, Task, TaskState,
    ids::{NodeId, ServiceId, TaskId},
    level::Level,
    local_name::creating_node,
};
use wharf_replicated::{
    event::Event,
    feasibility::{Candidate, check_eligibility},
    state::{NodeLoad, State},
};

/// Earlier observations that the invariants refer to.
#[derive(Default)]
pub struct Invariants {
    /// State, desired state, node and template of each task.
    tasks: BTreeMap<TaskId, (TaskState, DesiredState, Option<NodeId>, u64)>,
    highest_id: u64,
    /// Tasks whose node was declared down while they ran. They may run at the same time as their successors.
    lost: BTreeSet<TaskId>,
    /// Stricter check of slots whose containers write data.
    single_writer: SingleWriter,
    /// Services that had the update order start-first at some time.
    start_first: BTreeSet<ServiceId>,
}

impl Invariants {
    /// Checks the state after a command that caused `events`.
    pub fn check(&mut self, state: &State, events: &[Event], agents: &BTreeMap<NodeId, Agent>) {
        self.check_new_ids(events);
        self.check_task_changes(state, events);
        check_loads(state);
        check_capacity(state);
        let placement = |event: &Event| match event {
            Event::TaskPlaced { id, node, .. } => Some((*id, *node)),
            _ => None,
        };
        for (index, event) in events.iter().enumerate() {
            if let Some((id, node)) = placement(event) {
                let later = events[index + 1..].iter().filter_map(placement).map(|(id, _)| id).collect();
                check_placement(state, id, node, &later);
            }
        }
        check_volumes(state);
        check_allocations(state);
        check_subnets(state);
        check_networks(state);
        self.check_slots(state, agents);
        self.single_writer.check(state, agents);
    }

    fn check_new_ids(&mut self, events: &[Event]) {
        for event in events {
            let id = match event {
                Event::TaskCreated { id, .. } => id.0,
                Event::ServiceCreated { id, .. } => id.0,
                Event::NodeRegistered { node } => node.id.0,
                _ => continue,
            };
            // The first id is 0.
            assert!(id > self.highest_id || self.highest_id == 0, "ID {id} is reused");
            self.highest_id = id;
        }
    }

    fn check_task_changes(&mut self, state: &State, events: &[Event]) {
        for task in state.tasks() {
            let status = task.status.state;
            let current = (status, task.desired, task.node, task.template_version);
            if let Some((previous, desired, node, template_version)) = self.tasks.insert(task.id, current) {
                let is_valid = previous <= status && !(previous.is_final() && previous != status);
                assert!(is_valid, "previous state {previous}: {task:?}");
                assert!(desired <= task.desired, "previous desired state {desired}: {task:?}");
                let is_moved =
                    events.iter().any(|event| matches!(event, Event::TaskMoved { id, .. } if *id == task.id));
                assert!(node.is_none() || node == task.node || is_moved, "previous node {node:?}: {task:?}");
                assert_eq!(template_version, task.template_version);
            }
        }
    }

    /// Checks that each slot runs at most one task, except during updates that start new tasks first and
    /// after the loss of a node.
    fn check_slots(&mut self, state: &State, agents: &BTreeMap<NodeId, Agent>) {
        let starts_first = state.services().filter(|service| {
            service.spec.update.order == Order::StartFirst
                || service.spec.rollback.order == Order::StartFirst
                || service.spec.canary.is_some()
        });
        self.start_first.extend(starts_first.map(|service| service.id));
        let is_down = |id| state.node(id).is_none_or(|node| node.status.state == NodeState::Down);
        let mut running: BTreeMap<(ServiceId, Slot), Vec<TaskId>> = BTreeMap::new();
        for agent in agents.values() {
            let is_lost = is_down(agent.node);
            for (id, state_on_node) in &agent.tasks {
                if is_lost {
                    self.lost.insert(*id);
                }
                let runs = matches!(state_on_node, TaskState::Starting | TaskState::Running);
                if let Some(task) = state.task(*id)
                    && runs
                    && !self.lost.contains(id)
                {
                    running.entry((task.service, task.slot)).or_default().push(*id);
                }
            }
        }
        for ((service, slot), tasks) in running {
            let tasks: Vec<_> = tasks.into_iter().filter_map(|id| state.task(id)).collect();
            let starts_first = self.start_first.contains(&service);
            assert!(tasks.len() < 2 || starts_first, "slot {slot} runs {tasks:#?}");
        }
    }
}

/// Checks the loads of nodes and the list of unplaced tasks against the tasks.
fn check_loads(state: &State) {
    let mut expected: BTreeMap<NodeId, NodeLoad> = BTreeMap::new();
    for task in state.tasks().filter(|task| !task.is_final()) {
        let Some(node) = task.node else { continue };
        let load = expected.entry(node).or_default();
        let template = state.template_of(task).expect("templates in use are kept");
        load.add_task(task.id, task.service, template);
        load.assign_devices(task.id, task.allocation.as_ref());
        load.change_networks(template.container.network_names(), task.network_names(&template.container));
        if task.desired > DesiredState::Running {
            load.mark_stopping(task.id, task.service);
        }
        // A standalone container occupies the ports that its node reports.
        if task.status.container.is_some() {
            load.set_ports(task.id, &task.status.ports);
        }
    }
    let loads: BTreeMap<NodeId, NodeLoad> = state.loads().map(|(node, load)| (node, load.clone())).collect();
    assert_eq!(loads, expected);
    let unplaced: BTreeSet<TaskId> = state.unplaced_tasks().map(|task| task.id).collect();
    let expected: BTreeSet<TaskId> =
        state.tasks().filter(|task| task.node.is_none() && task.is_wanted()).map(|task| task.id).collect();
    assert_eq!(unplaced, expected);
}

/// Checks that memory, processors and ports of nodes are not overcommitted. The sums are calculated from the
/// tasks, because `NodeLoad` could be wrong.
fn check_capacity(state: &State) {
    let mut reserved: BTreeMap<NodeId, Reservation> = BTreeMap::new();
    let mut ports = BTreeSet::new();
    for task in state.tasks().filter(|task| !task.is_final()) {
        let Some(id) = task.node else { continue };
        let Some(node) = state.node(id) else { continue };
        let template = state.template_of(task).expect("templates in use are kept");
        let total = reserved.entry(id).or_default();
        total.memory += template.resources.reservations.memory;
        total.nano_cpus += template.resources.reservations.nano_cpus;
        assert!(total.memory <= node.description.memory, "the memory of {} is overcommitted", node.name);
        assert!(
            total.nano_cpus <= node.description.nano_cpus,
            "the processors of {} are overcommitted",
            node.name
        );
        for (port, protocol, mode) in template.container.published_ports() {
            // The node checks the ports of standalone containers when it starts them.
            let is_checked = mode == PortMode::Host && !template.container.is_standalone();
            let is_free = !is_checked || ports.insert((id, port, protocol));
            assert!(is_free, "port {port} is assigned twice");
        }
    }
}

/// Checks that tasks run on the nodes of their volumes.
fn check_volumes(state: &State) {
    for task in state.tasks().filter(|task| !task.is_final()) {
        let Some(node) = task.node else { continue };
        // The volume of a task that is stopping may have been removed. Below feature level 3, only agents
        // manage volumes.
        if !task.is_wanted() || state.level() < Level::THIRD {
            continue;
        }
        for name in &state.volumes_of(task) {
            // A project's directory may get its node after its tasks. Their own tests check what they see.
            if state.volume(name).and_then(|volume| volume.find_binding()).is_some() {
                continue;
            }
            // A CSI volume follows its tasks.
            let is_on_node =
                state.volume(name).is_some_and(|volume| volume.csi.is_some() || volume.data.is_on(node));
            assert!(is_on_node, "{task:?} uses {name}: {:?}", state.volume(name));
        }
    }
}

/// Checks that tasks that share namespaces are on one node, and that no device has more tasks than it
/// supports.
fn check_allocations(state: &State) {
    let mut users: BTreeMap<(NodeId, &str), u32> = BTreeMap::new();
    for task in state.tasks().filter(|task| !task.is_final()) {
        let (Some(allocation), Some(node)) = (&task.allocation, task.node) else { continue };
        for owner in allocation.namespace_owners.values().filter_map(|owner| state.task(*owner)) {
            assert_eq!(owner.node, Some(node), "{task:?} shares namespaces with {owner:?}");
        }
        for (device, share) in allocation.device_shares() {
            *users.entry((node, device)).or_default() += u32::from(share);
        }
    }
    for ((node, name), count) in users {
        let node = state.node(node);
        let device = node.and_then(|node| node.description.devices.iter().find(|device| device.name == name));
        assert!(
            device.is_none_or(|device| count <= 1000 * device.tasks),
            "tasks use {count} thousandths of {name}"
        );
    }
}

/// Checks that subnets of networks, and the subnets of nodes and services within a network, do not overlap.
fn check_subnets(state: &State) {
    let networks: Vec<_> = state.networks().collect();
    for (index, network) in networks.iter().enumerate() {
        for other in &networks[index + 1..] {
            // The users of each node have networks of their own.
            let nodes = creating_node(&network.name).zip(creating_node(&other.name));
            let is_separate = nodes.is_some_and(|(node, other)| node != other);
            assert!(
                (is_separate || !network.subnet.overlaps(other.subnet)) && network.vni != other.vni,
                "{network:?} {other:?}"
            );
        }
        let services = network.spec.driver.service_subnet(network.subnet);
        let addresses: Vec<_> = network.services.values().collect();
        // Standalone containers can have the same address, of which one runs.
        let is_standalone = |id| state.service(id).is_some_and(|service| service.is_standalone());
        for (index, (service, address)) in network.services.iter().enumerate() {
            let mut others = network.services.iter().skip(index + 1).filter(|(_, other)| *other == address);
            assert!(others.all(|(other, _)| is_standalone(*service) && is_standalone(*other)), "{network:?}");
        }
        // A requested address may lie outside the subnet for services, but not in a node's subnet.
        let is_in_node_subnet =
            |address: std::net::Ipv4Addr| network.nodes.values().any(|subnet| subnet.contains(address));
        assert!(addresses.iter().all(|address| network.subnet.contains(**address)), "{network:?}");
        let is_overlay = network.spec.driver == NetworkDriver::Overlay;
        assert!(!is_overlay || !addresses.iter().any(|address| is_in_node_subnet(**address)), "{network:?}");
        let mut subnets: Vec<_> = network.nodes.values().copied().collect();
        subnets.push(services);
        subnets.sort();
        // A bridge network has the same subnet on each node.
        if network.spec.driver == NetworkDriver::Bridge {
            subnets.dedup();
        }
        assert!(subnets.windows(2).all(|pair| !pair[0].overlaps(pair[1])), "{network:?}");
        assert!(network.nodes.keys().all(|node| state.node(*node).is_some()), "{network:?}");
        assert!(network.services.keys().all(|service| state.service(*service).is_some()), "{network:?}");
    }
}

/// Checks that services and tasks have addresses in their networks. The networks of a stopped container may
/// be gone.
fn check_networks(state: &State) {
    let is_stopped = |service: &Service| {
        let is_active = |task: &Arc<Task>| {
            task.status.container.as_ref().is_some_and(|container| container.phase.is_active())
        };
        service.is_standalone() && !state.tasks_of(service.id).any(is_active)
    };
    for service in state.services().filter(|service| !service.removing && !is_stopped(service)) {
        for name in service.spec.template.container.network_names() {
            let network = state.network(name).expect("networks of services exist");
            assert!(network.services.contains_key(&service.id), "{service:?} has no address in {network:?}");
        }
    }
    for task in state.tasks().filter(|task| !task.is_final()) {
        let (Some(node), Some(template)) = (task.node, state.template_of(task)) else { continue };
        if state.service(task.service).is_some_and(|service| is_stopped(service)) {
            continue;
        }
        for name in task.network_names(&template.container) {
            let has_addresses = state.network(name).is_some_and(|network| {
                network.nodes.contains_key(&node) && network.services.contains_key(&task.service)
            });
            assert!(has_addresses, "{task:?} uses {name}: {:?}", state.network(name));
        }
    }
}

/// Checks the node of a new placement. `later` contains the tasks that the same command placed after this
/// one. They do not count towards the maximum per node.
fn check_placement(state: &State, id: TaskId, node: NodeId, later: &BTreeSet<TaskId>) {
    let task = state.task(id).expect("a placed task exists");
    let template = state.template_of(task).expect("templates in use are kept");
    let candidate = Candidate { template, service: task.service, slot: task.slot };
    assert_eq!(check_eligibility(state, candidate, state.node(node).expect("the node exists")), Ok(()));
    let max = template.placement.max_replicas_per_node as usize;
    let tasks = state
        .tasks_of(task.service)
        .filter(|other| !other.is_final() && other.node == Some(node) && !later.contains(&other.id));
    assert!(max == 0 || tasks.count() <= max, "more than {max} tasks on a node");
}

//! Checks whether a task may run on a node. The scheduler and the state machine use the same check, so that
//! neither accepts a placement that the other rejects.

use crate::{
    docker_socket::SOCKET_NODE_LABEL,
    ids::ServiceId,
    model::{
        Allocation, Availability, Comparison, Constraint, DeviceRequest, NetworkMode, Node, NodeProperty,
        NodeState, PortMode, PortRange, Protocol, Reservation, Service, Slot, TaskTemplate, WHOLE_DEVICE,
        choose_devices,
    },
    state::{Locations, NodeLoad, State},
    trust::TRUST_LABEL,
};
use std::{borrow::Cow, fmt, sync::Arc};

/// Reason why a node cannot run a task: that of the first filter that rejects the node. Explanations list
/// reasons with the same number of nodes in the order of these variants, which is not the order of the filters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The node is not ready.
    NotReady,
    /// The node is cordoned or drained.
    Unavailable,
    /// The node's agent reports trouble that prevents new tasks.
    Trouble(String),
    /// The task of a global service is for another node.
    OtherNode,
    /// The image does not support the node's platform.
    Platform,
    /// The node does not have the requested OCI runtime.
    Runtime(String),
    /// A placement constraint does not hold.
    Constraint(String),
    /// A required affinity does not hold.
    Affinity(String),
    /// Not enough unreserved CPUs.
    Cpus,
    /// Not enough unreserved memory.
    Memory,
    /// A published port is in use, or all ports of its range are.
    HostPort(PortRange, Protocol),
    /// The node has the largest allowed number of the service's tasks.
    MaxReplicas,
    /// A volume is on another node, or is being removed or moved.
    Volume(String),
    /// The data of a bind mount is on another node.
    Directory(DirectoryElsewhere),
    /// A network has no free address or subnet for the node, or its CNI plugin list is missing there.
    Network(String),
    /// The task whose namespaces the new task would use is not on the node.
    NamespaceOwner(String),
    /// A task that will use the namespaces of the new task cannot run on the node.
    NamespaceUser(String, Box<Reason>),
    /// Devices are missing or in use.
    Devices(String),
    /// The task mounts the socket of the cluster's endpoint, which an admin allows only on other nodes.
    ClusterSocket,
    /// The task mounts that socket, and the node is not trusted.
    UntrustedForSocket,
    /// The task uses files of its project, and the node's agent is too old for that.
    ProjectFiles,
    /// The task publishes limited ports on its own node, and the node's agent is too old for that.
    AllowedSources,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::NotReady => f.write_str("not ready"),
            Reason::Unavailable => f.write_str("cordoned or drained"),
            Reason::Trouble(text) => f.write_str(text),
            Reason::OtherNode => f.write_str("the task is for another node"),
            Reason::Platform => f.write_str("image is for another platform"),
            Reason::Runtime(name) => write!(f, "no runtime \"{name}\""),
            Reason::Constraint(text) => write!(f, "constraint {text}"),
            Reason::Cpus => f.write_str("not enough cpus"),
            Reason::Memory => f.write_str("not enough memory"),
            Reason::HostPort(port, Protocol::Tcp) => write!(f, "port {port}/tcp is taken"),
            Reason::HostPort(port, Protocol::Udp) => write!(f, "port {port}/udp is taken"),
            Reason::MaxReplicas => f.write_str("max_replicas_per_node reached"),
            Reason::ClusterSocket => {
                let (name, value) = SOCKET_NODE_LABEL;
                write!(f, "no label {name}={value} for Docker's socket")
            }
            Reason::UntrustedForSocket => write!(f, "not trusted with Docker's socket (label {TRUST_LABEL})"),
            Reason::ProjectFiles => {
                f.write_str("its agent is too old for the files of a project (wharf upgrade)")
            }
            Reason::AllowedSources => f.write_str("its agent is too old for x-wharf-allow (wharf upgrade)"),
            Reason::Directory(elsewhere) => elsewhere.fmt(f),
            Reason::Affinity(text)
            | Reason::Volume(text)
            | Reason::Network(text)
            | Reason::NamespaceOwner(text)
            | Reason::Devices(text) => f.write_str(text),
            Reason::NamespaceUser(service, reason) => {
                write!(f, "{reason} (needed by {service}, which uses its namespaces)")
            }
        }
    }
}

/// Directory with the data of a slot that is not on the checked nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirectoryElsewhere {
    /// Name of the slot, such as `shop/db.1`.
    pub slot: String,
    /// The directory and the node that has it, as the beginning of a sentence.
    pub location: String,
    /// Names of the nodes that were checked.
    pub rejected: Vec<String>,
}

impl fmt::Display for DirectoryElsewhere {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DirectoryElsewhere { slot, location, rejected } = self;
        let (nodes, first) = (rejected.join(" or "), rejected.first().map_or("NODE", String::as_str));
        write!(
            f,
            "{location}, not on {nodes} (after you have copied it to {first}: wharf volume use {slot} --node {first})"
        )
    }
}

/// Task whose nodes are checked: what a check needs to know about it. The task may not exist yet.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    /// Template.
    pub template: &'a TaskTemplate,
    /// Service.
    pub service: ServiceId,
    /// Slot.
    pub slot: Slot,
}

/// Checks whether the task `candidate` may run on `node`, which has `load`. `locations` contains the nodes of volumes
/// and networks.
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
    // Tasks that will share the namespaces of this one have to run on the same node.
    let (user_reservation, user_devices) = locations.check_namespace_users(candidate, node, load)?;
    let template = candidate.template;
    let own_reservation = template.resources.reservations;
    let needed = Reservation {
        nano_cpus: own_reservation.nano_cpus.saturating_add(user_reservation.nano_cpus),
        memory: own_reservation.memory.saturating_add(user_reservation.memory),
    };
    // A task that reserves nothing fits on every node, even on an overcommitted one.
    if load.reserved.nano_cpus.saturating_add(needed.nano_cpus) > node.description.nano_cpus
        && needed.nano_cpus > 0
    {
        return Err(Reason::Cpus);
    }
    if load.reserved.memory.saturating_add(needed.memory) > node.description.memory && needed.memory > 0 {
        return Err(Reason::Memory);
    }
    // A standalone container occupies its ports only while it runs, so its node checks them at each start.
    let occupies_ports = !template.container.is_standalone();
    let ports = template.container.ports.iter().filter(|port| occupies_ports && port.mode == PortMode::Host);
    for port in ports {
        let Some(range) = port.published.map(PortRange::from).or(port.published_range) else { continue };
        // `load` has ports that tasks publish on this node only, `locations` those that services publish on all nodes.
        let is_free = |number: &u16| {
            !load.is_port_taken(*number, port.protocol) && !locations.is_published(*number, port.protocol)
        };
        // The service's tasks on the node use one port of the range each. The node chooses these ports, so `load` does
        // not contain them, and as many free ones are skipped.
        let used_by_service = if port.published.is_some() { 0 } else { load.count_tasks(candidate.service) };
        if range.numbers().filter(is_free).nth(used_by_service as usize).is_none() {
            return Err(Reason::HostPort(range, port.protocol));
        }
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

/// Chooses devices for a task. Enough devices must remain for `user_requests`, the requests of tasks that
/// will share the namespaces of this task.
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
        // This only checks that enough devices are free. The tasks that will share the namespaces get theirs when
        // they are placed.
        choose(&requests.iter().copied().chain(user_requests).collect::<Vec<_>>())?;
    }
    choose(&requests)
}

/// Checks whether `candidate` could run on `node` if the node had no other tasks: the part of
/// [`check_feasibility`] that does not depend on the node's load. A global service has a task on each
/// eligible node.
///
/// # Errors
/// Returns the reason of the first filter that rejects the node.
pub fn check_eligibility(state: &State, candidate: Candidate<'_>, node: &Node) -> Result<(), Reason> {
    if node.status.state != NodeState::Ready {
        return Err(Reason::NotReady);
    }
    // A cordoned node keeps its containers, so commands in them still run.
    let is_command = candidate.template.container.exec_in.is_some();
    if node.availability != Availability::Active
        && !(is_command && node.availability == Availability::Cordoned)
    {
        return Err(Reason::Unavailable);
    }
    if !node.description.trouble.is_empty() {
        return Err(Reason::Trouble(node.description.trouble.clone()));
    }
    let container = &candidate.template.container;
    if !node.description.has_project_files && container.uses_project_files()
        || !node.description.has_directories && container.directory_mounts().next().is_some()
    {
        return Err(Reason::ProjectFiles);
    }
    // A global service has no task where its directory cannot be. For replicas, the check of the volumes says more.
    if matches!(candidate.slot, Slot::Node(_))
        && let Some(volume) = state.find_directory_elsewhere(container, node.id)
    {
        return Err(Reason::Volume(format!("volume {} is on another node", volume.name)));
    }
    let has_limits = |service: &Arc<Service>| {
        service.spec.allowed_sources.limits_host_ports(&candidate.template.container)
    };
    if !node.description.limits_sources && state.service(candidate.service).is_some_and(has_limits) {
        return Err(Reason::AllowedSources);
    }
    check_placement_rules(candidate, node)?;
    // This is no placement rule, because those also stop tasks that run.
    state.check_socket_node(candidate, node)
}

/// Checks the placement rules of `candidate`: platform, runtime, network mode and constraints. Unlike [`check_eligibility`], this
/// ignores whether the node is down, cordoned or drained, so it also tells whether a running task may stay.
///
/// # Errors
/// Returns the reason of the first filter that rejects the node.
pub fn check_placement_rules(candidate: Candidate<'_>, node: &Node) -> Result<(), Reason> {
    if let Slot::Node(id) = candidate.slot
        && id != node.id
    {
        return Err(Reason::OtherNode);
    }
    let template = candidate.template;
    let platforms = &template.placement.platforms;
    if !platforms.is_empty() && !platforms.contains(&node.description.platform) {
        return Err(Reason::Platform);
    }
    if let Some(runtime) = &template.container.runtime
        && !node.description.runtimes.contains(runtime)
    {
        return Err(Reason::Runtime(runtime.clone()));
    }
    if node.description.host_network_only && template.container.network_mode == NetworkMode::Bridge {
        return Err(Reason::Network("no network for containers".to_owned()));
    }
    match template.placement.constraints.iter().find(|constraint| !is_met(constraint, node)) {
        Some(constraint) => Err(Reason::Constraint(constraint.to_string())),
        None => Ok(()),
    }
}

/// Returns the value that constraints compare, or an empty string if the node has no such label.
#[must_use]
pub fn get_property<'a>(property: &NodeProperty, node: &'a Node) -> Cow<'a, str> {
    let find_label = |labels: &'a std::collections::BTreeMap<String, String>, name: &str| {
        labels.get(name).map_or("", String::as_str)
    };
    Cow::Borrowed(match property {
        NodeProperty::Id => return Cow::Owned(node.id.to_string()),
        NodeProperty::Hostname => &node.description.hostname,
        NodeProperty::Os => &node.description.platform.os,
        NodeProperty::Architecture => &node.description.platform.architecture,
        // Swarm's other role, `manager`, is that of controllers, which run no tasks.
        NodeProperty::Role => "worker",
        NodeProperty::Label(name) => find_label(&node.labels, name),
        NodeProperty::EngineLabel(name) => find_label(&node.description.labels, name),
    })
}

/// Returns whether a node meets a constraint.
pub(crate) fn is_met(constraint: &Constraint, node: &Node) -> bool {
    let value = get_property(&constraint.key, node);
    // Both Docker's and the kernel's names of architectures are accepted.
    let is_equal = if constraint.key == NodeProperty::Architecture {
        normalise_architecture(&value) == normalise_architecture(&constraint.value)
    } else {
        value.eq_ignore_ascii_case(&constraint.value)
    };
    is_equal == (constraint.comparison == Comparison::Equal)
}

fn normalise_architecture(name: &str) -> &str {
    match name {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Returns the slots of a global service: one for each node that may run its tasks.
pub fn find_eligible_slots<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = Slot> + 'a {
    state.nodes().filter_map(move |node| {
        let slot = Slot::Node(node.id);
        let candidate = Candidate { template: &service.spec.template, service: service.id, slot };
        check_eligibility(state, candidate, node).is_ok().then_some(slot)
    })
}

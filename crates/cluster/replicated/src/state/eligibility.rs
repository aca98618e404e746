//! Checks whether a task could run on a node if the node had no other tasks. [`crate::feasibility`] adds the
//! checks that depend on the node's load and on the location of data.

use super::State;
use std::{borrow::Cow, fmt, sync::Arc};
use wharf_model::{
    Availability, Comparison, Constraint, NetworkMode, Node, NodeProperty, NodeState, PortRange, Protocol,
    Service, Slot, TRUST_LABEL, TaskTemplate, docker_socket::SOCKET_NODE_LABEL, ids::ServiceId, level::Level,
};

/// Reason why a node cannot run a task: the reason of the first filter that rejects the node. Explanations
/// list reasons with the same number of nodes in the order of these variants, which is not the order of the
/// filters.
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
    /// A network has no free address or subnet for the node, or its CNI plugin list is missing there. Or a
    /// port has the address of another node.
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
    /// The task has steps of `pre_start`, which the node's agent would skip.
    PreStart,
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
            Reason::PreStart => f.write_str("its agent is too old for pre_start (wharf upgrade)"),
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
        let nodes = rejected.join(" or ");
        let first = rejected.first().map_or("NODE", String::as_str);
        write!(
            f,
            "{location}, not on {nodes} (after you have copied it to {first}: wharf volume use {slot} --node {first})"
        )
    }
}

/// Task whose nodes are checked: what a check needs to know about it. The task may not exist yet.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    /// Template from which the task is created.
    pub template: &'a TaskTemplate,
    /// Service to which the task belongs.
    pub service: ServiceId,
    /// Slot of the task.
    pub slot: Slot,
}

/// Checks whether `candidate` could run on `node` if the node had no other tasks: the part of
/// [`crate::feasibility::check_feasibility`] that does not depend on the node's load. A global service has a
/// task on each eligible node.
///
/// # Errors
/// Returns the reason of the first filter that rejects the node.
pub fn check_eligibility(state: &State, candidate: Candidate<'_>, node: &Node) -> Result<(), Reason> {
    if node.status.state != NodeState::Ready {
        return Err(Reason::NotReady);
    }
    // A task with `exec_in` is a command in an existing container. A cordoned node keeps its containers, so
    // it still accepts such tasks, and those of its own slots.
    let is_command = candidate.template.container.exec_in.is_some();
    let is_available = match node.availability {
        Availability::Active => true,
        Availability::Cordoned => is_command || state.list_own_nodes(candidate).contains(&node.id),
        Availability::Drained => false,
    };
    if !is_available {
        return Err(Reason::Unavailable);
    }
    if !node.description.trouble.is_empty() && !state.restarts_despite_full_disk(candidate, node) {
        return Err(Reason::Trouble(node.description.trouble.clone()));
    }
    let container = &candidate.template.container;
    // Old logs have nodes that cannot mount the files of a Compose project, or its writable paths.
    if (!node.description.has_project_files && container.uses_project_files())
        || (!node.description.has_directories && container.directory_mounts().next().is_some())
    {
        return Err(Reason::ProjectFiles);
    }
    if !node.description.runs_pre_start && !container.hooks.pre_start.is_empty() {
        return Err(Reason::PreStart);
    }
    // A writable path of the project is a volume that may be tied to another node. A global service must get
    // no task on this node then. Replicas are rejected later, by the check of volumes, which gives a more
    // detailed reason.
    if matches!(candidate.slot, Slot::Node(_))
        && let Some(volume) = state.find_directory_elsewhere(container, node.id)
    {
        return Err(Reason::Volume(format!("volume {} is on another node", volume.name)));
    }
    // The node's agent has to enforce `x-wharf-allow`, which limits the source addresses of published ports.
    let has_limits = |service: &Arc<Service>| {
        service.spec.allowed_sources.limits_host_ports(&candidate.template.container)
    };
    if !node.description.limits_sources && state.service(candidate.service).is_some_and(has_limits) {
        return Err(Reason::AllowedSources);
    }
    check_placement_rules(candidate, node)?;
    // These checks are not among the placement rules, because a broken placement rule also stops running
    // tasks.
    check_port_addresses(state, candidate, node)?;
    state.check_socket_node(candidate, node)
}

/// Checks the rules that reject `node` until a user changes it or the service.
pub fn check_lasting_rules(state: &State, candidate: Candidate<'_>, node: &Node) -> Result<(), Reason> {
    check_placement_rules(candidate, node)?;
    state.check_socket_node(candidate, node)
}

/// Returns whether a global service has an update that no node matches. That is probably a mistake, so the
/// update waits. Swarm stops all tasks instead.
#[must_use]
pub fn lacks_matching_node(state: &State, service: &Service) -> bool {
    let is_rejected = |node: &Arc<Node>| {
        let slot = Slot::Node(node.id);
        let candidate = Candidate { template: &service.spec.template, service: service.id, slot };
        check_lasting_rules(state, candidate, node).is_err()
    };
    service.spec.mode.is_global()
        && service.has_open_update()
        && state.follows_compose(service)
        && state.nodes().next().is_some()
        && state.nodes().all(is_rejected)
}

/// Rejects a node that lacks the address of a port, if another node has it. Agents do not report all
/// addresses, for example not those of Docker's bridges. So an address that no node reports allows all nodes.
/// Any node can report any address, so only that of a trusted node excludes the others.
pub(crate) fn check_port_addresses(
    state: &State,
    candidate: Candidate<'_>,
    node: &Node,
) -> Result<(), Reason> {
    if state.level() < Level::PORT_ADDRESSES {
        return Ok(());
    }
    for address in candidate.template.container.list_port_addresses().filter(|address| !address.is_loopback())
    {
        let address = address.to_string();
        if !node.description.has_address(&address)
            && let Some(owner) =
                state.nodes().find(|other| other.description.has_address(&address) && state.is_trusted(other))
        {
            return Err(Reason::Network(format!("its port needs the address {address} of {}", owner.name)));
        }
    }
    Ok(())
}

/// Checks the placement rules of `candidate`: platform, runtime, network mode and constraints. Unlike
/// [`check_eligibility`], this ignores whether the node is down, cordoned or drained, so it also tells
/// whether a running task may stay.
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
        // Swarm's other role, `manager`, is the role of controllers, which run no tasks.
        NodeProperty::Role => "worker",
        NodeProperty::Label(name) => find_label(&node.labels, name),
        NodeProperty::EngineLabel(name) => find_label(&node.description.labels, name),
    })
}

/// Returns whether a node meets a constraint.
pub fn is_met(constraint: &Constraint, node: &Node) -> bool {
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

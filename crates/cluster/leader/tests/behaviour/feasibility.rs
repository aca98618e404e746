//! Checks whether a task may run on a node.

use std::sync::Arc;
use wharf_model::{
    Availability, NetworkMode, Node, NodeDescription, NodeState, NodeStatus, NodeVolumes, Platform, Port,
    PortRange, Protocol, Reservation, Slot, TaskTemplate,
    ids::{NodeId, ServiceId, TaskId, Timestamp},
};
use wharf_replicated::{
    feasibility::{Candidate, Locations, Reason, check_feasibility},
    state::{NodeLoad, State},
};

fn create_node() -> Node {
    let label = |key: &str, value: &str| [(key.to_owned(), value.to_owned())].into();
    Node {
        // Users see this id in base 36: `11`.
        id: NodeId(37),
        name: "node-1".to_owned(),
        labels: label("disk", "SSD"),
        availability: Availability::Active,
        encrypts_outside_site: true,
        drain: None,
        refused_copies: Vec::new(),
        plain_peers: imbl::OrdSet::new(),
        status: NodeStatus { state: NodeState::Ready, since: Timestamp(0), message: String::new() },
        description: Arc::new(NodeDescription {
            hostname: "host-1".to_owned(),
            platform: Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() },
            nano_cpus: 2_000,
            memory: 1_000,
            runtimes: vec!["wharf".to_owned(), "runc".to_owned()],
            labels: label("rack", "7"),
            ..NodeDescription::default()
        }),
        joined: Timestamp(0),
        volumes: NodeVolumes::default(),
    }
}

fn check(template: &TaskTemplate, slot: Slot, node: &Node, load: &NodeLoad) -> Result<(), Reason> {
    let state = State::default();
    check_feasibility(
        Candidate { template, service: ServiceId(1), slot },
        node,
        load,
        &Locations::new(&state),
    )
}

#[test]
fn constraints_are_compared_as_in_docker() {
    // Constraint, and whether the node of `create_node` meets it.
    let cases = [
        ("node.id==11", true),
        ("node.id!=11", false),
        ("node.hostname==HOST-1", true),
        ("node.hostname == host-2", false),
        ("node.role==worker", true),
        ("node.role==manager", false),
        ("node.platform.os==linux", true),
        ("node.platform.arch==x86_64", true),
        ("node.platform.arch!=amd64", false),
        ("node.platform.arch==arm64", false),
        ("node.labels.disk==ssd", true),
        ("Node.Labels.disk==ssd", true),
        ("node.labels.Disk==ssd", false),
        ("node.labels.disk!=ssd", false),
        ("node.labels.absent==x", false),
        ("node.labels.absent!=x", true),
        ("engine.labels.rack==7", true),
    ];
    for (text, holds) in cases {
        let mut template = TaskTemplate::default();
        template.placement.constraints.push(text.parse().unwrap());
        let result = check(&template, Slot::Replica(1), &create_node(), &NodeLoad::default());
        assert_eq!(result.is_ok(), holds, "{text}: {result:?}");
    }
}

#[test]
fn each_filter_rejects_unsuitable_nodes() {
    // Another task, created below, uses port 80/tcp, 500 of the node's 2,000 billionths of a CPU, and half
    // its memory.
    type Change = fn(&mut TaskTemplate, &mut Node);
    let no_network = Reason::Network("no network for containers".to_owned());
    let cases: [(Change, Result<(), Reason>); 14] = [
        (|_, _| {}, Ok(())),
        (|_, node| node.status.state = NodeState::Unknown, Err(Reason::NotReady)),
        (|_, node| node.availability = Availability::Cordoned, Err(Reason::Unavailable)),
        (
            |_, node| Arc::make_mut(&mut node.description).trouble = "its disk is full".to_owned(),
            Err(Reason::Trouble("its disk is full".to_owned())),
        ),
        (|template, _| template.placement.platforms.push(Platform::default()), Err(Reason::Platform)),
        (
            |template, _| template.container.runtime = Some("kata".to_owned()),
            Err(Reason::Runtime("kata".to_owned())),
        ),
        (|template, _| template.container.runtime = Some("runc".to_owned()), Ok(())),
        (|_, node| Arc::make_mut(&mut node.description).host_network_only = true, Err(no_network)),
        (
            |template, node| {
                Arc::make_mut(&mut node.description).host_network_only = true;
                template.container.network_mode = NetworkMode::Host;
            },
            Ok(()),
        ),
        (|template, _| template.resources.reservations.nano_cpus = 1_501, Err(Reason::Cpus)),
        (|template, _| template.resources.reservations.nano_cpus = 1_500, Ok(())),
        // The sum of the memory of both tasks must not overflow.
        (|template, _| template.resources.reservations.memory = u64::MAX, Err(Reason::Memory)),
        (
            |template, _| template.container.ports = vec![create_port(Protocol::Tcp)],
            Err(Reason::HostPort(80.into(), Protocol::Tcp)),
        ),
        (|template, _| template.container.ports = vec![create_port(Protocol::Udp)], Ok(())),
    ];
    let mut other = TaskTemplate::default();
    other.resources.reservations = Reservation { nano_cpus: 500, memory: 500 };
    other.container.ports = vec![create_port(Protocol::Tcp)];
    let mut load = NodeLoad::default();
    load.add_task(TaskId(1), ServiceId(2), &other);
    for (index, (change, expected)) in cases.into_iter().enumerate() {
        let mut template = TaskTemplate::default();
        let mut node = create_node();
        change(&mut template, &mut node);
        assert_eq!(check(&template, Slot::Replica(1), &node, &load), expected, "case {index}");
    }
    let elsewhere = Slot::Node(NodeId(1));
    let rejection = check(&TaskTemplate::default(), elsewhere, &create_node(), &load);
    assert_eq!(rejection, Err(Reason::OtherNode));
}

#[test]
fn each_task_gets_its_own_port_of_a_range() {
    let published_range = Some(PortRange { first: 79, last: 81 });
    let mut template = TaskTemplate::default();
    // The second port is not published, so it needs no free port of the node.
    template.container.ports = vec![Port { target: 80, published_range, ..Port::default() }, Port::default()];
    let mut load = NodeLoad::default();
    load.add_task(TaskId(1), ServiceId(1), &template);
    assert_eq!(check(&template, Slot::Replica(2), &create_node(), &load), Ok(()));
    let mut other = TaskTemplate::default();
    other.container.ports = vec![create_port(Protocol::Tcp)];
    // Another service takes port 80. Ports 79 and 81 remain: one for the service's first task, one for a
    // second.
    load.add_task(TaskId(2), ServiceId(2), &other);
    assert_eq!(check(&template, Slot::Replica(2), &create_node(), &load), Ok(()));
    // With the second task on the node, a third finds no port.
    load.add_task(TaskId(3), ServiceId(1), &template);
    let rejection = check(&template, Slot::Replica(3), &create_node(), &load).unwrap_err();
    assert_eq!(rejection.to_string(), "port 79-81/tcp is taken");
}

#[test]
fn a_full_node_accepts_tasks_without_reservations() {
    let mut load = NodeLoad::default();
    let mut large = TaskTemplate::default();
    large.resources.reservations = Reservation { nano_cpus: 9_000, memory: 9_000 };
    load.add_task(TaskId(1), ServiceId(1), &large);
    let mut bounded = TaskTemplate::default();
    assert_eq!(check(&bounded, Slot::Replica(1), &create_node(), &load), Ok(()));
    bounded.placement.max_replicas_per_node = 1;
    assert_eq!(check(&bounded, Slot::Replica(1), &create_node(), &load), Err(Reason::MaxReplicas));
    load.remove_task(TaskId(1), ServiceId(1), &large);
    assert_eq!(load, NodeLoad::default());
}

fn create_port(protocol: Protocol) -> Port {
    Port { target: 80, published: Some(80), protocol, ..Port::default() }
}

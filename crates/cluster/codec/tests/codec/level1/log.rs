//! Commands of the log in `fixtures/level1`, which a version of feature level 1 has written: all commands of
//! that level. The tests compare them with the fixture, so the texts must not change.

use std::collections::BTreeMap;
use wharf_model::{
    Availability, CgroupMode, Comparison, Constraint, ContainerSpec, DesiredState, EndpointMode, Exit,
    FailureAction, HealthCheck, HealthTest, JoinRole, LogConfig, Mode, Mount, MountKind, NetworkMode,
    NodeDescription, NodeProperty, NodeState, Order, Placement, Platform, Port, Preference, Protocol,
    PublishedPort, Reservation, Resources, RestartCondition, RestartPolicy, RolloutState, ServiceName,
    ServiceSpec, Slot, StackSpec, Strategy, TaskState, TaskTemplate, Ulimit, UpdateConfig, VolumeSpec,
    ids::{ControllerId, Millis, NodeId, RequestId, ServiceId, TaskId, Timestamp},
    level::Level,
};
use wharf_replicated::command::{Command, Envelope, NewTask, TaskReport};

// The state machine assigns these ids to the nodes and services of this log, in the order of their creation.
const FIRST_NODE: NodeId = NodeId(3);
const SECOND_NODE: NodeId = NodeId(4);
const AGENT: ServiceId = ServiceId(5);
const MIGRATE: ServiceId = ServiceId(6);
const ONCE: ServiceId = ServiceId(7);
const WEB: ServiceId = ServiceId(8);

/// Returns the log entries. Their times are one second apart, and every third entry is a client's request.
pub fn entries() -> Vec<Envelope> {
    let envelope = |(number, command): (u64, Command)| Envelope {
        at: Timestamp(1_700_000_000_000 + number * 1000),
        request: number.is_multiple_of(3).then(|| RequestId(u128::from(number) << 64 | 7)),
        command,
        audit: None,
    };
    (1..).zip(list_commands()).map(envelope).collect()
}

fn list_commands() -> Vec<Command> {
    [
        cluster_commands(),
        node_commands(),
        stack_commands(),
        task_commands(),
        rollout_commands(),
        removal_commands(),
    ]
    .concat()
}

fn cluster_commands() -> Vec<Command> {
    let roles = [(JoinRole::Agent, 'a'), (JoinRole::Controller, 'c'), (JoinRole::Registry, 'e')];
    vec![
        Command::InitCluster {
            id: "1e7e100000000001".to_owned(),
            ca_cert: include_str!("../../fixtures/level1/ca.crt").to_owned(),
            ca_key: include_str!("../../fixtures/level1/ca.key").to_owned(),
            tokens: roles.into_iter().map(|(role, digit)| (role, create_secret(digit))).collect(),
        },
        Command::SetControllerAddress {
            controller: ControllerId(1),
            name: "c1".to_owned(),
            address: "10.0.0.1:7400".to_owned(),
        },
        Command::AddController {
            name: "c2".to_owned(),
            address: "10.0.0.2:7400".to_owned(),
            level: Level::FIRST,
        },
        Command::RotateToken {
            role: JoinRole::Registry,
            secret: create_secret('f'),
            expires: Some(Timestamp(1_800_000_000_000)),
        },
        Command::RotateToken { role: JoinRole::Agent, secret: create_secret('b'), expires: None },
    ]
}

fn node_commands() -> Vec<Command> {
    let description = NodeDescription {
        hostname: "one".to_owned(),
        address: "10.0.1.1".to_owned(),
        platform: Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() },
        kernel: "6.1.0".to_owned(),
        nano_cpus: 4_000_000_000,
        memory: 8 << 30,
        cgroups: CgroupMode::Hybrid,
        runtimes: strings(&["wharf", "runc"]),
        labels: map(&[("rack", "7")]),
        version: "0.1.0".to_owned(),
        wireguard_key: String::new(),
        conf_lists: Vec::new(),
        host_network_only: false,
        trouble: String::new(),
        addresses: Vec::new(),
        devices: Vec::new(),
        shutting_down: false,
        volume_plugins: BTreeMap::new(),
        csi_plugins: Vec::new(),
        taken_ports: Vec::new(),
        address_lost: false,
        translated_address: String::new(),
        unreached_nodes: Vec::new(),
        has_project_files: false,
        runs_pre_start: false,
        keeps_points: false,
        limits_sources: false,
        trouble_cause: None,
        has_directories: false,
        boot_id: String::new(),
        keeps_standbys: false,
        routed_subnets: Vec::new(),
        limitations: BTreeMap::new(),
        missing_programs: Vec::new(),
        disk_stamp: 0,
        is_in_vpn: false,
        working_tunnels: Vec::new(),
        takes_host_routes: false,
        system_reserve: Reservation::default(),
        closed_ports: Vec::new(),
    };
    let with_hostname =
        |hostname: &str| NodeDescription { hostname: hostname.to_owned(), ..description.clone() };
    let state = |node, state, message: &str| (node, state, message.to_owned());
    vec![
        Command::RegisterNode { description: NodeDescription { memory: 1 << 30, ..with_hostname("one") } },
        Command::RegisterNode {
            description: NodeDescription { cgroups: CgroupMode::V2, ..with_hostname("one") },
        },
        Command::DescribeNode { node: FIRST_NODE, description: description.clone() },
        Command::SetNodeStates {
            nodes: vec![
                state(FIRST_NODE, NodeState::Ready, ""),
                state(SECOND_NODE, NodeState::Down, "missed 5 heartbeats"),
            ],
        },
        Command::SetNodeStates { nodes: vec![state(SECOND_NODE, NodeState::Ready, "back")] },
        Command::SetNodeLabels {
            node: SECOND_NODE,
            set: map(&[("disk", "ssd"), ("zone", "a")]),
            remove: Vec::new(),
        },
        Command::SetNodeLabels { node: SECOND_NODE, set: map(&[("zone", "b")]), remove: strings(&["disk"]) },
        Command::SetAvailability { node: SECOND_NODE, availability: Availability::Drained },
        Command::SetAvailability { node: SECOND_NODE, availability: Availability::Active },
    ]
}

fn stack_commands() -> Vec<Command> {
    let plain = |mode| ServiceSpec { mode, ..ServiceSpec::default() };
    let services = [
        ("agent", plain(Mode::Global)),
        ("migrate", plain(Mode::ReplicatedJob { completions: 2, concurrent: 1 })),
        ("once", plain(Mode::GlobalJob)),
        ("web", web()),
    ];
    let shop = StackSpec {
        name: "shop".to_owned(),
        services: services.into_iter().map(|(name, spec)| (name.to_owned(), spec)).collect(),
        volumes: [
            (
                "data".to_owned(),
                VolumeSpec { labels: map(&[("keep", "yes")]), external: false, ..VolumeSpec::default() },
            ),
            (
                "shared".to_owned(),
                VolumeSpec { labels: BTreeMap::new(), external: true, ..VolumeSpec::default() },
            ),
        ]
        .into(),
        ..StackSpec::default()
    };
    let other = StackSpec { name: "other".to_owned(), ..shop.clone() };
    let without_services = StackSpec { services: BTreeMap::new(), ..other.clone() };
    vec![
        Command::ApplyStack { spec: shop.clone(), expected_version: Some(0) },
        // Rejected: the stack exists.
        Command::ApplyStack { spec: shop, expected_version: Some(0) },
        Command::ApplyStack { spec: other, expected_version: None },
        Command::ApplyStack { spec: without_services, expected_version: Some(1) },
        Command::ScaleServices { replicas: vec![(ServiceName::new("shop", "web"), 4)] },
        // Rejected: the service is global.
        Command::ScaleServices { replicas: vec![(ServiceName::new("shop", "agent"), 4)] },
    ]
}

/// Returns a service that uses every field of feature level 1.
fn web() -> ServiceSpec {
    let container = ContainerSpec {
        image: "registry.example/web:1".to_owned(),
        entrypoint: Some(strings(&["/entry"])),
        command: Some(strings(&["serve", "--fast"])),
        environment: map(&[("MODE", "live"), ("EMPTY", "")]),
        labels: map(&[("tier", "front")]),
        user: Some("1000:1000".to_owned()),
        working_dir: Some("/srv".to_owned()),
        hostname: Some("web".to_owned()),
        stop_signal: Some("SIGQUIT".to_owned()),
        stop_grace_period: Millis(3000),
        init: true,
        read_only: true,
        cap_add: strings(&["NET_ADMIN"]),
        cap_drop: strings(&["ALL"]),
        ulimits: [("nofile".to_owned(), Ulimit { soft: 1024, hard: -1 })].into(),
        sysctls: map(&[("net.core.somaxconn", "1024")]),
        extra_hosts: vec![("db".to_owned(), "10.0.0.9".to_owned())],
        mounts: vec![
            mount(
                "/b",
                MountKind::Bind {
                    source: "/host".to_owned(),
                    create_host_path: true,
                    propagation: Some("rslave".to_owned()),
                    submounts: Default::default(),
                },
            ),
            mount("/v", MountKind::Volume { name: Some("data".to_owned()), nocopy: true, subpath: None }),
            mount("/t", MountKind::Tmpfs { size: Some(1 << 20), mode: Some(0o1777), options: Vec::new() }),
        ],
        ports: vec![
            Port {
                target: 80,
                published: Some(8080),
                host_ip: Some("127.0.0.1".to_owned()),
                ..Port::default()
            },
            Port { target: 53, protocol: Protocol::Udp, ..Port::default() },
        ],
        network_mode: NetworkMode::Bridge,
        healthcheck: Some(HealthCheck {
            test: HealthTest::Shell("true".to_owned()),
            interval: Millis(1000),
            timeout: Millis(500),
            retries: 3,
            start_period: Millis(2000),
            start_interval: Millis(100),
        }),
        logging: LogConfig { max_size: 1 << 20, max_file: 2, ..LogConfig::default() },
        runtime: Some("runc".to_owned()),
        ..ContainerSpec::default()
    };
    let constraint = |key, comparison, value: &str| Constraint { key, comparison, value: value.to_owned() };
    let update = UpdateConfig {
        parallelism: 2,
        delay: Millis(100),
        failure_action: FailureAction::Rollback,
        monitor: Millis(1000),
        max_failure_ppm: 250_000,
        order: Order::StartFirst,
        chose_default_monitor: false,
        start_deadline: None,
    };
    ServiceSpec {
        mode: Mode::Replicated { replicas: 3 },
        labels: map(&[("team", "shop")]),
        template: TaskTemplate {
            container,
            resources: Resources {
                limits: Reservation { nano_cpus: 500_000_000, memory: 64 << 20 },
                pids_limit: 100,
                reservations: Reservation { nano_cpus: 250_000_000, memory: 32 << 20 },
            },
            restart: RestartPolicy {
                condition: RestartCondition::OnFailure,
                delay: Millis(10),
                max_attempts: Some(3),
                window: Millis(60_000),
            },
            placement: Placement {
                constraints: vec![
                    constraint(NodeProperty::Os, Comparison::Equal, "linux"),
                    constraint(NodeProperty::Label("zone".to_owned()), Comparison::NotEqual, "c"),
                    constraint(NodeProperty::EngineLabel("rack".to_owned()), Comparison::Equal, "7"),
                ],
                preferences: vec![Preference { spread: NodeProperty::Label("zone".to_owned()) }],
                max_replicas_per_node: 2,
                platforms: vec![Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() }],
                strategy: Strategy::Binpack,
                ..Placement::default()
            },
            restarted: 0,
            recreated: 0,
        },
        update: update.clone(),
        rollback: UpdateConfig { failure_action: FailureAction::Continue, ..update },
        endpoint_mode: EndpointMode::Dnsrr,
        ..ServiceSpec::default()
    }
}

fn task_commands() -> Vec<Command> {
    let new_task = |service, slot, desired, hold_until| NewTask {
        service,
        slot,
        template_version: 1,
        desired,
        hold_until,
    };
    let running = DesiredState::Running;
    let first = FIRST_TASK;
    let report = |task: u64, node, state, exit, ports: &[(u16, u16)]| TaskReport {
        task: TaskId(first + task),
        node,
        state,
        at: Timestamp(1_700_000_020_000 + task),
        message: "as the agent says".into(),
        exit,
        pid: Some(4000 + u32::try_from(task).unwrap()),
        ports: ports
            .iter()
            .map(|(published, target)| PublishedPort {
                published: *published,
                target: *target,
                ..PublishedPort::default()
            })
            .collect(),
        addresses: Vec::new(),
        paused: false,
        container: None,
        node_trouble: false,
        unhealthy: false,
        hindrances: wharf_model::Hindrances::default(),
        data: std::collections::BTreeMap::new(),
        never_started: false,
        exposed_port: None,
        image_volumes: None,
    };
    vec![
        Command::CreateTasks {
            tasks: vec![
                new_task(AGENT, Slot::Node(FIRST_NODE), running, None),
                new_task(AGENT, Slot::Node(SECOND_NODE), running, None),
                new_task(MIGRATE, Slot::Replica(1), running, None),
                new_task(WEB, Slot::Replica(1), running, None),
                new_task(WEB, Slot::Replica(2), running, None),
                new_task(WEB, Slot::Replica(3), DesiredState::Ready, Some(Timestamp(1_700_000_100_000))),
                new_task(WEB, Slot::Replica(4), running, None),
                new_task(ONCE, Slot::Node(FIRST_NODE), running, None),
            ],
        },
        Command::PlaceTasks {
            placements: vec![
                (TaskId(first), FIRST_NODE),
                (TaskId(first + 1), SECOND_NODE),
                (TaskId(first + 2), FIRST_NODE),
                (TaskId(first + 3), FIRST_NODE),
                (TaskId(first + 4), SECOND_NODE),
                // Not placed: another task uses the port on this node.
                (TaskId(first + 5), SECOND_NODE),
                (TaskId(first + 7), FIRST_NODE),
            ],
        },
        Command::ExplainUnplaced {
            reasons: vec![(WEB, 1, Some("2 of 2 nodes: port 8080 is taken".into())), (AGENT, 1, None)],
            waits: Vec::new(),
        },
        Command::ReportTasks {
            reports: vec![
                report(0, FIRST_NODE, TaskState::Running, None, &[]),
                report(1, SECOND_NODE, TaskState::Preparing, None, &[]),
                report(
                    2,
                    FIRST_NODE,
                    TaskState::Complete,
                    Some(Exit { code: 0, oom_killed: false, signal: None }),
                    &[],
                ),
                report(3, FIRST_NODE, TaskState::Running, None, &[(8080, 80), (32_768, 53)]),
                report(
                    4,
                    SECOND_NODE,
                    TaskState::Failed,
                    Some(Exit { code: 137, oom_killed: true, signal: None }),
                    &[],
                ),
                report(
                    7,
                    FIRST_NODE,
                    TaskState::Complete,
                    Some(Exit { code: 0, oom_killed: false, signal: None }),
                    &[],
                ),
            ],
        },
        Command::SetDesired {
            tasks: vec![
                (TaskId(first + 4), DesiredState::Shutdown),
                (TaskId(first + 6), DesiredState::Shutdown),
                (TaskId(first + 7), DesiredState::Remove),
            ],
        },
        Command::RemoveTasks { tasks: vec![TaskId(first + 6), TaskId(first + 7)] },
        Command::OrphanTasks { tasks: vec![TaskId(first + 1)] },
    ]
}

/// ID of the first task. The IDs before it belong to two controllers, two nodes, and two stacks with four
/// services each.
const FIRST_TASK: u64 = 13;

fn rollout_commands() -> Vec<Command> {
    let web = ServiceName::new("shop", "web");
    let rollout =
        |to, state, message: &str| Command::SetRollout { service: WEB, to, state, message: message.into() };
    let task = |slot| NewTask {
        service: WEB,
        slot: Slot::Replica(slot),
        template_version: 2,
        desired: DesiredState::Running,
        hold_until: None,
    };
    vec![
        Command::RestartService { service: web.clone() },
        Command::CreateTasks { tasks: vec![task(1), task(2)] },
        rollout(2, RolloutState::Paused, "task shop/web.2 failed"),
        rollout(2, RolloutState::RollingBack, "1 of 2 tasks failed"),
        rollout(1, RolloutState::RolledBack, ""),
        Command::RestartService { service: web.clone() },
        Command::UndoRollout { service: web.clone(), to: Some(2) },
        // Rejected: the version does not exist.
        Command::UndoRollout { service: web.clone(), to: Some(70) },
        Command::UndoRollout { service: web, to: None },
    ]
}

fn removal_commands() -> Vec<Command> {
    let forget = |id| Command::ForgetService { service: ServiceId(id) };
    vec![
        Command::RemoveService { service: ServiceName::new("shop", "once"), volumes: false },
        Command::ForgetService { service: ONCE },
        Command::RemoveStack { stack: "other".to_owned() },
        // The services 9 to 12 belong to the stack `other`. The last two are not forgotten, so the snapshot
        // of the final state also contains services that are being removed.
        forget(9),
        forget(10),
        // Rejected: the stack does not exist.
        Command::RemoveStack { stack: "nothing".to_owned() },
        // Rejected: the node is ready.
        Command::RemoveNode { node: SECOND_NODE, force: false },
        Command::RemoveNode { node: SECOND_NODE, force: true },
        Command::RemoveController { controller: ControllerId(2) },
        Command::SetNodeStates { nodes: vec![(FIRST_NODE, NodeState::Unknown, "a new leader".to_owned())] },
    ]
}

fn mount(target: &str, kind: MountKind) -> Mount {
    Mount { kind, target: target.to_owned(), read_only: true }
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Returns the secret of a token in hexadecimal.
fn create_secret(digit: char) -> String {
    digit.to_string().repeat(64)
}

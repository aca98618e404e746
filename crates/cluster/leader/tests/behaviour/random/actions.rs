//! Random actions: commands of clients, failures of nodes and tasks, and steps of leader and agents in any
//! order.

use crate::world::{
    World,
    spec::{global, host_port, job, modify, replicated, volume_mount},
};
use proptest::prelude::*;
use std::collections::BTreeMap;
use wharf_leader::{
    orchestrator::{ReconcileQueue, Scope, reconcile},
    scheduler::schedule,
};
use wharf_model::{
    Affinity, Availability, Condition, Dependency, DeviceRequest, Distance, FailureAction, Mode, NetworkSpec,
    NetworkUse, NodeState, Order, Port, PortMode, Preference, RestartCondition, RestartPolicy, ServiceName,
    ServiceSpec, StackSpec, Strategy as PlacementStrategy, TaskState, UpdateConfig,
    ids::{Millis, NodeId},
};
use wharf_replicated::command::Command;

/// Step of a random test. A `usize` selects one of the existing nodes, services, tasks or reports.
#[derive(Clone, Debug)]
pub enum Action {
    Apply(Vec<(usize, ServiceVariant)>),
    Scale(usize, u32),
    RemoveStack,
    /// Removes the volume, with or without force. This is usually rejected, because the volume is in use.
    RemoveVolume(bool),
    /// A node reports that it has deleted the volumes that are being removed.
    DeleteVolumes(usize),
    Restart(usize),
    /// Rolls a service back to its previous template.
    Undo(usize),
    AddNode,
    /// Disconnects a node's agent, without a change of the node's state.
    Disconnect(usize),
    SetNodeState(usize, NodeState),
    /// Reconnects a node's agent and declares the node ready.
    ReturnNode(usize),
    RemoveNode(usize),
    SetAvailability(usize, Availability),
    SetZone(usize, &'static str),
    FailTask(usize),
    RunAgent(usize),
    /// Delivers one report of a node out of order, and keeps it for another delivery if the last field is
    /// true.
    DeliverReport(usize, usize, bool),
    /// Delivers a report again that was delivered before.
    RepeatReport(usize),
    DeliverReports,
    RunLeader,
    /// Reconciles all services, not only those in the leader's queue.
    OrchestrateAll,
    Schedule,
    /// Computes commands that `ProposeDelayed` proposes later, on a changed state.
    DelayCommands,
    ProposeDelayed,
    /// Lets a new leader start, which knows neither the queue of the old one nor which nodes are reachable.
    ChangeLeader,
    AdvanceTime(u64),
    /// Replaces the replica of the state by one that is restored from a snapshot.
    RecreateReplica,
    /// Runs the leader and all agents, and delivers their reports, this number of times.
    RunRounds(usize),
    /// Connects a task to the stack's network, or disconnects it.
    ConnectTask(usize, bool),
}

/// Random settings of a service.
#[derive(Clone, Debug)]
pub struct ServiceVariant {
    image: &'static str,
    /// Number of replicas or completions.
    count: u32,
    memory: u64,
    host_port: bool,
    max_per_node: u32,
    /// Restricts the service to zone `a`.
    zone: bool,
    spread: bool,
    binpack: bool,
    volume: bool,
    /// Connects the service to the stack's network.
    network: bool,
    ingress_port: bool,
    /// Lets the service depend on the service `agent`; the value tells if the dependency is required.
    depends_on_agent: Option<bool>,
    /// Requests an exclusive device.
    device: bool,
    /// Shares the IPC namespace of `web`.
    shared_ipc: bool,
    priority: i32,
    /// Distance that `web` requires from `agent`, and `job` from `web`.
    affinity: Option<Distance>,
    restart: RestartPolicy,
    update: UpdateConfig,
}

/// Services of the stack: replicated, global, replicated job and global job. The one named `agent` is
/// unrelated to Wharf's agents.
pub const SERVICES: [&str; 4] = ["web", "agent", "job", "global-job"];

impl ServiceVariant {
    /// Returns the spec of the service with this index in [`SERVICES`].
    fn create_spec(&self, service: usize) -> ServiceSpec {
        // Tasks of the image `job` complete.
        let image = if service < 2 { self.image } else { "job" };
        let spec = match service {
            0 => replicated(image, self.count),
            1 => global(image),
            // Two tasks of the job may run at the same time.
            2 => job(image, self.count, 2),
            // A global job has no such numbers.
            _ => modify(job(image, 0, 0), |spec| spec.mode = Mode::GlobalJob),
        };
        modify(spec, |spec| {
            spec.template.resources.reservations.memory = self.memory;
            if self.volume {
                spec.template.container.mounts.push(volume_mount(VOLUME));
            }
            if let (0 | 2, Some(required)) = (service, self.depends_on_agent) {
                let agent = Dependency { condition: Condition::Healthy, required, restart: required };
                spec.depends_on.insert("agent".to_owned(), agent);
            }
            if self.network {
                spec.template.container.networks.insert(NETWORK.to_owned(), NetworkUse::default());
            }
            if self.ingress_port {
                // Two of the services use the same port, so that some stacks are rejected.
                let published = (service < 3).then_some(if service == 1 { 8081 } else { 8080 });
                let port = Port { target: 80, published, mode: PortMode::Ingress, ..Port::default() };
                spec.template.container.ports.push(port);
            }
            if self.device {
                let request = DeviceRequest::Any { kind: "x.org/d".to_owned(), count: Some(1) };
                spec.template.container.devices.requests.push(request);
            }
            if self.shared_ipc && service == 2 {
                spec.template.container.shared_namespaces.ipc = Some("web".to_owned());
                let web = Dependency { condition: Condition::Started, required: true, restart: false };
                spec.depends_on.insert("web".to_owned(), web);
            }
            if self.host_port {
                spec.template.container.ports.push(host_port(80));
            }
            let placement = &mut spec.template.placement;
            placement.max_replicas_per_node = self.max_per_node;
            placement.priority = self.priority;
            if let (0 | 2, Some(distance)) = (service, self.affinity) {
                placement.affinities.push(Affinity::new(
                    distance,
                    if service == 0 { "agent" } else { "web" },
                    true,
                ));
            }
            if self.zone {
                placement.constraints.push("node.labels.zone==a".parse().unwrap());
            }
            if self.spread {
                placement.preferences.push(Preference { spread: "node.labels.zone".parse().unwrap() });
            }
            if self.binpack {
                placement.strategy = PlacementStrategy::Binpack;
            }
            spec.template.restart = self.restart.clone();
            spec.update = self.update.clone();
            spec.rollback = UpdateConfig { failure_action: FailureAction::Pause, ..self.update.clone() };
        })
    }
}

/// Volume that any service of the stack may use.
pub const VOLUME: &str = "shop_data";

/// Network that any service of the stack may use.
pub const NETWORK: &str = "shop_back";

fn generate_rarely_true() -> impl Strategy<Value = bool> {
    prop::bool::weighted(0.15)
}

/// Returns random settings. Settings that often keep tasks from running are rare.
fn generate_variant() -> impl Strategy<Value = ServiceVariant> {
    let image = prop::sample::select(vec!["web:1", "web:2", "web:3", "failing:1"]);
    let condition = prop::sample::select(vec![
        RestartCondition::Any,
        RestartCondition::Any,
        RestartCondition::OnFailure,
        RestartCondition::None,
    ]);
    let restart = (condition, prop::sample::select(vec![1, 5_000]), prop::option::weighted(0.2, 0_u32..4))
        .prop_map(|(condition, delay, max_attempts)| RestartPolicy {
            condition,
            delay: Millis(delay),
            max_attempts,
            window: Millis(0),
        });
    let action = prop::sample::select(vec![
        FailureAction::Pause,
        FailureAction::Continue,
        FailureAction::Rollback,
        FailureAction::Rollback,
    ]);
    let update =
        (0_u32..3, prop::sample::select(vec![0, 3_000]), action, generate_rarely_true(), any::<bool>())
            .prop_map(|(parallelism, delay, failure_action, start_first, lenient)| UpdateConfig {
                parallelism,
                delay: Millis(delay),
                failure_action,
                monitor: Millis(5_000),
                max_failure_ppm: if lenient { 400_000 } else { 0 },
                order: if start_first { Order::StartFirst } else { Order::StopFirst },
                chose_default_monitor: lenient,
                start_deadline: None,
            });
    let placement = (
        prop::sample::select(vec![0, 0, 100, 400]),
        generate_rarely_true(),
        0_u32..3,
        generate_rarely_true(),
        generate_rarely_true(),
        generate_rarely_true(),
        prop::sample::select(vec![0, 0, 0, 0, -1, 1]),
        prop::option::weighted(0.15, prop::sample::select(vec![Distance::Near, Distance::Far])),
    );
    let volume_and_dependency = (prop::bool::weighted(0.3), prop::option::weighted(0.3, any::<bool>()));
    let network_and_sharing =
        (any::<bool>(), generate_rarely_true(), generate_rarely_true(), generate_rarely_true());
    (image, 0_u32..9, placement, volume_and_dependency, network_and_sharing, restart, update).prop_map(
        |(
            image,
            count,
            (memory, host_port, max_per_node, zone, spread, binpack, priority, affinity),
            (volume, depends_on_agent),
            (network, ingress_port, device, shared_ipc),
            restart,
            update,
        )| ServiceVariant {
            image,
            count,
            memory,
            host_port,
            max_per_node,
            zone,
            spread,
            binpack,
            volume,
            network,
            ingress_port,
            depends_on_agent,
            device,
            shared_ipc,
            priority,
            affinity,
            restart,
            update,
        },
    )
}

/// Returns the creation of a stack with every kind of service.
pub fn generate_first_action() -> impl Strategy<Value = Action> {
    let all = (generate_variant(), generate_variant(), generate_variant(), generate_variant());
    all.prop_map(|(a, b, c, d)| Action::Apply(vec![(0, a), (1, b), (2, c), (3, d)]))
}

/// Returns a random action. The number before each action is its relative frequency.
pub fn generate_action() -> impl Strategy<Value = Action> {
    let index = || 0_usize..64;
    let service = || 0_usize..SERVICES.len();
    let availability =
        prop::sample::select(vec![Availability::Active, Availability::Cordoned, Availability::Drained]);
    let state = prop::sample::select(vec![NodeState::Down, NodeState::Down, NodeState::Unknown]);
    prop_oneof![
        6 => prop::collection::vec((service(), generate_variant()), 0..4).prop_map(Action::Apply),
        3 => (service(), 0_u32..9).prop_map(|(service, replicas)| Action::Scale(service, replicas)),
        1 => Just(Action::RemoveStack),
        1 => any::<bool>().prop_map(Action::RemoveVolume),
        2 => index().prop_map(Action::DeleteVolumes),
        1 => service().prop_map(Action::Restart),
        1 => service().prop_map(Action::Undo),
        2 => Just(Action::AddNode),
        2 => index().prop_map(Action::Disconnect),
        3 => (index(), state).prop_map(|(node, state)| Action::SetNodeState(node, state)),
        4 => index().prop_map(Action::ReturnNode),
        1 => index().prop_map(Action::RemoveNode),
        3 => (index(), availability).prop_map(|(node, to)| Action::SetAvailability(node, to)),
        2 => (index(), prop::sample::select(vec!["a", "b"])).prop_map(|(node, zone)| Action::SetZone(node, zone)),
        4 => index().prop_map(Action::FailTask),
        8 => index().prop_map(Action::RunAgent),
        6 => (index(), index(), any::<bool>()).prop_map(|(node, report, keep)| Action::DeliverReport(node, report, keep)),
        2 => index().prop_map(Action::RepeatReport),
        6 => Just(Action::DeliverReports),
        8 => Just(Action::RunLeader),
        1 => Just(Action::OrchestrateAll),
        3 => Just(Action::Schedule),
        3 => Just(Action::DelayCommands),
        3 => Just(Action::ProposeDelayed),
        1 => Just(Action::ChangeLeader),
        4 => prop::sample::select(vec![1, 100, 5_000, 60_000]).prop_map(Action::AdvanceTime),
        1 => Just(Action::RecreateReplica),
        6 => (1_usize..12).prop_map(Action::RunRounds),
        4 => (index(), any::<bool>()).prop_map(|(task, connect)| Action::ConnectTask(task, connect)),
    ]
}

/// Runs `action`. Actions that are impossible in the current state are rejected or have no effect.
/// `World::request` executes the command of a client, and then its retry. `World::propose` executes a command
/// of the leader, which has no retries. `delayed` holds the commands between `DelayCommands` and
/// `ProposeDelayed`.
pub fn run_action(world: &mut World, action: &Action, delayed: &mut Vec<Command>) {
    match action {
        Action::Apply(services) => {
            let services =
                services.iter().map(|(index, variant)| (SERVICES[*index], variant.create_spec(*index)));
            let services = services.map(|(name, spec)| (name.to_owned(), spec)).collect();
            let networks = [(NETWORK.to_owned(), NetworkSpec::default())].into();
            let spec = StackSpec { name: "shop".to_owned(), services, networks, ..StackSpec::default() };
            let _ = world.request(Command::ApplyStack { spec, expected_version: None });
        }
        Action::Scale(index, replicas) => {
            let replicas = vec![(create_service_name(*index), *replicas)];
            let _ = world.request(Command::ScaleServices { replicas });
        }
        Action::RemoveStack => {
            let _ = world.request(Command::RemoveStack { stack: "shop".to_owned() });
        }
        Action::RemoveVolume(force) => {
            let _ = world.request(Command::RemoveVolume { name: VOLUME.to_owned(), force: *force });
        }
        Action::DeleteVolumes(index) => with_node(world, *index, World::delete_volumes),
        Action::Restart(index) => {
            let _ = world.request(Command::RestartService { service: create_service_name(*index) });
        }
        Action::Undo(index) => {
            let _ = world.request(Command::UndoRollout { service: create_service_name(*index), to: None });
        }
        Action::AddNode if world.agents.len() < 6 => {
            // Four CPUs and 1,000 bytes of memory, like the other nodes.
            world.add_node(4_000_000_000, 1_000);
        }
        Action::AddNode => {}
        Action::Disconnect(index) => with_node(world, *index, |world, node| {
            world.agents.get_mut(&node).unwrap().connected = false;
        }),
        Action::SetNodeState(index, state) => {
            with_node(world, *index, |world, node| world.set_node(node, *state));
        }
        Action::ReturnNode(index) => with_node(world, *index, World::return_node),
        Action::RemoveNode(index) => with_node(world, *index, |world, node| {
            let _ = world.request(Command::RemoveNode { node, force: true });
        }),
        Action::SetAvailability(index, Availability::Drained) if index.is_multiple_of(2) => {
            with_node(world, *index, |world, node| {
                world.request(Command::DrainNode { node }).unwrap();
            });
        }
        Action::SetAvailability(index, availability) => with_node(world, *index, |world, node| {
            world.request(Command::SetAvailability { node, availability: *availability }).unwrap();
        }),
        Action::SetZone(index, zone) => with_node(world, *index, |world, node| {
            let set = BTreeMap::from([("zone".to_owned(), (*zone).to_owned())]);
            world.request(Command::SetNodeLabels { node, set, remove: Vec::new() }).unwrap();
        }),
        Action::FailTask(index) => {
            let now = world.now;
            let tasks: Vec<_> = world
                .agents
                .values()
                .flat_map(|agent| agent.tasks.keys().map(|id| (agent.node, *id)))
                .collect();
            if let Some((node, id)) = tasks.get(index % tasks.len().max(1)).copied() {
                world.agents.get_mut(&node).unwrap().fail(id, now);
            }
        }
        Action::RunAgent(index) => with_node(world, *index, |world, node| {
            let agent = world.agents.get_mut(&node).unwrap();
            agent.receive_assignment(&world.state);
            agent.step(world.now, world.failing);
        }),
        Action::DeliverReport(index, report, keep) => with_node(world, *index, |world, node| {
            let agent = world.agents.get_mut(&node).unwrap();
            if agent.connected && !agent.outbox.is_empty() {
                let index = report % agent.outbox.len();
                let report = agent.outbox[index].clone();
                if !keep {
                    agent.outbox.remove(index);
                }
                world.delivered_reports.push(report.clone());
                world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
            }
        }),
        Action::RepeatReport(index) => {
            if !world.delivered_reports.is_empty() {
                let report = world.delivered_reports[index % world.delivered_reports.len()].clone();
                world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
            }
        }
        Action::DeliverReports => {
            world.deliver_reports();
        }
        Action::RunLeader => {
            world.run_leader();
        }
        Action::OrchestrateAll => {
            world.orchestrate(&Scope::All);
        }
        Action::Schedule => {
            world.schedule();
        }
        Action::DelayCommands => {
            delayed.extend(reconcile(&world.state, &Scope::All, world.now, &world.limits).commands);
            delayed.extend(schedule(&world.state, world.now).commands());
        }
        Action::ProposeDelayed => {
            for command in delayed.drain(..) {
                // `ForgetService` is rejected if the service has changed.
                let _ = world.propose(command);
            }
        }
        Action::ChangeLeader => {
            world.queue = ReconcileQueue::with_all_services();
            let nodes = world.agents.keys().map(|id| (*id, NodeState::Unknown, String::new())).collect();
            world.propose(Command::SetNodeStates { nodes }).unwrap();
        }
        Action::AdvanceTime(millis) => world.now = world.now.plus_millis(*millis),
        Action::RecreateReplica => world.recreate_replica(),
        Action::RunRounds(count) => {
            for _ in 0..*count {
                world.run_round();
            }
        }
        Action::ConnectTask(index, connect) => {
            let running = world.state.tasks().filter(|task| task.status.state == TaskState::Running);
            let running: Vec<_> = running.map(|task| task.id).collect();
            let Some(task) = running.get(index % running.len().max(1)).copied() else { return };
            let network = NETWORK.to_owned();
            let _ = world.request(if *connect {
                Command::ConnectTask { task, network, aliases: Vec::new(), address: None }
            } else {
                Command::DisconnectTask { task, network }
            });
        }
    }
}

fn create_service_name(index: usize) -> ServiceName {
    ServiceName::new("shop", SERVICES[index])
}

fn with_node(world: &mut World, index: usize, run: impl FnOnce(&mut World, NodeId)) {
    if !world.agents.is_empty() {
        let node = world.node(index % world.agents.len());
        run(world, node);
    }
}

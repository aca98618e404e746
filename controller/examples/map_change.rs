//! Measures the cost of a change to a network of 100 nodes: the time from the applied command until the
//! messages to all nodes are ready to be sent.
//!
//! `cargo run --release -p wharf-controller --example map_change -- [NODES] [TASKS]`

use std::time::{Duration, Instant};

use prost::Message;

use wharf_controller::{base::settings::Timings, leader::decide::dispatcher::DispatcherState};
use wharf_model::{
    DesiredState, NetworkSpec, NetworkUse, NodeDescription, NodeState, ServiceSpec, Slot, StackSpec,
    TaskState,
    ids::{NodeId, TaskId, Timestamp},
    level::Level,
};
use wharf_proto::v1::{ControllerMessage, Hello};
use wharf_replicated::{
    command::{Command, Envelope, NewTask, TaskReport},
    state::{Reply, State},
};

type Failure = Box<dyn std::error::Error + Send + Sync>;

const NETWORK: &str = "shop_default";
/// Number of measured changes of each kind.
const ROUNDS: usize = 100;

/// State of a cluster, with the dispatcher of its leader.
struct Leader {
    state: State,
    dispatcher: DispatcherState,
}

impl Leader {
    fn execute(&mut self, command: Command) -> Result<Reply, Failure> {
        let envelope = Envelope { at: Timestamp(1), request: None, command, audit: None };
        let (outcome, events) = self.state.execute(&envelope);
        for event in &events {
            self.dispatcher.observe(&self.state, event);
        }
        outcome.map_err(|refused| format!("{refused:?}").into())
    }

    /// Creates the messages that are due. Returns the number of their receivers and their total size in
    /// bytes.
    fn create_messages(&mut self) -> (usize, usize) {
        let ready_sessions = self.dispatcher.take_effects().ready_sessions;
        let mut bytes = 0;
        for session in &ready_sessions {
            for message in self.dispatcher.take_messages(*session, &self.state) {
                bytes += ControllerMessage { message: Some(message) }.encode_to_vec().len();
            }
        }
        (ready_sessions.len(), bytes)
    }

    fn register_node(&mut self, number: usize) -> Result<NodeId, Failure> {
        let description = NodeDescription {
            hostname: format!("n{number}"),
            address: format!("192.168.{}.{}", number / 250, number % 250 + 1),
            ..NodeDescription::default()
        };
        let Reply::Node(node) = self.execute(Command::RegisterNode { description: description.clone() })?
        else {
            return Err("no node".into());
        };
        self.execute(Command::SetNodeStates { nodes: vec![(node, NodeState::Ready, String::new())] })?;
        let hello = Hello { description: Some((&description).into()), ..Hello::default() };
        self.dispatcher
            .open_session(node, hello, &self.state, Duration::ZERO)
            .map_err(|refused| format!("{refused:?}"))?;
        Ok(node)
    }

    fn report_state(&mut self, task: TaskId, state: TaskState) -> Result<(), Failure> {
        let node = self.state.task(task).and_then(|task| task.node).ok_or("the task has no node")?;
        let network = self.state.network(NETWORK).ok_or("the network is missing")?;
        let node_subnet = network.nodes.get(&node).ok_or("the node is not in the network")?;
        // Any address in the node's part of the network.
        let address = (node_subnet.network_address().to_bits() + 2 + (task.0 as u32 % 200)).into();
        let report = TaskReport {
            task,
            node,
            state,
            at: Timestamp(1),
            message: "".into(),
            exit: None,
            pid: None,
            ports: Vec::new(),
            addresses: vec![(network.vni, address)],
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
        self.execute(Command::ReportTasks { reports: vec![report] }).map(drop)
    }

    /// Creates and places a task.
    fn create_task(&mut self, slot: usize, node: NodeId) -> Result<TaskId, Failure> {
        let service = self.state.services().next().ok_or("the service is missing")?;
        let (service, template_version) = (service.id, service.template_version);
        let slot = Slot::Replica(u32::try_from(slot)?);
        let new_task =
            NewTask { service, slot, template_version, desired: DesiredState::Running, hold_until: None };
        self.execute(Command::CreateTasks { tasks: vec![new_task] })?;
        let task = self.state.slot_tasks(service, slot).next().ok_or("the task is missing")?.id;
        self.execute(Command::PlaceTasks { placements: vec![(task, node)] })?;
        Ok(task)
    }
}

fn main() -> Result<(), Failure> {
    let number = |at, default| std::env::args().nth(at).map_or(Ok(default), |text| text.parse::<usize>());
    let nodes = number(1, 100)?;
    let tasks = number(2, 1000)?;
    let state = State::default();
    let dispatcher = DispatcherState::new(1, 0, Timings::default(), &state, Duration::ZERO);
    let mut leader = Leader { state, dispatcher };
    leader.execute(Command::RaiseLevel { to: Level::NEWEST })?;
    let node_ids =
        (0..nodes).map(|number| leader.register_node(number)).collect::<Result<Vec<NodeId>, _>>()?;
    let mut web = ServiceSpec::default();
    web.template.container.networks = [(NETWORK.to_owned(), NetworkUse::default())].into();
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), web)].into(),
        networks: [(NETWORK.to_owned(), NetworkSpec::default())].into(),
        ..StackSpec::default()
    };
    leader.execute(Command::ApplyStack { spec, expected_version: None })?;
    for slot in 1..=tasks {
        let task = leader.create_task(slot, node_ids[slot % nodes])?;
        leader.report_state(task, TaskState::Running)?;
    }
    leader.create_messages();
    println!("{nodes} nodes and {tasks} tasks in one network");

    let mut times = Vec::new();
    let mut sent = (0, 0);
    for round in 1..=ROUNDS {
        let task = leader.create_task(tasks + round, node_ids[round % nodes])?;
        leader.create_messages();
        let started_at = Instant::now();
        leader.report_state(task, TaskState::Running)?;
        sent = leader.create_messages();
        times.push(started_at.elapsed());
    }
    print_times("a task becomes reachable", &mut times, sent);
    for round in 1..=ROUNDS {
        let node = leader.register_node(nodes + round)?;
        leader.create_messages();
        let started_at = Instant::now();
        // A node joins the network when its first task there is placed.
        leader.create_task(tasks + ROUNDS + round, node)?;
        sent = leader.create_messages();
        times.push(started_at.elapsed());
    }
    print_times(&format!("a node joins the network, up to {} nodes", nodes + ROUNDS), &mut times, sent);
    Ok(())
}

fn print_times(what: &str, times: &mut Vec<Duration>, (nodes, bytes): (usize, usize)) {
    times.sort_unstable();
    let percentile = |percent: usize| times[(times.len() * percent / 100).min(times.len() - 1)];
    println!(
        "{what}: p50 {:.2?}, p99 {:.2?}; {bytes} bytes for {nodes} nodes",
        percentile(50),
        percentile(99)
    );
    times.clear();
}

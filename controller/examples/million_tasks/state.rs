//! Creates the large state that this example measures, with the same commands as a real cluster.

use futures::{StreamExt, TryStreamExt, stream};

use crate::{Failure, replica::Member};
use wharf_model::{
    DesiredState, Mode, NodeDescription, NodeState, Platform, ServiceSpec, Slot, StackSpec, TaskState,
    ids::{NodeId, ServiceId, TaskId, Timestamp},
    level::Level,
};
use wharf_replicated::command::{Command, NewTask, TaskReport};

/// Size of the state.
#[derive(Clone, Copy)]
pub struct Size {
    pub tasks: usize,
    pub services: usize,
    pub nodes: usize,
}

/// Number of commands that are proposed at the same time.
const MAX_CONCURRENT_COMMANDS: usize = 16;
/// Number of tasks in one command.
const TASKS_PER_COMMAND: usize = 1000;

/// Creates a cluster whose tasks are all running.
pub async fn create(member: &Member, size: Size) -> Result<(), Failure> {
    member.propose(Command::RaiseLevel { to: Level::NEWEST }).await?;
    propose_all(
        member,
        (0..size.nodes).map(|number| Command::RegisterNode { description: describe_node(number) }),
    )
    .await?;
    let nodes: Vec<NodeId> = member.published.state().nodes().map(|node| node.id).collect();
    let ready = nodes.iter().map(|node| (*node, NodeState::Ready, String::new())).collect();
    member.propose(Command::SetNodeStates { nodes: ready }).await?;
    member.propose(Command::ApplyStack { spec: create_spec(size), expected_version: None }).await?;

    let services: Vec<(ServiceId, u64)> =
        member.published.state().services().map(|service| (service.id, service.template_version)).collect();
    let task = |number: usize| {
        let (service, template_version) = services[number % services.len()];
        let slot = Slot::Replica(u32::try_from(number / services.len() + 1).unwrap_or(u32::MAX));
        NewTask { service, slot, template_version, desired: DesiredState::Running, hold_until: None }
    };
    let batches = (0..size.tasks).step_by(TASKS_PER_COMMAND);
    let range = |first: usize| first..(first + TASKS_PER_COMMAND).min(size.tasks);
    propose_all(
        member,
        batches.clone().map(|first| Command::CreateTasks { tasks: range(first).map(task).collect() }),
    )
    .await?;

    let tasks: Vec<TaskId> = member.published.state().tasks().map(|task| task.id).collect();
    let place = |number: usize| (tasks[number], nodes[number % nodes.len()]);
    propose_all(
        member,
        batches.clone().map(|first| Command::PlaceTasks { placements: range(first).map(place).collect() }),
    )
    .await?;
    let report = |number: usize| {
        let (task, node) = place(number);
        TaskReport {
            task,
            node,
            state: TaskState::Running,
            at: Timestamp(1_700_000_000_000 + pseudo_random(number) % 1_000_000_000),
            message: "".into(),
            exit: None,
            // Process ids of Linux have at most 22 bits.
            pid: u32::try_from(pseudo_random(number) >> 42).ok(),
            ports: Vec::new(),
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
        }
    };
    propose_all(
        member,
        batches.map(|first| Command::ReportTasks { reports: range(first).map(report).collect() }),
    )
    .await?;

    let state = member.published.state();
    let running = state.tasks().filter(|task| task.status.state == TaskState::Running).count();
    println!("{running} of {} tasks of {} services run on {} nodes", size.tasks, size.services, size.nodes);
    if running == size.tasks { Ok(()) } else { Err("some tasks are not running".into()) }
}

/// Returns a pseudo-random number, so that snapshots do not compress better than real ones.
fn pseudo_random(number: usize) -> u64 {
    (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Changes labels of nodes with small commands.
pub async fn write_labels(member: &Member, count: usize) -> Result<(), Failure> {
    let nodes: Vec<NodeId> = member.published.state().nodes().map(|node| node.id).collect();
    let label = |number: usize| {
        let set = [("turn".to_owned(), number.to_string())].into();
        Command::SetNodeLabels { node: nodes[number % nodes.len()], set, remove: Vec::new() }
    };
    propose_all(member, (0..count).map(label)).await
}

async fn propose_all(member: &Member, commands: impl Iterator<Item = Command>) -> Result<(), Failure> {
    let proposals = stream::iter(commands).map(|command| member.propose(command));
    proposals.buffered(MAX_CONCURRENT_COMMANDS).try_for_each(|_| async { Ok(()) }).await
}

fn describe_node(number: usize) -> NodeDescription {
    NodeDescription {
        hostname: format!("node-{number}"),
        address: format!("10.{}.{}.{}", number >> 16, number >> 8 & 0xff, number & 0xff),
        platform: Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() },
        kernel: "6.18.0".to_owned(),
        nano_cpus: 64_000_000_000,
        memory: 256 << 30,
        runtimes: vec!["wharf".to_owned(), "runc".to_owned()],
        version: "0.1.0".to_owned(),
        ..NodeDescription::default()
    }
}

fn create_spec(size: Size) -> StackSpec {
    let mut spec = StackSpec { name: "many".to_owned(), ..StackSpec::default() };
    for number in 0..size.services {
        let share = size.tasks / size.services + usize::from(number < size.tasks % size.services);
        let replicas = u32::try_from(share).unwrap_or(u32::MAX);
        let mut service = ServiceSpec { mode: Mode::Replicated { replicas }, ..ServiceSpec::default() };
        service.template.container.image = format!("registry.example/shop/service-{number}:1.0");
        service.template.resources.reservations.memory = 64 << 20;
        service.template.resources.reservations.nano_cpus = 50_000_000;
        spec.services.insert(format!("service-{number}"), service);
    }
    spec
}

//! Measures the time to place many tasks on many nodes: `cargo run --release -p wharf-leader --example
//! plan_many`. Optional arguments are the numbers of nodes, services and tasks: `-- 10000 100 100000`.

use std::{
    env,
    time::{Duration, Instant},
};
use wharf_leader::{
    orchestrator::{Limits, ReconcileQueue, reconcile},
    scheduler::schedule,
};
use wharf_model::{
    Mode, NodeDescription, NodeState, Platform, Preference, ServiceSpec, StackSpec,
    ids::{NodeId, Timestamp},
};
use wharf_replicated::{
    command::{Command, Envelope},
    event::Event,
    state::State,
};

const NOW: Timestamp = Timestamp(1_000);

fn main() {
    let mut arguments = env::args().skip(1).map(|text| text.parse::<usize>());
    let mut next_argument = |default: usize| match arguments.next() {
        Some(Ok(number)) => number,
        _ => default,
    };
    let nodes = next_argument(10_000);
    let services = next_argument(100).max(1);
    let tasks = next_argument(100_000);
    let mut state = create_cluster(nodes);
    let apply = Command::ApplyStack { spec: create_stack(services, tasks), expected_version: None };
    let mut queue = ReconcileQueue::with_all_services();
    execute(&mut state, &mut queue, apply);
    let (mut orchestrator_time, mut scheduler_time, mut state_time) = Default::default();
    // As on the leader, the orchestrators create tasks and the scheduler places them, until nothing is left
    // to do.
    loop {
        let changes = measure(&mut orchestrator_time, || {
            let scope = queue.take_scope(&state, NOW);
            reconcile(&state, &scope, NOW, &Limits::default())
        });
        changes.queue_later_reconciliations(&mut queue);
        let has_commands = !changes.commands.is_empty();
        measure(&mut state_time, || {
            changes.commands.into_iter().for_each(|command| execute(&mut state, &mut queue, command));
        });
        let placements = measure(&mut scheduler_time, || schedule(&state, state.now()).commands());
        if !has_commands && placements.is_empty() {
            break;
        }
        measure(&mut state_time, || {
            placements.into_iter().for_each(|command| execute(&mut state, &mut queue, command));
        });
    }
    let placed = state.tasks().filter(|task| task.node.is_some()).count();
    let max = state.loads().map(|(_, load)| load.tasks.len()).max().unwrap_or(0);
    println!("{placed} of {tasks} tasks of {services} services on {nodes} nodes, at most {max} on one");
    println!(
        "orchestrators {orchestrator_time:.2?}, scheduler {scheduler_time:.2?}, state machine {state_time:.2?}"
    );
}

/// Runs `operation` and adds its duration to `total`.
fn measure<T>(total: &mut Duration, operation: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = operation();
    *total += start.elapsed();
    result
}

fn execute(state: &mut State, queue: &mut ReconcileQueue, command: Command) {
    let (outcome, events): (_, Vec<Event>) =
        state.execute(&Envelope { at: NOW, request: None, command, audit: None });
    outcome.expect("the command is accepted");
    events.iter().for_each(|event| queue.add_event(state, event));
}

fn create_cluster(nodes: usize) -> State {
    let mut state = State::default();
    let mut unused_queue = ReconcileQueue::default();
    for number in 0..nodes {
        // Unique names keep the search for a free name short.
        let description = NodeDescription {
            hostname: format!("node-{number}"),
            platform: Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() },
            nano_cpus: 64_000_000_000,
            memory: 256 << 30,
            runtimes: vec!["wharf".to_owned()],
            ..NodeDescription::default()
        };
        execute(&mut state, &mut unused_queue, Command::RegisterNode { description });
    }
    let ids: Vec<NodeId> = state.nodes().map(|node| node.id).collect();
    for (number, node) in ids.iter().enumerate() {
        let set = [("zone".to_owned(), format!("zone-{}", number % 7))].into();
        execute(
            &mut state,
            &mut unused_queue,
            Command::SetNodeLabels { node: *node, set, remove: Vec::new() },
        );
    }
    let nodes = ids.into_iter().map(|id| (id, NodeState::Ready, String::new())).collect();
    execute(&mut state, &mut unused_queue, Command::SetNodeStates { nodes });
    state
}

/// Returns a stack in which every second service is spread over zones.
fn create_stack(services: usize, tasks: usize) -> StackSpec {
    let mut spec = StackSpec { name: "many".to_owned(), ..StackSpec::default() };
    for number in 0..services {
        let replicas = tasks / services + usize::from(number < tasks % services);
        let replicas = u32::try_from(replicas).unwrap_or(u32::MAX);
        let mut service = ServiceSpec { mode: Mode::Replicated { replicas }, ..ServiceSpec::default() };
        service.template.container.image = format!("image:{number}");
        service.template.resources.reservations.memory = 64 << 20;
        service.template.resources.reservations.nano_cpus = 50_000_000;
        if number % 2 == 0 {
            let zone = Preference { spread: "node.labels.zone".parse().expect("a valid constraint key") };
            service.template.placement.preferences.push(zone);
        }
        spec.services.insert(format!("service-{number}"), service);
    }
    spec
}

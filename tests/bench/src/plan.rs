//! Time of the plan for a new stack, by its size and shape. It needs no processes, because plans are pure.

use crate::report::{Report, Spread, report_times};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use wharf_cluster::{
    command::{Command, Envelope},
    ids::Timestamp,
    level::Level,
    model::{
        Condition, Dependency, Mount, MountKind, NetworkDriver, NetworkSpec, NodeDescription, NodeState,
        Port, PortMode, ServiceSpec, StackSpec, VolumeSpec,
    },
    preview::preview,
    state::State,
};

/// Largest factor between the times for 100 and for 1,000 services.
const MAX_FACTOR: f64 = 15.0;
const ROUNDS: usize = 3;

/// Gives the service with this number, and its stack, the feature of a shape.
type Shape = fn(u16, &mut ServiceSpec, &mut StackSpec);

const SHAPES: [(&str, Shape); 4] = [
    ("volumes", add_volume),
    ("a chain", add_dependency),
    ("local ports", add_port),
    ("a bridge", add_bridge),
];

fn add_volume(number: u16, service: &mut ServiceSpec, stack: &mut StackSpec) {
    let name = format!("shop_v{number}");
    let kind = MountKind::Volume { name: Some(name.clone()), nocopy: false, subpath: None };
    service.template.container.mounts.push(Mount { kind, target: "/data".to_owned(), read_only: false });
    stack.volumes.insert(name, VolumeSpec::default());
}

fn add_dependency(number: u16, service: &mut ServiceSpec, _: &mut StackSpec) {
    let dependency = Dependency { condition: Condition::Started, required: true, restart: false };
    service.depends_on.extend(number.checked_sub(1).map(|previous| (format!("s{previous}"), dependency)));
}

fn add_port(number: u16, service: &mut ServiceSpec, _: &mut StackSpec) {
    let (host_ip, published) = (Some("127.0.0.1".into()), Some(8000 + number));
    let port = Port { target: 80, published, host_ip, mode: PortMode::Host, ..Port::default() };
    service.template.container.ports.push(port);
}

fn add_bridge(_: u16, service: &mut ServiceSpec, stack: &mut StackSpec) {
    service.template.container.networks.entry("shop_back".to_owned()).or_default();
    let network = NetworkSpec { driver: NetworkDriver::Bridge, ..NetworkSpec::default() };
    stack.networks.insert("shop_back".to_owned(), network);
}

fn execute(state: &mut State, command: Command) -> Result<()> {
    state.execute(&Envelope { at: Timestamp(1), request: None, command, audit: None }).0?;
    Ok(())
}

fn create_cluster() -> Result<State> {
    let mut state = State::default();
    execute(&mut state, Command::RaiseLevel { to: Level::NEWEST })?;
    for number in 1..=3 {
        let (hostname, address) = (format!("a{number}"), format!("192.0.2.{number}"));
        let description =
            NodeDescription { hostname: hostname.clone(), address, ..NodeDescription::default() };
        execute(&mut state, Command::RegisterNode { description })?;
        let node = state.node_named(&hostname).context("the node has got another name")?.id;
        execute(&mut state, Command::SetNodeStates { nodes: vec![(node, NodeState::Ready, String::new())] })?;
    }
    Ok(state)
}

fn time_plans(state: &State, shape: Shape, count: u16) -> Result<Vec<Duration>> {
    let mut stack = StackSpec { name: "shop".to_owned(), ..StackSpec::default() };
    for number in 0..count {
        let mut service = ServiceSpec::default();
        "web:1".clone_into(&mut service.template.container.image);
        shape(number, &mut service, &mut stack);
        stack.services.insert(format!("s{number}"), service);
    }
    let time_plan = |_| {
        let start = Instant::now();
        let plan = preview(state, &stack)?;
        ensure!(
            plan.placements.len() == usize::from(count),
            "tasks find no node: {:?}",
            plan.unplaced.first()
        );
        Ok(start.elapsed())
    };
    (0..ROUNDS).map(time_plan).collect()
}

/// Measures each shape with both sizes.
pub fn measure(report: &mut Report) -> Result<()> {
    let state = create_cluster()?;
    let mut too_slow = Vec::new();
    for (name, shape) in SHAPES {
        let (small, large) = (time_plans(&state, shape, 100)?, time_plans(&state, shape, 1000)?);
        report_times(report, &format!("100 services with {name}"), &small);
        report_times(report, &format!("1,000 services with {name}"), &large);
        let factor = Spread::of_times(&large).min / Spread::of_times(&small).min;
        println!("factor: {factor:.1}");
        if factor > MAX_FACTOR {
            too_slow.push(name);
        }
    }
    ensure!(
        too_slow.is_empty(),
        "ten times the services cost over {MAX_FACTOR} times as much with {too_slow:?}"
    );
    Ok(())
}

//! Time of the plan for a stack, by its size and shape. It needs no processes, only the function of the
//! controller that makes all plans.

use crate::report::{Report, Spread, report_times};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use wharf_controller::{
    access::Requester,
    core::vault::Vault,
    features::plans::{Change, ImageReader, plan_change},
};
use wharf_model::{
    Condition, Dependency, Mount, MountKind, NetworkDriver, NetworkSpec, NodeDescription, NodeState, Port,
    PortMode, ServiceSpec, StackSpec, VolumeSpec, ids::Timestamp, level::Level,
};
use wharf_replicated::{
    access::Rights,
    command::{Command, Envelope},
    state::State,
};

/// Largest factor between the times for 100 and for 1,000 services.
const MAX_FACTOR: f64 = 15.0;
const ROUNDS: usize = 3;

/// Gives the service with this number, and its stack, the feature of a shape.
type Shape = fn(u16, &mut ServiceSpec, &mut StackSpec);

const SHAPES: [(&str, Shape); 5] = [
    ("volumes", add_volume),
    ("host paths", add_path),
    ("a chain", add_dependency),
    ("local ports", add_port),
    ("a bridge", add_bridge),
];

/// Registry whose images declare no volumes.
struct Images;

#[tonic::async_trait]
impl ImageReader for Images {
    async fn read_volumes(&self, _: &str) -> Option<Vec<String>> {
        Some(Vec::new())
    }
}

fn add_volume(number: u16, service: &mut ServiceSpec, stack: &mut StackSpec) {
    let name = format!("shop_v{number}");
    let kind = MountKind::Volume { name: Some(name.clone()), nocopy: false, subpath: None };
    service.template.container.mounts.push(Mount { kind, target: "/data".to_owned(), read_only: false });
    stack.volumes.insert(name, VolumeSpec::default());
}

fn add_path(number: u16, service: &mut ServiceSpec, _: &mut StackSpec) {
    let kind = MountKind::Bind {
        source: format!("/srv/{number}"),
        create_host_path: true,
        propagation: None,
        submounts: Default::default(),
    };
    service.template.container.mounts.push(Mount { kind, target: "/data".to_owned(), read_only: false });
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

fn create_stack(shape: Shape, count: u16, image: &str) -> StackSpec {
    let mut stack = StackSpec { name: "shop".to_owned(), ..StackSpec::default() };
    for number in 0..count {
        let mut service = ServiceSpec::default();
        image.clone_into(&mut service.template.container.image);
        shape(number, &mut service, &mut stack);
        stack.services.insert(format!("s{number}"), service);
    }
    stack
}

/// Returns a cluster that has a stack, with the data of its volumes on one node.
fn create_cluster_with(stack: StackSpec) -> Result<State> {
    let mut state = create_cluster()?;
    let node = state.nodes().next().context("the cluster has no node")?.id;
    let volumes = Vec::from_iter(stack.volumes.keys().cloned());
    execute(&mut state, Command::ApplyStack { spec: stack, expected_version: None })?;
    for name in volumes {
        execute(&mut state, Command::UseVolume { name, node })?;
    }
    Ok(state)
}

async fn time_plans(vault: &Vault, shape: Shape, count: u16, is_update: bool) -> Result<Vec<Duration>> {
    let state =
        if is_update { create_cluster_with(create_stack(shape, count, "web:1"))? } else { create_cluster()? };
    let requester = Requester { rights: &Rights::ADMIN, account: None, vault, now: Timestamp(1) };
    let mut times = Vec::new();
    for _ in 0..ROUNDS {
        let change = Change::Stack(Box::new(create_stack(shape, count, "web:2")));
        let start = Instant::now();
        let plan = plan_change(&requester, &Images, &state, change, /* show_values */ false).await?;
        times.push(start.elapsed());
        ensure!(
            plan.placements.len() == usize::from(count),
            "{} of {count} tasks find a node",
            plan.placements.len()
        );
    }
    Ok(times)
}

/// Measures each shape with both sizes, for a new stack and for an update of all its images.
pub async fn measure(report: &mut Report) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let vault = Vault::open_file(directory.path().join("vault.key"))?;
    let mut too_slow = Vec::new();
    for (name, shape) in SHAPES {
        for (age, is_update) in [("new", false), ("updated", true)] {
            let small = time_plans(&vault, shape, 100, is_update).await?;
            let large = time_plans(&vault, shape, 1000, is_update).await?;
            report_times(report, &format!("100 {age} services with {name}"), &small);
            report_times(report, &format!("1,000 {age} services with {name}"), &large);
            let factor = Spread::of_times(&large).min / Spread::of_times(&small).min;
            println!("factor: {factor:.1}");
            if factor > MAX_FACTOR {
                too_slow.push(format!("{name} ({age})"));
            }
        }
    }
    ensure!(
        too_slow.is_empty(),
        "ten times the services cost over {MAX_FACTOR} times as much with {too_slow:?}"
    );
    Ok(())
}

//! Runs with a chosen situation instead of random faults.

use super::{
    checks::{Check, Violation},
    controller::Proposer,
    net::{Machine, NetworkQuality},
    options::Options,
    rng::Rng,
    time::{MILLI, SECOND},
    trace::TraceMode,
    workload::Operation,
    world::World,
};
use std::{collections::BTreeMap, time::Duration};
use wharf_model::{Mode as ServiceMode, Mount, MountKind, Order, ServiceSpec, StackSpec};
use wharf_replicated::command::Command;

/// Creates a cluster of three controllers and `node_count` nodes without faults. It runs a service with two
/// tasks per node.
fn start_cluster(node_count: usize) -> World {
    start_cluster_with(node_count, &Options::choose(&mut Rng::new(1)))
}

/// Like [`start_cluster`], with the timings of `base`.
fn start_cluster_with(node_count: usize, base: &Options) -> World {
    let options = Options {
        controllers: 3,
        nodes: node_count,
        clients: 0,
        max_clock_offset_millis: 0,
        mass_loss_hold: Duration::from_secs(120),
        orphan_after: 24 * 60 * 60 * 1000,
        failures_enabled: false,
        has_schedules_and_moves: false,
        ..base.clone()
    };
    let mut world = World::new(1, options, TraceMode::Off);
    // This prevents random faults.
    world.is_settling = true;
    world.faults.quality = NetworkQuality::GOOD;
    world.net.quality = NetworkQuality::GOOD;
    world.set_up();
    world.controllers.iter_mut().for_each(|machine| machine.clock.drift_ppm = 0);
    let replicas = 2 * u32::try_from(node_count).expect("there are few nodes");
    let web = ServiceSpec { mode: ServiceMode::Replicated { replicas }, ..ServiceSpec::default() };
    let services = BTreeMap::from([("web".to_owned(), web)]);
    let spec = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
    world.queue_operation(Operation::Command(Box::new(Command::ApplyStack { spec, expected_version: None })));
    run_for(&mut world, 60);
    world.check_converged().expect("the cluster converges");
    world
}

/// Runs the simulation for some seconds. No check may fail.
fn run_for(world: &mut World, seconds: u64) {
    world.run_until(world.now + seconds * SECOND);
    assert!(world.violation.is_none(), "{:?}", world.violation);
}

/// Returns the violated rule of a run that has had the time to converge, if any.
fn find_violation(mut world: World) -> Option<Violation> {
    if let Err(difference) = world.check_converged() {
        world.record_violation(Check::NotConverged, difference);
    }
    world.violation
}

/// Lets a node join while the leader is paused, and then connect to that leader first, which does not know
/// yet that it was replaced. This leader must not reject the node as removed. Returns the violated rule, if
/// any.
///
/// # Panics
/// If the situation does not arise.
#[must_use]
pub fn run_deposed_leader_scenario() -> Option<Violation> {
    let mut world = start_cluster(2);
    let deposed = world.leader().expect("the cluster has converged");
    let deposed_machine = Machine::Controller(deposed);
    let newcomer = world.new_node();
    // The leader and the new node reach each other, but not the other two controllers.
    for other in (0..3).filter(|other| *other != deposed).map(Machine::Controller) {
        for machine in [deposed_machine, Machine::Node(newcomer)] {
            world.net.disconnect(machine, other);
            world.net.disconnect(other, machine);
        }
    }
    // While the previous leader is paused, the other controllers elect a leader, which registers the node. A
    // client sends the join request, because the node cannot reach the new leader.
    world.controllers[deposed].paused_events = Some(Vec::new());
    world.queue_operation(Operation::JoinNode(newcomer));
    run_for(&mut world, 60);
    let address = world.controllers[deposed].address.clone();
    let agent = world.nodes[newcomer].agent.as_mut().expect("the node has joined");
    agent.addresses = [address].into();
    // Wait until the current session ends and the next one starts. Its first message waits at the paused
    // leader.
    let has_session =
        |world: &World| world.nodes[newcomer].agent.as_ref().is_some_and(|agent| agent.session.is_some());
    let deadline = world.now + 120 * SECOND;
    for is_awaited in [false, true] {
        while has_session(&world) != is_awaited {
            assert!(world.now < deadline, "the node starts no new session");
            run_for(&mut world, 1);
        }
    }
    world.resume(deposed_machine);
    // Unlike `run_for`, this allows a violation, which the caller checks.
    world.run_until(world.now + 10 * SECOND);
    world.violation
}

/// Starts the leader's loops again twice in one term, as failed proposals do. Returns the violated rule, if
/// any.
///
/// # Panics
/// If the cluster has no leader.
#[must_use]
pub fn run_restarted_loops_scenario() -> Option<Violation> {
    let mut world = start_cluster(2);
    for _ in 0..2 {
        world.restart_leadership(world.leader().expect("the cluster has converged"));
        world.run_until(world.now + 30 * SECOND);
    }
    find_violation(world)
}

/// Updates a database with the order start-first. Returns the violated rule, if any.
///
/// # Panics
/// If the update is rejected.
#[must_use]
pub fn run_database_update_scenario() -> Option<Violation> {
    let mut world = start_cluster(2);
    for image in ["db:1", "db:2"] {
        let mut db = ServiceSpec { mode: ServiceMode::Replicated { replicas: 1 }, ..ServiceSpec::default() };
        let kind = MountKind::Volume { name: Some("blog_data".to_owned()), nocopy: false, subpath: None };
        db.template.container.mounts = vec![Mount { kind, target: "/data".to_owned(), read_only: false }];
        image.clone_into(&mut db.template.container.image);
        db.update.order = Order::StartFirst;
        let services = BTreeMap::from([("db".to_owned(), db)]);
        let spec = StackSpec { name: "blog".to_owned(), services, ..StackSpec::default() };
        let apply = Command::ApplyStack { spec, expected_version: None };
        world.queue_operation(Operation::Command(Box::new(apply)));
        world.run_until(world.now + 60 * SECOND);
        let state = world.checks.history.latest_state();
        let mut services = state.into_iter().flat_map(|state| state.services_of("blog"));
        assert!(services.any(|db| db.spec.template.container.image == image), "{image} is not applied");
    }
    find_violation(world)
}

/// Gives up the move of a task just after its new node has restored it. Returns the violated rule, if any.
///
/// # Panics
/// If the situation does not arise.
#[must_use]
pub fn run_task_move_scenario() -> Option<Violation> {
    let mut world = start_cluster(2);
    world.options.has_schedules_and_moves = true;
    let task = *world.nodes[0].containers.keys().next().expect("each node has tasks");
    let to = world.nodes[1].id.expect("the node has joined");
    world.queue_operation(Operation::Command(Box::new(Command::MoveTask { task, to })));
    let deadline = world.now + 60 * SECOND;
    while !world.nodes[1].containers.contains_key(&task) {
        assert!(world.now < deadline, "the task is not restored");
        world.run_until(world.now + 10 * MILLI);
    }
    // Any event lets an agent look at its tasks.
    world.advance_task(1, task);
    let leader = world.leader().expect("the cluster has converged");
    let moving = world.checks.history.latest_state().and_then(|state| state.task(task)?.moving.as_ref());
    let end = Command::EndTaskMove { task, number: moving.expect("the task moves").number, complete: false };
    world.propose_commands(leader, Proposer::Other, vec![end]);
    world.process_effects(leader);
    world.run_until(world.now + 30 * SECOND);
    find_violation(world)
}

pub mod automation;
pub mod copies;
pub mod distance;
#[cfg(test)]
mod lost_nodes;
pub mod planned;
pub mod points;
pub mod registries;
pub mod sources;
pub mod standbys;
#[cfg(test)]
mod support;
#[cfg(test)]
mod tests;
pub mod upgrade;
#[cfg(test)]
mod ways_in;

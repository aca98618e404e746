//! Tests how soon a lost node is declared down, and how often a node that is not lost. The comparison is a
//! cluster that only waits for five heartbeats, and whose retransmissions slow down at once.

use super::{
    run_for, start_cluster, start_cluster_with,
    support::{disconnect_nodes, leader_state},
};
use crate::{
    net::Machine,
    options::Options,
    rng::Rng,
    time::{MILLI, Micros, SECOND},
    world::World,
};
use wharf_model::NodeState;

const NODES: usize = 8;

fn count_nodes(world: &World, state: NodeState) -> usize {
    leader_state(world).nodes().filter(|node| node.status.state == state).count()
}

fn disconnect_node(world: &mut World, node: usize) {
    for controller in 0..world.controllers.len() {
        disconnect_nodes(world, controller, node..node + 1);
    }
}

fn pause_agent(world: &mut World, node: usize, duration: Micros) {
    world.pause_for(Machine::Node(node), "agent paused", |_| duration);
}

/// Returns the false alarms in some seconds, with the comparison's timings and with the real ones. `disturb`
/// runs once a second, with the same random numbers in both runs.
fn count_false_alarms(seconds: u64, disturb: impl Fn(&mut World, &mut Rng)) -> [u64; 2] {
    let real = Options::choose(&mut Rng::new(1));
    let counts =
        [Options { missed_if_unreachable: 5, linear_retries: 0, ..real.clone() }, real].map(|options| {
            let mut world = start_cluster_with(NODES, &options);
            let mut rng = Rng::new(2);
            for _ in 0..seconds {
                disturb(&mut world, &mut rng);
                run_for(&mut world, 1);
            }
            world.stats.false_alarms
        });
    println!(
        "false alarms in {seconds} s: {} with five heartbeats, {} with the real timings",
        counts[0], counts[1]
    );
    counts
}

#[test]
fn an_unreachable_node_is_down_after_three_seconds() {
    let mut world = start_cluster(NODES);
    for node in 0..NODES {
        // Each node is lost at another moment between two heartbeats.
        world.run_until(world.now + 130 * MILLI);
        disconnect_node(&mut world, node);
        world.run_until(world.now + 3_100 * MILLI);
        assert_eq!(count_nodes(&world, NodeState::Down), 1, "node {node}");
        world.net.reconnect_all();
        run_for(&mut world, 20);
        assert_eq!(count_nodes(&world, NodeState::Ready), NODES);
    }
}

#[test]
fn nodes_that_become_unreachable_together_are_not_down() {
    let mut world = start_cluster(NODES);
    for first in 0..5 {
        world.run_until(world.now + 230 * MILLI);
        (first..first + 3).for_each(|node| disconnect_node(&mut world, node));
        run_for(&mut world, 7);
        assert_eq!((count_nodes(&world, NodeState::Down), count_nodes(&world, NodeState::Unknown)), (0, 3));
        world.net.reconnect_all();
        run_for(&mut world, 20);
    }
}

#[test]
fn packet_loss_causes_fewer_false_alarms() {
    let [waiting, real] = count_false_alarms(200, |world, _| world.net.quality.loss_probability = 0.35);
    assert!(real < waiting);
}

#[test]
fn paused_agents_cause_no_more_false_alarms() {
    // Pauses of 4 to 5 s are left out, because their outcome depends on the moment of the last heartbeat.
    let [waiting, real] = count_false_alarms(200, |world, rng| {
        if (world.now / SECOND).is_multiple_of(20) {
            let duration = [3_200 * MILLI, 3_700 * MILLI, 6 * SECOND][rng.index(3)];
            pause_agent(world, rng.index(NODES), duration);
        }
    });
    assert!(real <= waiting && waiting > 0);
}

#[test]
fn busy_machines_on_a_lossy_network_cause_no_more_false_alarms() {
    let [waiting, real] = count_false_alarms(200, |world, rng| {
        world.net.quality.loss_probability = 0.1;
        for node in 0..2 {
            pause_agent(world, node, rng.range(100..=3_700) * MILLI);
        }
    });
    assert!(real <= waiting);
}

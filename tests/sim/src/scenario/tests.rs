//! Tests of the leadership and of the cluster's clock while some machines are disconnected or have a wrong
//! clock. Each test has three controllers, and nodes that run the service `shop/web`. `run_for` lets
//! simulated seconds pass.

use super::support::{disconnect_nodes, leader_state};
use crate::{
    scenario::{
        run_database_update_scenario, run_deposed_leader_scenario, run_for, run_restarted_loops_scenario,
        start_cluster,
    },
    workload::Operation,
    world::World,
};
use wharf_model::{NodeState, TaskState, ids::TaskId};
use wharf_replicated::command::Command;

const HOUR_MILLIS: i64 = 3_600_000;
/// Largest difference between the cluster's time and a correct clock. The state contains the time of the last
/// command, which is up to a minute old.
const MAX_DIFFERENCE_MILLIS: u64 = 100_000;

fn running_tasks(world: &World) -> Vec<TaskId> {
    let state = leader_state(world);
    let running = state.tasks_newest_first().filter(|task| task.status.state == TaskState::Running);
    running.map(|task| task.id).collect()
}

#[test]
fn leadership_moves_to_a_controller_that_reaches_the_nodes() {
    for nodes in [2, 4] {
        let mut world = start_cluster(nodes);
        let disconnected = world.leader().unwrap();
        let before = running_tasks(&world);
        disconnect_nodes(&mut world, disconnected, 0..nodes);
        run_for(&mut world, 60);
        let leader = world.leader().unwrap();
        assert_ne!(leader, disconnected);
        assert!(leader_state(&world).nodes().all(|node| node.status.state == NodeState::Ready));
        assert_eq!(running_tasks(&world), before, "no task is replaced");

        // The leadership stays at the new leader, also after the previous leader reaches the nodes again.
        let terms = world.stats.terms;
        run_for(&mut world, 200);
        world.net.reconnect_all();
        run_for(&mut world, 200);
        // An unchanged number of terms means that no other controller has been the leader in between.
        assert_eq!((world.leader(), world.stats.terms), (Some(leader), terms));
        assert_eq!(running_tasks(&world), before);
    }
}

#[test]
fn leadership_stays_where_most_nodes_are_reached() {
    let mut world = start_cluster(5);
    let leader = world.leader();
    let terms = world.stats.terms;
    // The leader still reaches three of the five nodes.
    disconnect_nodes(&mut world, leader.unwrap(), 0..2);
    run_for(&mut world, 300);
    assert_eq!((world.leader(), world.stats.terms), (leader, terms));

    // No controller reaches the nodes.
    for controller in 0..3 {
        disconnect_nodes(&mut world, controller, 0..5);
    }
    run_for(&mut world, 300);
    assert_eq!((world.leader(), world.stats.terms), (leader, terms));
}

#[test]
fn one_wrong_clock_does_not_change_the_clusters_time() {
    for offset_millis in [HOUR_MILLIS, -HOUR_MILLIS] {
        let mut world = start_cluster(2);
        let other = (world.leader().unwrap() + 1) % 3;
        let clock_difference = |world: &World| {
            let wall = world.controllers[other].clock.wall_time(world.now);
            leader_state(world).now().0.abs_diff(wall.0)
        };
        // Set the leader's clock to a wrong time. The clock of `other` stays correct. A command stores the
        // cluster's time in the state.
        let leader = world.leader().unwrap();
        world.controllers[leader].clock.offset_millis = offset_millis;
        world.queue_operation(Operation::Command(Box::new(Command::RestartService {
            service: "shop/web".parse().unwrap(),
        })));
        run_for(&mut world, 60);
        assert!(clock_difference(&world) < MAX_DIFFERENCE_MILLIS, "{} ms", clock_difference(&world));

        // Restart all controllers. Then the one with the wrong clock becomes the leader, after several
        // transfers if necessary.
        for controller in 0..3 {
            world.stop_controller(controller);
        }
        for controller in [leader, other, 3 - leader - other] {
            world.start_controller(controller);
        }
        run_for(&mut world, 10);
        for _ in 0..10 {
            if world.leader() != Some(leader) {
                world.queue_operation(Operation::TransferLeadership(world.controllers[leader].id));
                run_for(&mut world, 10);
            }
        }
        world.queue_operation(Operation::Command(Box::new(Command::RestartService {
            service: "shop/web".parse().unwrap(),
        })));
        run_for(&mut world, 60);
        assert_eq!(world.leader(), Some(leader));
        assert!(clock_difference(&world) < MAX_DIFFERENCE_MILLIS, "{} ms", clock_difference(&world));
    }
}

#[test]
fn a_deposed_leader_does_not_reject_a_new_node_as_removed() {
    // The scenario violates the rule if the leader rejects the node. `None` means that no rule was violated.
    assert!(run_deposed_leader_scenario().is_none());
}

#[test]
fn a_database_has_one_writer_although_its_order_is_start_first() {
    assert!(run_database_update_scenario().is_none());
}

#[test]
fn sessions_keep_their_order_when_the_loops_start_again() {
    assert!(run_restarted_loops_scenario().is_none());
}

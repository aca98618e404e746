//! Restarts of ended tasks. In the simulated cluster, containers of `failing` images exit with an error,
//! containers of `job` images complete, and `missing` images cannot be pulled.

use crate::world::{
    World,
    spec::{modify, replicated, restart_policy},
};
use wharf_leader::orchestrator::{Scope, find_unreplaced_tasks};
use wharf_model::{
    DesiredState, RestartCondition, RestartPolicy, TaskState,
    ids::{Millis, Timestamp},
};
use wharf_replicated::command::Command;

/// Returns a cluster with a service of one replica.
fn start_service(policy: RestartPolicy, image: &str) -> World {
    let mut world = World::at_newest_level(2);
    let spec = modify(replicated(image, 1), |spec| spec.template.restart = policy);
    world.apply("shop", vec![("web", spec)]).unwrap();
    world
}

#[test]
fn the_policy_limits_restarts() {
    let any = |delay, max| restart_policy(RestartCondition::Any, delay, max);
    let on_failure = |delay, max| restart_policy(RestartCondition::OnFailure, delay, max);
    // Policy, image, and number of tasks after an hour.
    let cases = [
        (restart_policy(RestartCondition::None, 0, None), "failing:1", 1),
        (restart_policy(RestartCondition::None, 0, None), "job:1", 1),
        (on_failure(0, None), "job:1", 1),
        (on_failure(0, Some(3)), "failing:1", 4),
        (any(1_000, Some(0)), "failing:1", 1),
        (any(1_000, Some(7)), "job:1", 8),
        (any(1_000, Some(7)), "failing:1", 8),
        // All 8 tasks fail within the window of an hour. No more follow when the window has passed.
        (RestartPolicy { window: Millis(3_600_000), ..any(10_000, Some(7)) }, "failing:1", 8),
        // Seven tasks start, one every ten minutes, and the next one is already prepared.
        (any(600_000, None), "failing:1", 8),
        // The maximum of two restarts in 20 s is never reached, because the backoff grows from 15 s. Restarts
        // never stop.
        (RestartPolicy { window: Millis(20_000), ..any(15_000, Some(2)) }, "failing:1", 17),
    ];
    for (policy, image, tasks) in cases {
        let mut world = start_service(policy.clone(), image);
        // Keep all ended tasks, because they are counted.
        world.limits.max_ended_tasks = 1_000;
        world.run_for(3_600_000);
        assert_eq!(world.tasks("shop/web").len(), tasks, "{policy:?} {image}");
        // The last two services of the list keep restarting. The others have no more tasks a day later.
        if tasks < 10 && policy.delay < Millis(100_000) {
            world.run_for(24 * 3_600_000);
            assert_eq!(world.tasks("shop/web").len(), tasks, "{policy:?} {image}, a day later");
        }
    }
}

#[test]
fn a_successor_is_prepared_during_the_restart_delay() {
    let mut world = start_service(restart_policy(RestartCondition::Any, 5_000, None), "web:1");
    world.run_for(1_000);
    let id = world.running("shop/web")[0].id;
    let failed_at = world.now;
    for agent in world.agents.values_mut() {
        agent.fail(id, failed_at);
    }
    world.deliver_reports();
    world.run_for(1_000);
    let waiting = world.tasks("shop/web").pop().unwrap();
    assert_eq!(waiting.desired, DesiredState::Ready);
    assert_eq!(waiting.status.state, TaskState::Ready, "the container is created");
    assert_eq!(waiting.hold_until, Some(failed_at.plus_millis(5_000)));
    assert_eq!(world.queue.next_wake(), waiting.hold_until);
    world.run_for(5_000);
    assert_eq!(world.running("shop/web")[0].id, waiting.id);
}

/// Runs a service for `time` milliseconds. It has 20 replicas, and its image does not exist.
fn run_missing_image(delay: u64, time: u64) -> World {
    let mut world = World::at_newest_level(3);
    world.limits.max_ended_tasks = 1_000;
    let policy = restart_policy(RestartCondition::Any, delay, None);
    let spec = modify(replicated("missing:1", 20), |spec| spec.template.restart = policy);
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_for(time);
    world
}

#[test]
fn failed_pulls_are_repeated_with_growing_backoff() {
    for delay in [0, 5_000] {
        // Attempts after 0, 1, 3, 7 and 15 seconds, whatever the delay of the policy.
        assert_eq!(run_missing_image(delay, 23_000).tasks("shop/web").len(), 20 * 5, "{delay} ms");
        // The backoff is at most five minutes, which makes 20 attempts in an hour.
        assert_eq!(run_missing_image(delay, 3_600_000).tasks("shop/web").len(), 20 * 20, "{delay} ms");
    }
}

#[test]
fn repeated_failures_are_one_record_of_the_history() {
    let world = run_missing_image(0, 3_600_000);
    let task_records = world.state.history().iter().filter(|record| &*record.kind == "task");
    let failures: Vec<u32> =
        task_records.filter(|record| &*record.action == "failed").map(|record| record.repeated + 1).collect();
    assert_eq!(failures, [20; 20], "one record for each of the 20 slots");
    let is_failure = |kind: &str, action: &str| kind == "task" && action == "failed";
    for record in world.state.history().iter().filter(|record| is_failure(&record.kind, &record.action)) {
        // The last two attempts are only five minutes apart.
        assert!(record.at.0 - record.first_at.unwrap().0 > 3_000_000, "{record:?}");
    }
    assert!(world.state.history().len() < 200, "{}", world.state.history().len());
}

#[test]
fn the_backoff_is_reset_after_a_healthy_period() {
    let mut world = start_service(restart_policy(RestartCondition::Any, 100, None), "web:1");
    let mut delays = Vec::new();
    // Time between a start and the next failure.
    for uptime in [1_000, 1_000, 1_000, 120_000, 1_000, 1_000] {
        world.run_for(uptime);
        let id = world.running("shop/web")[0].id;
        let failed_at = world.now;
        world.agents.values_mut().for_each(|agent| agent.fail(id, failed_at));
        world.deliver_reports();
        while world.running("shop/web").is_empty() {
            world.run_for(50);
        }
        delays.push(world.now.millis_since(failed_at));
    }
    // After two minutes without a failure, only the 100 ms of the restart policy apply.
    assert_eq!(delays, [1_000, 2_000, 4_000, 100, 1_000, 2_000]);
}

#[test]
fn the_number_of_ended_tasks_is_limited() {
    let mut world = start_service(restart_policy(RestartCondition::Any, 1_000, None), "failing:1");
    world.run_for(100_000);
    let tasks = world.tasks("shop/web");
    assert_eq!(tasks.iter().filter(|task| task.is_final()).count(), world.limits.max_ended_tasks);
}

#[test]
fn a_node_with_repeated_failures_is_avoided() {
    let mut world = World::at_newest_level(2);
    let idle = world.node(0);
    let busy = world.node(1);
    // Without failures, each task would go to the idle node.
    let busy_service = modify(replicated("web:1", 3), |spec| {
        spec.template.placement.constraints.push("node.hostname==node-2".parse().unwrap());
    });
    world.apply("other", vec![("web", busy_service)]).unwrap();
    world.run_until_idle();
    let policy = restart_policy(RestartCondition::Any, 1_000, None);
    let spec = modify(replicated("failing:1", 1), |spec| spec.template.restart = policy);
    world.apply("shop", vec![("web", spec)]).unwrap();
    let nodes = |world: &World| -> Vec<_> { world.tasks("shop/web").iter().map(|task| task.node).collect() };
    // The tasks fail after 0, 1, 3, 7 and 15 seconds. A successor gets its node when its predecessor fails.
    world.run_for(14_000);
    assert_eq!(nodes(&world), [Some(idle); 5]);
    world.run_for(2_000);
    assert_eq!(nodes(&world).last(), Some(&Some(busy)), "after five failures");
}

/// Lets the replica of the south crash after each `lifetime`, and returns whether it has left its node.
fn leaves_only_node_of_zone(spec: wharf_model::ServiceSpec, lifetime: u64) -> bool {
    let mut world = crate::scale_down::create_zones();
    let south = world.node(2);
    world.apply("shop", vec![("web", crate::scale_down::spread_over_zones(spec))]).unwrap();
    for _ in 0..6 {
        world.run_for(lifetime);
        let running = world.running("shop/web");
        assert_eq!(running.len(), 2);
        let Some(task) = running.iter().find(|task| task.node == Some(south)) else { return true };
        world.agents.get_mut(&south).unwrap().fail(task.id, world.now);
    }
    false
}

#[test]
fn a_replica_that_keeps_failing_leaves_its_node_against_the_spread_but_not_its_data() {
    const MINUTE: u64 = 60_000;
    for lifetime in [MINUTE / 2, 2 * MINUTE, 20 * MINUTE] {
        assert!(leaves_only_node_of_zone(replicated("web:1", 2), lifetime), "{lifetime}");
    }
    assert!(!leaves_only_node_of_zone(replicated("web:1", 2), 7 * 24 * 60 * MINUTE));
    assert!(!leaves_only_node_of_zone(
        crate::scale_down::with_own_volumes(replicated("web:1", 2)),
        2 * MINUTE
    ));
}

#[test]
fn a_replica_that_also_fails_on_its_second_node_tries_a_third_one() {
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("web", replicated("web:1", 1))]).unwrap();
    for _ in 0..6 {
        world.run_for(120_000);
        let task = world.running("shop/web").remove(0);
        world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, world.now);
    }
    world.run_for(120_000);
    assert_eq!(world.running("shop/web")[0].node, Some(world.node(2)));
}

#[test]
fn tasks_of_lost_nodes_are_replaced_despite_the_restart_policy() {
    // With the condition `none`, a program starts at most once (`single_attempts`).
    for condition in [RestartCondition::OnFailure, RestartCondition::Any] {
        let mut world = start_service(restart_policy(condition, 60_000, Some(0)), "web:1");
        world.run_for(1_000);
        let node = world.running("shop/web")[0].node.unwrap();
        world.lose_node(node);
        world.run_for(1_000);
        assert_eq!(world.running("shop/web").len(), 1, "{condition:?}");
        let node = world.running("shop/web")[0].node.unwrap();
        world.return_node(world.node(0));
        world.return_node(world.node(1));
        world.propose(Command::RemoveNode { node, force: true }).unwrap();
        world.run_for(1_000);
        assert_eq!(world.running("shop/web").len(), 1, "{condition:?}, removed");
    }
}

#[test]
fn a_leader_with_a_slow_clock_creates_no_extra_tasks() {
    let mut world = start_service(restart_policy(RestartCondition::Any, 5_000, None), "failing:1");
    world.run_for(1_000);
    let count = world.tasks("shop/web").len();
    // The next leader's clock is behind the time of the state. Until the clock has caught up, neither the
    // time of the state nor restart delays advance.
    world.now = Timestamp(world.now.0 - 500);
    world.orchestrate(&Scope::All);
    assert_eq!(world.tasks("shop/web").len(), count);
}

#[test]
fn tasks_that_are_not_replaced_are_found() {
    let on_failure = |max| restart_policy(RestartCondition::OnFailure, 1_000, max);
    // Policy, image, and true if the last task is not replaced.
    let cases = [
        (on_failure(Some(1)), "failing:1", true),
        (on_failure(None), "failing:1", false),
        (on_failure(Some(1)), "job:1", false),
        (restart_policy(RestartCondition::None, 0, None), "failing:1", true),
        (restart_policy(RestartCondition::None, 0, None), "job:1", false),
        (restart_policy(RestartCondition::Any, 0, Some(2)), "job:1", true),
        (restart_policy(RestartCondition::Any, 0, None), "web:1", false),
    ];
    for (policy, image, ends) in cases {
        let mut world = start_service(policy.clone(), image);
        world.run_for(100);
        // With `max_attempts`, the restarts are not used up after 100 ms.
        let unreplaced = find_unreplaced_tasks(&world.state, world.service("shop/web"));
        assert_eq!(
            unreplaced.is_empty(),
            !ends || policy.max_attempts.is_some(),
            "{policy:?} {image}, after 100 ms"
        );
        world.run_for(600_000);
        let unreplaced = find_unreplaced_tasks(&world.state, world.service("shop/web"));
        let last_task = world.tasks("shop/web").last().map(|task| task.id);
        let expected = if ends { last_task } else { None };
        assert_eq!(unreplaced, expected.into_iter().collect::<Vec<_>>(), "{policy:?} {image}");
        if ends {
            // A restart of the service resets the number of attempts.
            world.request(Command::RestartService { service: "shop/web".parse().unwrap() }).unwrap();
            assert_eq!(find_unreplaced_tasks(&world.state, world.service("shop/web")), []);
        }
    }
}

#[test]
fn restarts_are_counted_until_the_service_changes() {
    let mut world = World::at_newest_level(1);
    let policy = restart_policy(RestartCondition::Any, 0, None);
    let spec = |image| modify(replicated(image, 1), |spec| spec.template.restart = policy.clone());
    world.apply("shop", vec![("web", spec("failing:1"))]).unwrap();
    world.run_for(3_600_000);
    let tasks = world.tasks("shop/web");
    let restarts = tasks.last().unwrap().restarts;
    // Only the last ended tasks are kept, but the number includes all restarts.
    assert!(usize::try_from(restarts).unwrap() > tasks.len(), "{restarts} restarts, {} tasks", tasks.len());
    world.apply("shop", vec![("web", spec("web:2"))]).unwrap();
    world.run_for(600_000);
    assert_eq!(world.running("shop/web")[0].restarts, 0);
}

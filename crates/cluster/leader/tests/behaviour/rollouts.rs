//! Rollouts: order, delays, failures and rollbacks. In the simulated cluster, containers of `failing` images
//! exit with an error when they start, containers of `job` images complete, and each node has 1,000 bytes of
//! memory. With `update_config`, the monitoring period is five seconds: if a new task fails after it has run
//! for longer, the update ignores that.

use crate::world::{
    World,
    spec::{global, host_port, modify, replicated, update_config, volume_mount},
};
use std::collections::BTreeSet;
use wharf_leader::{
    orchestrator::{Scope, reconcile},
    preview::preview,
};
use wharf_model::{
    Availability, FailureAction, Mode, Order, RestartCondition, RolloutState, ServiceSpec, StackSpec,
    UpdateConfig, ids::Millis,
};
use wharf_replicated::command::Command;

fn create_web_service(image: &str, replicas: u32, update: &UpdateConfig) -> ServiceSpec {
    modify(replicated(image, replicas), |spec| {
        spec.update = update.clone();
        spec.rollback = UpdateConfig { failure_action: FailureAction::Pause, ..update.clone() };
        spec.template.restart.delay = Millis(1_000);
    })
}

fn apply(world: &mut World, spec: ServiceSpec) {
    world.apply("shop", vec![("web", spec)]).unwrap();
}

fn get_rollout_state(world: &World) -> RolloutState {
    world.service("shop/web").rollout.as_ref().expect("the service has a rollout").state
}

/// Runs until the end of the rollout. Returns the lowest and the highest number of running tasks.
fn observe_rollout(world: &mut World) -> (usize, usize) {
    let mut min = usize::MAX;
    let mut max = 0;
    let mut rounds = 0;
    while get_rollout_state(world).is_active() {
        let running = world.running("shop/web").len();
        min = min.min(running);
        max = max.max(running);
        if !world.run_round() {
            match world.queue.next_wake() {
                Some(wake) => world.now = wake,
                None => break,
            }
        }
        rounds += 1;
        assert!(rounds < 5_000, "the rollout does not end: {:?}", world.service("shop/web").rollout);
    }
    (min, max)
}

#[test]
fn an_update_follows_order_and_parallelism() {
    // Order, number of slots that are updated at a time (0: all), and the lowest and the highest number of
    // running tasks during the update.
    let cases = [
        (Order::StopFirst, 1, (5, 6)),
        (Order::StopFirst, 2, (4, 6)),
        (Order::StopFirst, 0, (0, 6)),
        (Order::StartFirst, 1, (6, 7)),
        (Order::StartFirst, 3, (6, 9)),
    ];
    for (order, parallelism, expected) in cases {
        let mut world = World::at_newest_level(3);
        let config = update_config(parallelism, order, FailureAction::Pause);
        apply(&mut world, create_web_service("web:1", 6, &config));
        world.run_until_idle();
        apply(&mut world, create_web_service("web:2", 6, &config));
        assert_eq!(observe_rollout(&mut world), expected, "{order:?} {parallelism}");
        assert_eq!(get_rollout_state(&world), RolloutState::Completed);
        world.run_until_idle();
        assert_eq!(world.running_images("shop/web"), ["web:2"; 6]);
        let nodes: BTreeSet<_> = world.running("shop/web").iter().map(|task| task.node).collect();
        assert_eq!(nodes.len(), 3, "the new tasks are spread");
    }
}

#[test]
fn by_default_an_update_replaces_one_task_at_a_time_and_pauses_after_a_failure() {
    assert_eq!(ServiceSpec::default().update, update_config(1, Order::StopFirst, FailureAction::Pause));
}

#[test]
fn a_task_with_a_volume_stops_before_its_successor_starts() {
    let mut world = World::at_newest_level(1);
    let config = update_config(1, Order::StartFirst, FailureAction::Pause);
    let with_data = |image| {
        modify(create_web_service(image, 3, &config), |spec| {
            spec.template.container.mounts = vec![volume_mount("data")];
        })
    };
    apply(&mut world, with_data("web:1"));
    world.run_until_idle();
    apply(&mut world, with_data("web:2"));
    assert_eq!(observe_rollout(&mut world), (2, 3), "the previous task of a slot ends first");
    assert_eq!(get_rollout_state(&world), RolloutState::Completed);
}

#[test]
fn batches_are_separated_by_the_delay() {
    let mut world = World::at_newest_level(2);
    let config =
        UpdateConfig { delay: Millis(10_000), ..update_config(2, Order::StopFirst, FailureAction::Pause) };
    apply(&mut world, create_web_service("web:1", 6, &config));
    world.run_until_idle();
    let start = world.now;
    apply(&mut world, create_web_service("web:2", 6, &config));
    observe_rollout(&mut world);
    // The update has three batches. The rollout ends after the delay of the last batch, which is longer than
    // its monitoring period.
    assert_eq!(world.now.millis_since(start), 30_000);
    let mut starts: Vec<u64> =
        world.running("shop/web").iter().map(|task| task.created.millis_since(start)).collect();
    starts.sort_unstable();
    assert_eq!(starts, [0, 0, 10_000, 10_000, 20_000, 20_000]);
}

#[test]
fn batches_wait_for_a_monitoring_time_that_a_user_has_chosen() {
    // Time between the starts of two batches. The default of 5 seconds counts only if it was chosen.
    let cases =
        [(None, 0, 0), (Some(15_000), 0, 15_000), (Some(5_000), 0, 5_000), (Some(1_000), 4_000, 4_000)];
    for (monitor, delay, expected) in cases {
        let mut world = World::at_newest_level(2);
        let mut config =
            UpdateConfig { delay: Millis(delay), ..update_config(1, Order::StopFirst, FailureAction::Pause) };
        if let Some(monitor) = monitor {
            config.choose_monitor(Millis(monitor));
        }
        apply(&mut world, create_web_service("web:1", 3, &config));
        world.run_until_idle();
        let start = world.now;
        apply(&mut world, create_web_service("web:2", 3, &config));
        observe_rollout(&mut world);
        let mut starts: Vec<u64> =
            world.running("shop/web").iter().map(|task| task.created.millis_since(start)).collect();
        starts.sort_unstable();
        assert_eq!(starts, [0, expected, 2 * expected], "{monitor:?}, {delay}");
    }
}

#[test]
fn a_version_that_fails_late_replaces_one_batch_only() {
    let mut world = World::at_newest_level(2);
    let mut config = update_config(1, Order::StopFirst, FailureAction::Pause);
    config.choose_monitor(Millis(15_000));
    apply(&mut world, create_web_service("web:1", 4, &config));
    world.run_until_idle();
    apply(&mut world, create_web_service("web:2", 4, &config));
    world.run_for(7_000);
    let new = world.running("shop/web").into_iter().find(|task| task.template_version == 2).unwrap();
    world.agents.get_mut(&new.node.unwrap()).unwrap().fail(new.id, world.now);
    world.run_for(60_000);
    assert_eq!(get_rollout_state(&world), RolloutState::Paused);
    // The slot of the failed task keeps the new version.
    let previous = world.running("shop/web").iter().filter(|task| task.template_version == 1).count();
    assert_eq!(previous, 3);
}

#[test]
fn undo_never_restores_the_version_of_an_update_that_was_rolled_back_automatically() {
    let mut world = World::at_newest_level(2);
    let config = update_config(1, Order::StopFirst, FailureAction::Rollback);
    let undo = |to| Command::UndoRollout { service: "shop/web".parse().unwrap(), to };
    for image in ["web:1", "web:2", "failing:3"] {
        apply(&mut world, create_web_service(image, 2, &config));
        world.run_until_idle();
    }
    assert_eq!(get_rollout_state(&world), RolloutState::RolledBack);
    // Scaling is no update, so there is still nothing to undo.
    world.request(Command::ScaleServices { replicas: vec![("shop/web".parse().unwrap(), 3)] }).unwrap();
    world.run_until_idle();
    let rejection = world.request(undo(None)).unwrap_err().to_string();
    assert!(rejection.contains("nothing to undo"), "{rejection}");
    assert_eq!(world.running_images("shop/web"), ["web:2"; 3]);
    // A user can still choose a version.
    world.request(undo(Some(1))).unwrap();
    world.run_until_idle();
    assert_eq!(world.running_images("shop/web"), ["web:1"; 3]);
    // As in a swarm, the second undo of a user takes back the first.
    world.request(undo(None)).unwrap();
    world.run_until_idle();
    assert_eq!(world.running_images("shop/web"), ["web:2"; 3]);

    // If the earlier version fails, too, its rollback is paused.
    let always =
        |image| modify(create_web_service(image, 2, &config), |spec| spec.template.restart.delay = Millis(0));
    let mut world = World::at_newest_level(2);
    apply(&mut world, always("web:1"));
    world.run_until_idle();
    apply(&mut world, always("failing:2"));
    while get_rollout_state(&world) != RolloutState::RollingBack {
        world.run_round();
    }
    world.request(undo(None)).unwrap_err();
}

#[test]
fn a_failed_update_is_paused() {
    let mut world = World::at_newest_level(3);
    let config = update_config(1, Order::StopFirst, FailureAction::Pause);
    apply(&mut world, create_web_service("web:1", 4, &config));
    world.run_until_idle();
    apply(&mut world, create_web_service("failing:2", 4, &config));
    world.run_for(60_000);
    assert_eq!(get_rollout_state(&world), RolloutState::Paused);
    assert_eq!(
        &*world.service("shop/web").rollout.as_ref().unwrap().message,
        "1 of 4 failed; shop/web.1 failed: exit code 1"
    );
    assert_eq!(world.running_images("shop/web"), ["web:1"; 3]);

    // A failed task of the previous version is replaced by one of the same version.
    let task = world.running("shop/web")[0].clone();
    world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, world.now);
    world.run_for(60_000);
    assert_eq!(world.running_images("shop/web"), ["web:1"; 3]);

    // Another update continues the rollout.
    apply(&mut world, create_web_service("web:3", 4, &config));
    world.run_until_idle();
    assert_eq!(get_rollout_state(&world), RolloutState::Completed);
    assert_eq!(world.running_images("shop/web"), ["web:3"; 4]);
}

#[test]
fn a_failed_update_is_rolled_back() {
    for order in [Order::StopFirst, Order::StartFirst] {
        let mut world = World::at_newest_level(3);
        let config = update_config(2, order, FailureAction::Rollback);
        apply(&mut world, create_web_service("web:1", 4, &config));
        world.run_until_idle();
        let before = world.running("shop/web");
        apply(&mut world, create_web_service("failing:2", 4, &config));
        world.run_until_idle();
        assert_eq!(get_rollout_state(&world), RolloutState::RolledBack);
        assert_eq!(world.running_images("shop/web"), ["web:1"; 4]);
        let untouched = world.running("shop/web").iter().filter(|task| before.contains(task)).count();
        // With stop-first, the two tasks of the first batch were stopped for the new ones, which failed.
        assert_eq!(untouched, if order == Order::StartFirst { 4 } else { 2 });
        assert_eq!(world.service("shop/web").spec.template.container.image, "web:1");

        // A second update to the same version ignores the failures of the first one.
        apply(&mut world, create_web_service("failing:2", 4, &config));
        assert_eq!(get_rollout_state(&world), RolloutState::Updating);
        world.run_until_idle();
        assert_eq!(get_rollout_state(&world), RolloutState::RolledBack);
        assert_eq!(world.running_images("shop/web"), ["web:1"; 4]);
    }
}

#[test]
fn tolerated_failures_do_not_stop_an_update() {
    for order in [Order::StopFirst, Order::StartFirst] {
        for config in [
            update_config(1, order, FailureAction::Continue),
            UpdateConfig { max_failure_ppm: 1_000_000, ..update_config(1, order, FailureAction::Pause) },
        ] {
            let mut world = World::at_newest_level(3);
            let spec = |image| {
                modify(create_web_service(image, 4, &config), |spec| {
                    spec.template.restart.condition = RestartCondition::OnFailure;
                    spec.template.restart.max_attempts = Some(2);
                })
            };
            apply(&mut world, spec("web:1"));
            world.run_until_idle();
            apply(&mut world, spec("failing:2"));
            world.run_until_idle();
            assert_eq!(get_rollout_state(&world), RolloutState::Completed, "{order:?}");
            // With start-first, the previous tasks are kept, because no new task ever ran.
            let remaining = if order == Order::StartFirst { 4 } else { 0 };
            assert_eq!(world.running_images("shop/web"), vec!["web:1"; remaining]);
        }
    }
}

#[test]
fn a_failure_after_the_monitoring_period_is_ignored() {
    let mut world = World::at_newest_level(2);
    let config =
        UpdateConfig { delay: Millis(20_000), ..update_config(1, Order::StopFirst, FailureAction::Rollback) };
    apply(&mut world, create_web_service("web:1", 2, &config));
    world.run_until_idle();
    apply(&mut world, create_web_service("web:2", 2, &config));
    world.run_for(10_000);
    let new = world.running("shop/web").into_iter().find(|task| task.template_version == 2).unwrap();
    world.agents.get_mut(&new.node.unwrap()).unwrap().fail(new.id, world.now);
    world.run_until_idle();
    assert_eq!(get_rollout_state(&world), RolloutState::Completed);
    assert_eq!(world.running_images("shop/web"), ["web:2"; 2]);
}

#[test]
fn a_new_update_replaces_an_active_one() {
    for order in [Order::StopFirst, Order::StartFirst] {
        let mut world = World::at_newest_level(2);
        let config = update_config(1, order, FailureAction::Rollback);
        apply(&mut world, create_web_service("web:1", 4, &config));
        world.run_until_idle();
        apply(&mut world, create_web_service("web:2", 4, &config));
        // After seven rounds, the first update is not complete yet. So the rollback returns to the version
        // before it.
        for _ in 0..7 {
            world.run_round();
        }
        apply(&mut world, create_web_service("failing:3", 4, &config));
        world.run_until_idle();
        assert_eq!(get_rollout_state(&world), RolloutState::RolledBack);
        assert_eq!(world.running_images("shop/web"), ["web:1"; 4], "the last successful version");
    }
}

#[test]
fn undo_and_restart_replace_every_task() {
    let mut world = World::at_newest_level(2);
    let config = update_config(0, Order::StopFirst, FailureAction::Pause);
    apply(&mut world, create_web_service("web:1", 3, &config));
    world.run_until_idle();
    apply(&mut world, create_web_service("web:2", 3, &config));
    world.run_until_idle();
    let service = || "shop/web".parse().unwrap();
    let restart = |world: &mut World| {
        let before = world.running("shop/web");
        world.request(Command::RestartService { service: service() }).unwrap();
        world.run_until_idle();
        let after = world.running("shop/web");
        assert_eq!(after.len(), 3);
        assert!(after.iter().all(|task| !before.iter().any(|previous| previous.id == task.id)));
    };
    restart(&mut world);
    world.request(Command::UndoRollout { service: service(), to: Some(1) }).unwrap();
    world.run_until_idle();
    assert_eq!(world.running_images("shop/web"), ["web:1"; 3]);
    assert_eq!(get_rollout_state(&world), RolloutState::RolledBack);
    restart(&mut world);
    assert_eq!(world.running_images("shop/web"), ["web:1"; 3]);
}

#[test]
fn an_update_without_tasks_is_completed() {
    let mut world = World::at_newest_level(1);
    let config = update_config(1, Order::StopFirst, FailureAction::Pause);
    apply(&mut world, create_web_service("web:1", 0, &config));
    world.run_until_idle();
    apply(&mut world, create_web_service("web:2", 0, &config));
    world.run_until_idle();
    assert_eq!(get_rollout_state(&world), RolloutState::Completed);
}

#[test]
fn slots_with_ended_tasks_are_updated() {
    let mut world = World::at_newest_level(1);
    let once =
        |image| modify(replicated(image, 2), |spec| spec.template.restart.condition = RestartCondition::None);
    apply(&mut world, once("job:1"));
    world.run_until_idle();
    assert_eq!(world.tasks("shop/web").len(), 2);
    apply(&mut world, once("web:2"));
    world.run_until_idle();
    assert_eq!(world.running_images("shop/web"), ["web:2"; 2]);
    assert_eq!(get_rollout_state(&world), RolloutState::Completed);
}

#[test]
fn start_first_with_host_ports_uses_a_free_node() {
    let mut world = World::at_newest_level(3);
    let config = update_config(1, Order::StartFirst, FailureAction::Pause);
    let spec = |image| {
        modify(create_web_service(image, 2, &config), |spec| {
            spec.template.container.ports.push(host_port(80));
        })
    };
    apply(&mut world, spec("web:1"));
    world.run_until_idle();
    apply(&mut world, spec("web:2"));
    world.run_until_idle();
    assert_eq!(world.running_images("shop/web"), ["web:2"; 2]);
}

#[test]
fn tasks_that_conflict_with_their_successor_stop_first() {
    type Change = fn(&mut ServiceSpec);
    let same_port: Change = |spec| spec.template.container.ports.push(host_port(80));
    let max_per_node: Change = |spec| spec.template.placement.max_replicas_per_node = 1;
    for (change, expected) in
        [(same_port, "both publish the same port"), (max_per_node, "max_replicas_per_node is 1")]
    {
        for mode in [Mode::Global, Mode::Replicated { replicas: 3 }] {
            let mut world = World::at_newest_level(3);
            let config = update_config(1, Order::StartFirst, FailureAction::Pause);
            let spec = |image| {
                modify(create_web_service(image, 3, &config), |spec| {
                    spec.mode = mode;
                    change(spec);
                })
            };
            apply(&mut world, spec("web:1"));
            world.run_until_idle();
            let services = [("web".to_owned(), spec("web:2"))].into();
            let stack = StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() };
            let notes = preview(&world.state, &stack).unwrap().notes;
            assert!(notes.iter().any(|note| note.text.contains(expected)), "{notes:?}");
            apply(&mut world, spec("web:2"));
            assert_eq!(observe_rollout(&mut world), (2, 3), "one at a time");
            assert_eq!(get_rollout_state(&world), RolloutState::Completed, "{mode:?}");
            world.run_until_idle();
            assert_eq!(world.running_images("shop/web"), ["web:2"; 3]);
        }
    }
}

#[test]
fn an_automatic_rollback_has_a_message() {
    let mut world = World::at_newest_level(2);
    let config = update_config(1, Order::StopFirst, FailureAction::Rollback);
    let message = |world: &World| world.service("shop/web").rollout.as_ref().unwrap().message.to_string();
    apply(&mut world, create_web_service("web:1", 2, &config));
    world.run_until_idle();
    apply(&mut world, create_web_service("failing:2", 2, &config));
    world.run_until_idle();
    assert_eq!(get_rollout_state(&world), RolloutState::RolledBack);
    assert!(message(&world).contains("exit code 1"), "{}", message(&world));
    apply(&mut world, create_web_service("web:3", 2, &config));
    world.run_until_idle();
    assert_eq!(message(&world), "");
    world.request(Command::UndoRollout { service: "shop/web".parse().unwrap(), to: None }).unwrap();
    world.run_until_idle();
    assert_eq!((get_rollout_state(&world), message(&world)), (RolloutState::RolledBack, String::new()));
}

#[test]
fn a_pending_update_has_a_reason_and_can_be_replaced() {
    let mut world = World::at_newest_level(2);
    let config = update_config(1, Order::StartFirst, FailureAction::Pause);
    let spec = |image, memory| {
        modify(create_web_service(image, 2, &config), |spec| {
            spec.template.resources.reservations.memory = memory;
        })
    };
    apply(&mut world, spec("web:1", 100));
    world.run_until_idle();
    apply(&mut world, spec("web:2", 5_000));
    world.run_until_idle();
    assert_eq!(get_rollout_state(&world), RolloutState::Updating);
    assert_eq!(&*world.service("shop/web").unplaced[&2], "2 of 2 nodes: not enough memory");
    assert_eq!(world.running_images("shop/web"), ["web:1"; 2]);
    apply(&mut world, spec("web:3", 200));
    world.run_until_idle();
    assert_eq!(world.running_images("shop/web"), ["web:3"; 2]);
    assert!(world.service("shop/web").unplaced.is_empty());
}

#[test]
fn a_global_service_updates_unavailable_nodes_later() {
    for order in [Order::StopFirst, Order::StartFirst] {
        let mut world = World::at_newest_level(3);
        let spec =
            |image| modify(global(image), |spec| spec.update = update_config(1, order, FailureAction::Pause));
        apply(&mut world, spec("web:1"));
        world.run_until_idle();
        let lost = world.node(0);
        let cordoned = world.node(1);
        world.lose_node(lost);
        let availability = Availability::Cordoned;
        world.request(Command::SetAvailability { node: cordoned, availability }).unwrap();
        apply(&mut world, spec("web:2"));
        world.run_for(60_000);
        assert_eq!(get_rollout_state(&world), RolloutState::Completed);
        // The task of the lost node still counts as running, because its agent has not reported an end.
        // The cordoned node accepts the successor of its own task.
        assert_eq!(world.running_images("shop/web"), ["web:1", "web:2", "web:2"]);
        world.return_node(lost);
        let availability = Availability::Active;
        world.request(Command::SetAvailability { node: cordoned, availability }).unwrap();
        world.run_until_idle();
        assert_eq!(world.running_images("shop/web"), ["web:2"; 3]);
    }
}

#[test]
fn a_service_can_be_scaled_during_an_update() {
    let mut world = World::at_newest_level(2);
    let config = update_config(1, Order::StopFirst, FailureAction::Pause);
    apply(&mut world, create_web_service("web:1", 4, &config));
    world.run_until_idle();
    apply(&mut world, create_web_service("web:2", 4, &config));
    for replicas in [7, 2, 5] {
        for _ in 0..5 {
            world.run_round();
        }
        let replicas = vec![("shop/web".parse().unwrap(), replicas)];
        world.request(Command::ScaleServices { replicas }).unwrap();
    }
    world.run_until_idle();
    assert_eq!(world.running_images("shop/web"), ["web:2"; 5]);
    assert_eq!(get_rollout_state(&world), RolloutState::Completed);
}

#[test]
fn a_slot_keeps_one_previous_task_while_its_update_waits_for_a_node() {
    // A start-first update is replaced by a stop-first update before its tasks are created. No node is
    // eligible for the newest template.
    let mut world = World::at_newest_level(2);
    let first = update_config(0, Order::StartFirst, FailureAction::Pause);
    apply(&mut world, create_web_service("web:1", 2, &first));
    world.run_until_idle();
    apply(&mut world, create_web_service("web:2", 2, &first));
    let changes = reconcile(&world.state, &Scope::All, world.now, &world.limits);
    let stop = update_config(1, Order::StopFirst, FailureAction::Pause);
    let unplaceable = modify(create_web_service("web:3", 2, &stop), |spec| {
        spec.template.placement.constraints.extend("node.labels.zone==a".parse());
    });
    apply(&mut world, unplaceable);
    for command in changes.commands {
        world.propose(command).unwrap();
    }
    assert_eq!(world.state.task_count(), 4, "the tasks of the second template exist and wait");
    world.run_until_idle();
    // One slot is being updated and waits for a node. In both slots only the first task runs.
    assert_eq!(world.running_images("shop/web"), ["web:1"; 2]);
    let wanted = world.state.tasks_newest_first().filter(|task| task.is_wanted());
    assert_eq!(wanted.map(|task| task.template_version).collect::<Vec<_>>(), [3, 1, 1]);
    assert!(!world.service("shop/web").unplaced.is_empty());
}

/// Returns a cluster in which an update of two tasks has waited for nine minutes for its first new task.
fn start_unhealthy_update(update: &UpdateConfig) -> World {
    let mut world = World::at_newest_level(2);
    apply(&mut world, create_web_service("web:1", 2, update));
    world.run_until_idle();
    apply(&mut world, create_web_service("unhealthy:2", 2, update));
    world.run_for(9 * 60_000);
    assert_eq!(get_rollout_state(&world), RolloutState::Updating);
    assert_eq!(world.running_images("shop/web"), ["web:1"]);
    world
}

#[test]
fn a_task_that_never_becomes_healthy_fails_its_update_after_ten_minutes() {
    for (failure_action, expected, unhealthy_tasks) in [
        (FailureAction::Pause, RolloutState::Paused, 1),
        (FailureAction::Rollback, RolloutState::RolledBack, 0),
        (FailureAction::Continue, RolloutState::Updating, 2),
    ] {
        let mut world = start_unhealthy_update(&UpdateConfig { failure_action, ..UpdateConfig::default() });
        world.run_for(2 * 60_000);
        let rollout = world.service("shop/web").rollout.clone().unwrap();
        assert_eq!(rollout.state, expected);
        let is_explained = rollout.message.contains("shop/web.1 has not become healthy in time");
        assert_eq!(is_explained, failure_action != FailureAction::Continue, "{rollout:?}");
        let tasks = world.tasks("shop/web");
        let unhealthy = tasks.iter().filter(|task| task.is_wanted() && task.status.has_unhealthy_start());
        assert_eq!(unhealthy.count(), unhealthy_tasks, "{tasks:?}");
        world.run_until_idle();
        assert!(!get_rollout_state(&world).is_active(), "{failure_action:?}");
    }
}

#[test]
fn an_update_or_an_undo_replaces_a_task_that_was_never_healthy_at_once() {
    let update = UpdateConfig::default();
    for wait in [0, 2 * 60_000] {
        let mut world = start_unhealthy_update(&update);
        world.run_for(wait);
        apply(&mut world, create_web_service("web:3", 2, &update));
        world.run_for(10_000);
        assert_eq!(world.running_images("shop/web"), ["web:3", "web:3"]);

        let mut world = start_unhealthy_update(&update);
        world.run_for(wait);
        world.request(Command::UndoRollout { service: "shop/web".parse().unwrap(), to: None }).unwrap();
        world.run_for(10_000);
        assert_eq!(world.running_images("shop/web"), ["web:1", "web:1"]);
    }
}

//! Tasks that displace those with a lower priority. Each node of the simulated cluster has 1,000 bytes of
//! memory.

use crate::{
    access::{permit, refuse},
    world::{
        World,
        spec::{global, host_port, modify, replicated, restart_policy, volume_mount, with_volume},
    },
};
use wharf_leader::{
    orchestrator::Scope,
    preview::{preview, preview_drain},
    scheduler::{choose_container_node, schedule},
};
use wharf_model::{
    Affinity, Availability, Condition, Dependency, Distance, Mode, Order, RestartCondition, Run, ServiceName,
    ServiceSpec, StackSpec, StopReason, TaskState, VolumeSpec, level::Level,
};
use wharf_replicated::{access::Privilege, command::Command};

const MINUTE: u64 = 60_000;

fn sized(replicas: u32, memory: u64, priority: i32) -> ServiceSpec {
    modify(replicated("web:1", replicas), |spec| {
        spec.template.resources.reservations.memory = memory;
        spec.template.placement.priority = priority;
    })
}

fn create_stack(name: &str, spec: ServiceSpec) -> StackSpec {
    StackSpec { name: name.to_owned(), services: [("app".to_owned(), spec)].into(), ..StackSpec::default() }
}

/// Applies a stack with the single service `app`, and lets the cluster work.
fn deploy(world: &mut World, stack: &str, spec: ServiceSpec) {
    world.apply(stack, vec![("app", spec)]).unwrap();
    world.run_for(MINUTE);
}

/// Returns the names of all tasks that were ever displaced.
fn list_victims(world: &World) -> Vec<String> {
    let victims =
        world.state.tasks().filter(|task| matches!(task.stop_reason, Some(StopReason::Preempted(_))));
    victims.map(|task| world.state.task_name(task)).collect()
}

fn count_running(world: &World, stack: &str) -> usize {
    world.running(&format!("{stack}/app")).len()
}

fn set_slow_stop(world: &mut World, index: usize, is_slow: bool) {
    let node = world.node(index);
    world.agents.get_mut(&node).unwrap().ignores_stop = is_slow;
}

#[test]
fn a_drain_keeps_its_budget_while_less_important_tasks_make_room() {
    let mut world = World::at_newest_level(1);
    deploy(&mut world, "shop", sized(3, 300, 10));
    world.add_node(4_000_000_000, 1_000);
    deploy(&mut world, "batch", sized(3, 300, 0));
    set_slow_stop(&mut world, 1, true);
    world.request(Command::DrainNode { node: world.node(0) }).unwrap();
    world.run_for(5_000);
    assert_eq!((count_running(&world, "shop"), list_victims(&world).len()), (3, 1));
    set_slow_stop(&mut world, 1, false);
    while world.run_round() {
        assert!(count_running(&world, "shop") >= 2);
    }
    assert_eq!((count_running(&world, "shop"), count_running(&world, "batch")), (3, 0));
}

#[test]
fn an_important_service_survives_the_loss_of_its_node() {
    let mut world = World::at_newest_level(2);
    deploy(&mut world, "shop", sized(1, 600, 10));
    deploy(&mut world, "batch", sized(1, 600, 0));
    let lost = world.node(0);
    world.lose_node(lost);
    world.run_for(MINUTE);
    assert_eq!(world.running("shop/app")[0].node, Some(world.node(1)));
    let victim = &world.tasks("batch/app")[0];
    assert_eq!(world.state.explain_end(victim, ""), "displaced by shop/app, which has a higher priority");
    assert_eq!(
        world.unplaced_reason("batch/app"),
        "1 of 2 nodes: not ready, 1: not enough memory; displaced by shop/app"
    );
    world.recreate_replica();

    world.return_node(lost);
    world.run_for(MINUTE);
    assert_eq!((count_running(&world, "shop"), count_running(&world, "batch")), (1, 1));
    assert_eq!(list_victims(&world), ["batch/app.1"]);
}

#[test]
fn only_the_necessary_tasks_with_the_lowest_priority_stop() {
    let mut world = World::at_newest_level(1);
    for (stack, memory, priority) in [("idle", 0, -9), ("tiny", 100, -5), ("low", 400, -5), ("usual", 500, 0)]
    {
        deploy(&mut world, stack, sized(1, memory, priority));
    }
    deploy(&mut world, "shop", sized(1, 400, 10));
    assert_eq!((list_victims(&world), count_running(&world, "shop")), (vec!["low/app.1".to_owned()], 1));
}

#[test]
fn the_node_with_the_least_important_victims_is_chosen() {
    let mut world = World::at_newest_level(3);
    for (stack, priority) in [("usual", 0), ("lowest", -9), ("low", -5)] {
        deploy(&mut world, stack, sized(1, 900, priority));
    }
    deploy(&mut world, "shop", sized(1, 400, 10));
    assert_eq!(list_victims(&world), ["lowest/app.1"]);
}

#[test]
fn more_nodes_than_are_compared_all_get_their_turn() {
    let mut world = World::at_newest_level(105);
    deploy(&mut world, "usual", sized(104, 900, 0));
    deploy(&mut world, "last", sized(1, 900, -1));
    deploy(&mut world, "shop", sized(1, 400, 10));
    assert_eq!(list_victims(&world), ["last/app.1"]);
    deploy(&mut world, "shop", sized(210, 400, 10));
    assert_eq!(count_running(&world, "shop"), 210);
}

#[test]
fn nothing_stops_if_that_does_not_help() {
    let mut world = World::at_newest_level(1);
    deploy(&mut world, "equal", sized(1, 500, 10));
    deploy(&mut world, "batch", sized(1, 400, 0));
    deploy(&mut world, "shop", sized(1, 600, 10));
    assert_eq!(list_victims(&world), [""; 0]);
    assert_eq!(
        world.unplaced_reason("shop/app"),
        "1 of 1 node: not enough memory; displacing other tasks would not help"
    );
}

#[test]
fn a_victim_of_one_task_is_spared_if_that_of_the_next_makes_room_for_both() {
    let mut world = World::at_newest_level(1);
    deploy(&mut world, "small", sized(1, 200, -5));
    deploy(&mut world, "large", sized(1, 800, 0));
    deploy(&mut world, "shop", sized(2, 200, 10));
    assert_eq!((list_victims(&world), count_running(&world, "shop")), (vec!["large/app.1".to_owned()], 2));
}

#[test]
fn room_is_kept_while_the_victims_end_one_after_the_other() {
    let mut world = World::at_newest_level(1);
    deploy(&mut world, "batch", sized(2, 500, 0));
    // This service has the same priority and comes first, but has no tasks yet.
    deploy(&mut world, "rival", sized(0, 300, 10));
    set_slow_stop(&mut world, 0, true);
    deploy(&mut world, "shop", sized(1, 900, 10));
    assert_eq!(world.unplaced_reason("shop/app"), "waits until other tasks have stopped to make room for it");
    world.recreate_replica();

    let node = world.node(0);
    let first = world.tasks("batch/app")[0].id;
    let now = world.now;
    world.agents.get_mut(&node).unwrap().fail(first, now);
    deploy(&mut world, "rival", sized(1, 300, 10));
    let container = modify(sized(1, 300, 0), |spec| {
        spec.mode = Mode::ReplicatedJob { completions: 1, concurrent: 1 };
        spec.run = Some(Run::default());
    });
    let refusal = choose_container_node(&world.state, "once", &container, None).unwrap_err();
    assert!(refusal.to_string().contains("not enough memory"), "{refusal}");

    set_slow_stop(&mut world, 0, false);
    world.run_for(MINUTE);
    assert_eq!(["shop", "rival", "batch"].map(|stack| count_running(&world, stack)), [1, 0, 0]);
    assert_eq!(list_victims(&world), ["batch/app.1", "batch/app.2"]);
}

#[test]
fn tasks_that_stop_anyway_make_displacing_unnecessary() {
    let mut world = World::at_newest_level(2);
    deploy(&mut world, "old", sized(1, 900, 10));
    deploy(&mut world, "batch", sized(1, 900, 0));
    set_slow_stop(&mut world, 0, true);
    deploy(&mut world, "old", sized(0, 900, 10));
    deploy(&mut world, "shop", sized(1, 900, 10));
    set_slow_stop(&mut world, 0, false);
    world.run_for(MINUTE);
    assert_eq!((list_victims(&world).len(), count_running(&world, "shop")), (0, 1));
}

#[test]
fn tasks_with_data_or_without_restarts_are_protected() {
    let single_attempt = modify(sized(1, 600, -5), |spec| {
        spec.template.restart = restart_policy(RestartCondition::None, 0, None);
    });
    for (other, victims) in
        [(with_volume(sized(1, 600, 0)), 0), (single_attempt, 0), (with_volume(sized(1, 600, -1)), 1)]
    {
        let mut world = World::at_newest_level(1);
        deploy(&mut world, "shop", other);
        deploy(&mut world, "top", sized(1, 600, 1000));
        assert_eq!((list_victims(&world).len(), count_running(&world, "top")), (victims, victims));
    }
}

#[test]
fn a_database_keeps_its_room_during_an_update() {
    let mut world = World::at_newest_level(1);
    let database = with_volume(sized(1, 600, 0));
    deploy(&mut world, "shop", database.clone());
    deploy(&mut world, "top", sized(1, 600, 10));
    deploy(&mut world, "shop", modify(database, |spec| spec.template.container.image = "web:2".to_owned()));
    assert_eq!(world.running_images("shop/app"), ["web:2"]);
}

#[test]
fn a_service_does_not_displace_what_it_needs() {
    let mut world = World::at_newest_level(1);
    let dependent = modify(sized(1, 600, 10), |spec| {
        let dependency = Dependency { condition: Condition::Started, required: true, restart: false };
        spec.depends_on.insert("cache".to_owned(), dependency);
    });
    world.apply("shop", vec![("app", dependent), ("cache", sized(1, 600, 0))]).unwrap();
    world.run_for(MINUTE);
    assert_eq!((list_victims(&world).len(), world.running("shop/cache").len()), (0, 1));
}

fn near_cache(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| spec.template.placement.affinities.push(Affinity::new(Distance::Near, "cache", true)))
}

#[test]
fn a_service_inherits_the_priority_of_running_services_that_need_it() {
    let needs: [fn(ServiceSpec) -> ServiceSpec; 2] =
        [near_cache, |spec| crate::dependencies::add_dependency(spec, "cache", Condition::Started)];
    for need in needs {
        let create_stack =
            |replicas| vec![("app", need(sized(replicas, 350, 10))), ("cache", sized(1, 350, 0))];
        let mut world = World::at_newest_level(1);
        deploy(&mut world, "batch", sized(1, 900, 5));
        world.apply("shop", create_stack(1)).unwrap();
        world.run_for(MINUTE);
        deploy(&mut world, "batch", sized(1, 550, 5));
        assert_eq!(
            (list_victims(&world), count_running(&world, "shop")),
            (vec!["batch/app.1".to_owned()], 1)
        );
        assert_eq!(world.running("shop/cache").len(), 1);

        deploy(&mut world, "batch", sized(1, 900, 5));
        world.apply("shop", create_stack(0)).unwrap();
        world.run_for(MINUTE);
        assert_eq!((count_running(&world, "batch"), world.running("shop/cache").len()), (1, 0));
    }
}

#[test]
fn a_task_displaces_no_neighbour_that_would_return_and_drive_it_away() {
    let mut world = World::at_newest_level(1);
    let monitor = modify(global("web:1"), |spec| spec.template.placement.priority = -1);
    world.apply("shop", vec![("monitor", monitor.clone())]).unwrap();
    world.run_for(MINUTE);
    let app = modify(sized(1, 0, 0), |spec| {
        spec.template.placement.affinities.push(Affinity::new(Distance::Far, "monitor", true));
    });
    world.apply("shop", vec![("app", app), ("monitor", monitor)]).unwrap();
    for _ in 0..50 {
        world.run_round();
    }
    assert_eq!(list_victims(&world), [""; 0]);
    assert_eq!((world.running("shop/monitor").len(), count_running(&world, "shop")), (1, 0));
}

#[test]
fn a_task_displaces_others_to_follow_its_neighbour() {
    let mut world = World::at_newest_level(2);
    let create_stack = |cache| vec![("app", near_cache(sized(1, 350, 10))), ("cache", cache)];
    world.apply("shop", create_stack(sized(1, 350, 0))).unwrap();
    world.run_for(MINUTE);
    deploy(&mut world, "batch", sized(1, 550, 5));
    let node = world.running("shop/cache")[0].node.unwrap();
    world.request(Command::SetAvailability { node, availability: Availability::Cordoned }).unwrap();
    let updated = modify(sized(1, 350, 0), |spec| spec.template.container.image = "web:2".to_owned());
    world.apply("shop", create_stack(updated)).unwrap();
    world.run_for(MINUTE);
    assert_eq!(world.running("shop/app")[0].node, world.running("shop/cache")[0].node);
    assert_eq!(list_victims(&world), ["batch/app.1"]);
}

#[test]
fn slots_count_as_preempted_only_for_their_own_stack() {
    let mut world = World::at_newest_level(1);
    deploy(&mut world, "batch", sized(1, 400, -5));
    deploy(&mut world, "shop", sized(1, 500, 0));
    world.apply("shop", vec![("app", sized(1, 500, 0)), ("top", sized(1, 900, 10))]).unwrap();
    world.run_for(MINUTE);
    let counts = ["shop/app", "batch/app"].map(|name| world.state.count_preempted_slots(world.service(name)));
    assert_eq!(counts, [1, 0]);
}

#[test]
fn nothing_is_displaced_for_a_task_that_waits_for_a_lost_writer() {
    let mut world = World::at_newest_level(2);
    let writer =
        modify(sized(1, 600, 10), |spec| spec.template.container.mounts = vec![volume_mount("shop_share")]);
    let options = [("type", "nfs"), ("device", ":/exports"), ("o", "addr=10.0.0.1")];
    let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let volumes = [("shop_share".to_owned(), VolumeSpec { options, ..VolumeSpec::default() })].into();
    let spec = StackSpec { volumes, ..create_stack("shop", writer) };
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    world.run_for(MINUTE);
    deploy(&mut world, "batch", sized(1, 600, 0));
    world.lose_node(world.node(0));
    world.run_for(MINUTE);
    assert_eq!(list_victims(&world), [""; 0]);

    // This follows when an admin confirms that the machine is off.
    let node = world.node(0);
    let lost = world.tasks("shop/app")[0].id;
    world.agents.get_mut(&node).unwrap().tasks.clear();
    world.propose(Command::OrphanTasks { tasks: vec![lost] }).unwrap();
    world.run_for(MINUTE);
    assert_eq!((list_victims(&world).len(), count_running(&world, "shop")), (1, 1));
}

#[test]
fn a_failing_service_displaces_only_once() {
    for image in ["failing:1", "missing:1"] {
        let mut world = World::at_newest_level(1);
        deploy(&mut world, "batch", sized(1, 600, 0));
        let broken = modify(sized(1, 600, 10), |spec| {
            spec.template.container.image = image.to_owned();
            spec.template.restart = restart_policy(RestartCondition::Any, 1_000, Some(4));
        });
        deploy(&mut world, "shop", broken);
        world.run_until_idle();
        // The room is free again when the restart policy gives up.
        assert_eq!((list_victims(&world).len(), count_running(&world, "batch")), (1, 1), "{image}");
    }
}

#[test]
fn an_update_takes_the_room_of_its_previous_task_first() {
    for (order, memory, victims) in
        [(Order::StopFirst, 400, 0), (Order::StopFirst, 700, 1), (Order::StartFirst, 400, 2)]
    {
        let mut world = World::at_newest_level(1);
        deploy(&mut world, "batch", sized(2, 300, 0));
        deploy(&mut world, "shop", sized(1, 400, 10));
        let updated = modify(sized(1, memory, 10), |spec| {
            spec.template.container.image = "web:2".to_owned();
            spec.update.order = order;
        });
        deploy(&mut world, "shop", updated);
        assert_eq!(world.running_images("shop/app"), ["web:2"], "{order} {memory}");
        assert_eq!(list_victims(&world).len(), victims, "{order} {memory}");
    }
}

#[test]
fn a_new_priority_replaces_no_running_task_and_counts_at_once() {
    let mut world = World::at_newest_level(2);
    deploy(&mut world, "batch", sized(1, 600, 0));
    deploy(&mut world, "shop", sized(2, 600, 0));
    let running = world.running("shop/app");
    deploy(&mut world, "shop", sized(2, 600, 10));
    assert_eq!((count_running(&world, "shop"), list_victims(&world).len()), (2, 1));
    assert!(world.running("shop/app").iter().any(|task| task.id == running[0].id));
}

#[test]
fn a_global_service_gets_its_port_on_each_node() {
    let mut world = World::at_newest_level(3);
    deploy(
        &mut world,
        "batch",
        modify(sized(2, 0, 0), |spec| spec.template.container.ports.push(host_port(80))),
    );
    let important = modify(global("web:1"), |spec| {
        spec.template.container.ports.push(host_port(80));
        spec.template.placement.priority = 1;
    });
    deploy(&mut world, "shop", important);
    assert_eq!((count_running(&world, "shop"), list_victims(&world).len()), (3, 2));
}

#[test]
fn a_decision_that_is_out_of_date_stops_nothing() {
    let changes: [fn(&mut World); 3] = [
        |world| deploy(world, "shop", sized(0, 600, 10)),
        |world| assert!(world.apply("batch", vec![("app", sized(1, 600, 10))]).is_ok()),
        |world| world.lose_node(world.node(0)),
    ];
    for change in changes {
        let mut world = World::at_newest_level(1);
        deploy(&mut world, "batch", sized(1, 600, 0));
        world.apply("shop", vec![("app", sized(1, 600, 10))]).unwrap();
        world.orchestrate(&Scope::All);
        let commands = schedule(&world.state, world.now).commands();
        assert!(matches!(commands[0], Command::PreemptTasks { .. }), "{commands:?}");
        change(&mut world);
        world.propose(commands[0].clone()).unwrap();
        assert_eq!(world.tasks("batch/app")[0].status.state, TaskState::Running);
        assert_eq!(list_victims(&world), [""; 0]);
    }
}

#[test]
fn plans_name_the_victims_and_their_new_nodes() {
    let mut world = World::at_newest_level(2);
    deploy(&mut world, "large", sized(1, 600, 0));
    deploy(&mut world, "other", sized(1, 700, 10));
    deploy(&mut world, "small", sized(1, 300, 0));
    let planned = preview(&world.state, &create_stack("shop", sized(1, 1_000, 10))).unwrap();
    let preempted: Vec<_> =
        planned.preempted.iter().map(|task| (&*task.task, &*task.node, task.new_node.as_deref())).collect();
    assert_eq!(preempted, [("large/app.1", "node-1", None), ("small/app.1", "node-1", Some("node-2"))]);
    assert_eq!((planned.placements.len(), planned.unplaced.len()), (1, 0));

    let impacts = preview_drain(&world.state, world.node(1)).unwrap();
    assert_eq!(Vec::from_iter(impacts.iter().map(|impact| impact.service.to_string())), ["large/app"]);

    deploy(&mut world, "shop", sized(1, 1_000, 10));
    assert_eq!(list_victims(&world), ["large/app.1", "small/app.1"]);
    assert_eq!(world.running("small/app")[0].node, Some(world.node(1)));
}

#[test]
fn a_priority_above_0_needs_a_permit_and_the_newest_level() {
    let apply = |priority| Command::ApplyStack {
        spec: create_stack("shop", sized(1, 0, priority)),
        expected_version: None,
    };
    assert_eq!([0, -1].map(|priority| apply(priority).level()), [Level::FIRST, Level::SIXTH]);

    let mut world = World::at_newest_level(1);
    assert_eq!(refuse(&world, &apply(-1000)), "");
    assert!(refuse(&world, &apply(20)).ends_with("wharf permit add shop high-priority:20"));
    // A rollback must not lead to what an admin has written.
    deploy(&mut world, "shop", sized(1, 0, 101));
    deploy(&mut world, "shop", sized(1, 0, 0));
    permit(&mut world, "shop", &["high-priority:100"]);
    assert_eq!([20, 100].map(|priority| refuse(&world, &apply(priority))), ["", ""]);
    let undo = Command::UndoRollout { service: ServiceName::new("shop", "app"), to: None };
    for command in [apply(101), world.prepare(undo.clone()).unwrap(), undo] {
        assert!(refuse(&world, &command).contains("high-priority:101"), "{command:?}");
    }
    for entry in ["high-priority", "high-priority:1*", "high-priority:1001"] {
        assert!(Privilege::check_entry(entry).is_err(), "{entry}");
    }
}

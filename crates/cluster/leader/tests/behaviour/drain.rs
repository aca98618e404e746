//! Draining a node, and its preview. The tests run in a simulated cluster (`World`), whose nodes have 1,000
//! bytes of memory.

use crate::world::{
    World,
    spec::{global, modify, replicated, restart_policy, update_config, volume_mount, with_volume},
};
use wharf_leader::preview::{
    DrainPlan, Fate, OutageCause, Pace, PlannedMove, list_drain_outages, list_possible_outages, plan_drain,
    preview_drain,
};
use wharf_model::{
    Availability, FailureAction, Mode, Order, RestartCondition, ServiceSpec, TaskState, ids::NodeId,
};
use wharf_replicated::command::Command;

#[test]
fn services_without_another_node_are_listed_with_the_reason() {
    let mut world = World::at_newest_level(3);
    let drained = world.node(0);
    let others = [world.node(1), world.node(2)];
    let set = std::collections::BTreeMap::from([("disk".to_owned(), "ssd".to_owned())]);
    world.request(Command::SetNodeLabels { node: drained, set, remove: Vec::new() }).unwrap();
    // Until the other nodes accept tasks again, all tasks go to the node that is drained later.
    for node in others {
        world.request(Command::SetAvailability { node, availability: Availability::Cordoned }).unwrap();
    }
    let db = with_volume(replicated("db:1", 1));
    let on_ssd = modify(replicated("web:1", 1), |spec| {
        spec.template.placement.constraints.push("node.labels.disk==ssd".parse().unwrap());
    });
    let large = modify(replicated("web:1", 1), |spec| spec.template.resources.reservations.memory = 800);
    world
        .apply("shop", vec![("db", db), ("fast", on_ssd), ("large", large), ("web", replicated("web:1", 2))])
        .unwrap();
    world.apply("all", vec![("agent", global("web:1"))]).unwrap();
    world.run_until_idle();
    for node in others {
        world.request(Command::SetAvailability { node, availability: Availability::Active }).unwrap();
    }
    // These tasks take the memory that `large` would need on the other nodes.
    let filler = modify(replicated("web:1", 2), |spec| spec.template.resources.reservations.memory = 900);
    world.apply("filler", vec![("web", filler)]).unwrap();
    world.run_until_idle();

    let before = world.state.clone();
    let impact = preview_drain(&world.state, drained).unwrap();
    assert_eq!(world.state, before, "the preview does not change the state");
    let listed: Vec<(String, usize, usize)> =
        impact.iter().map(|service| (service.service.to_string(), service.tasks, service.running)).collect();
    // Each of these services loses one task, and has no running task left.
    let without_node = |name: &str| (name.to_owned(), 1, 0);
    assert_eq!(listed, [without_node("shop/db"), without_node("shop/fast"), without_node("shop/large")]);
    let expected = ["volume shop_data is on node-1", "constraint node.labels.disk==ssd", "not enough memory"];
    for (service, reason) in impact.iter().zip(expected) {
        assert!(service.reason.contains(reason), "{service:?}");
    }
    // Draining the node has the previewed result.
    world.request(Command::SetAvailability { node: drained, availability: Availability::Drained }).unwrap();
    world.run_until_idle();
    for service in &impact {
        assert_eq!(world.running(&service.service.to_string()).len(), 0, "{service:?}");
    }
    assert_eq!(world.running("shop/web").len(), 2);
}

fn starting_first(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| spec.update = update_config(1, Order::StartFirst, FailureAction::Pause))
}

/// Drains the node of the service's first task, and returns the node.
fn drain_node_of(world: &mut World, service: &str) -> NodeId {
    let node = world.running(service)[0].node.unwrap();
    world.request(Command::SetAvailability { node, availability: Availability::Drained }).unwrap();
    node
}

#[test]
fn with_start_first_a_task_leaves_a_drained_node_when_its_successor_runs() {
    let mut world = World::at_newest_level(3);
    let db = starting_first(with_volume(replicated("db:1", 1)));
    world.apply("shop", vec![("proxy", starting_first(replicated("web:1", 1))), ("db", db)]).unwrap();
    world.run_until_idle();
    let node = drain_node_of(&mut world, "shop/proxy");
    while world.run_round() {
        assert!(!world.running("shop/proxy").is_empty(), "the proxy always runs");
    }
    let running = world.running("shop/proxy");
    assert!(running.len() == 1 && running[0].node != Some(node), "{running:#?}");
    // Two tasks never write to the same volume, so this order does not apply to `db`.
    drain_node_of(&mut world, "shop/db");
    world.run_until_idle();
    assert!(world.running("shop/db").is_empty());
}

#[test]
fn a_drained_node_becomes_empty_if_no_successor_can_run() {
    let mut world = World::at_newest_level(2);
    let large = starting_first(modify(replicated("web:1", 2), |spec| {
        spec.template.resources.reservations.memory = 800;
    }));
    world.apply("shop", vec![("large", large)]).unwrap();
    world.run_until_idle();
    let node = drain_node_of(&mut world, "shop/large");
    world.run_until_idle();
    assert!(world.state.load(node).tasks.is_empty());

    // The successor fails as often as the restart policy allows. Until then, the previous task runs.
    let mut world = World::at_newest_level(2);
    let failing = starting_first(modify(replicated("failing:1", 1), |spec| {
        spec.template.restart = restart_policy(RestartCondition::Any, 0, Some(2));
    }));
    world.failing = false;
    world.apply("shop", vec![("web", failing)]).unwrap();
    world.run_until_idle();
    world.failing = true;
    let node = drain_node_of(&mut world, "shop/web");
    let failed = |world: &World| {
        world.tasks("shop/web").iter().filter(|task| task.status.state == TaskState::Failed).count()
    };
    while failed(&world) < 3 {
        assert_eq!(world.running("shop/web").len(), 1);
        world.now = world.now.plus_millis(u64::from(!world.run_round()) * 100);
    }
    world.run_until_idle();
    assert!(world.state.load(node).tasks.is_empty());
}

/// Returns a cluster of three nodes that can copy volumes. The first one has all tasks of `services`.
fn start_on_first_node(services: Vec<(&str, ServiceSpec)>) -> (World, [NodeId; 3]) {
    let mut world = World::at_newest_level(1);
    world.apply("shop", services).unwrap();
    world.run_until_idle();
    // The second node has too little memory for a database.
    let nodes = [world.node(0), world.add_node(1_000_000_000, 100), world.add_node(1_000_000_000, 1_000)];
    for node in nodes {
        world.propose(Command::ReportVolumes { node, held: Some(Vec::new()) }).unwrap();
    }
    (world, nodes)
}

fn database(memory: u64, volumes: &[&str]) -> ServiceSpec {
    modify(replicated("db:1", 1), |spec| {
        spec.template.resources.reservations.memory = memory;
        spec.template.container.mounts = volumes.iter().map(|name| volume_mount(name)).collect();
    })
}

fn list_fates(plan: &DrainPlan) -> Vec<Fate> {
    plan.tasks.iter().map(|task| task.fate.clone()).collect()
}

#[test]
fn volumes_that_are_used_together_move_to_a_node_with_room_for_their_tasks() {
    let services = vec![("db", database(500, &["data", "log"])), ("dump", database(0, &["log", "dumps"]))];
    let (mut world, [from, _, large]) = start_on_first_node(services);
    let fates = list_fates(&plan_drain(&world.state, from, false).unwrap());
    assert!(
        matches!(&fates[0], Fate::Stranded(reason) if reason.contains("volume data is on node-1")),
        "{fates:?}"
    );

    let plan = plan_drain(&world.state, from, true).unwrap();
    let moving = |names: &[&str]| {
        [PlannedMove { volumes: names.iter().map(ToString::to_string).collect(), to: Ok(large) }]
    };
    assert_eq!(plan.moves, moving(&["data", "dumps", "log"]));
    assert_eq!(list_fates(&plan), [Fate::Restarts(large), Fate::Restarts(large)]);

    // The rest follows a volume that an interrupted drain has moved.
    let name = "dumps".to_owned();
    world.request(Command::MoveVolume { name: name.clone(), to: large }).unwrap();
    let number = world.state.volume(&name).unwrap().moving.unwrap().number;
    world.run_until_idle();
    world.propose(Command::EndVolumeMove { name, number, complete: true }).unwrap();
    world.run_until_idle();
    assert_eq!(plan_drain(&world.state, from, true).unwrap().moves, moving(&["data", "log"]));
}

#[test]
fn a_volume_stays_if_its_task_would_not_start_again() {
    let pinned = modify(database(0, &["data"]), |spec| {
        spec.template.placement.constraints.push("node.hostname==node-1".parse().unwrap());
    });
    let single =
        modify(database(0, &["data"]), |spec| spec.template.restart.condition = RestartCondition::None);
    let large =
        modify(database(0, &["data"]), |spec| spec.template.resources.reservations.nano_cpus = 2_000_000_000);
    for (spec, expected) in [(pinned, "constraint"), (single, "no second start"), (large, "not enough cpus")]
    {
        let (world, [from, ..]) = start_on_first_node(vec![("db", spec), ("logs", global("web:1"))]);
        let plan = plan_drain(&world.state, from, true).unwrap();
        assert!(plan.moves[0].to.as_ref().unwrap_err().0.contains(expected), "{plan:?}");
        assert!(matches!(list_fates(&plan)[..], [Fate::Stranded(_), Fate::Stops]), "{plan:?}");
    }
}

#[test]
fn unused_volumes_and_those_of_global_services_do_not_move() {
    let logs = modify(global("web:1"), |spec| spec.template.container.mounts = vec![volume_mount("logs")]);
    let services = vec![("db", database(0, &["data"])), ("logs", logs.clone())];
    let (mut world, [from, ..]) = start_on_first_node(services);
    world.apply("shop", vec![("logs", logs)]).unwrap();
    world.run_until_idle();
    assert!(["data", "logs"].iter().all(|name| world.state.volume(name).unwrap().data.is_on(from)));
    assert_eq!(plan_drain(&world.state, from, true).unwrap().moves, []);
}

#[test]
fn a_global_job_that_has_completed_on_another_node_is_not_listed() {
    let mut world = World::at_newest_level(2);
    let job = modify(global("web:1"), |spec| {
        spec.mode = Mode::GlobalJob;
        spec.template.restart.condition = RestartCondition::OnFailure;
    });
    world.apply("shop", vec![("job", job)]).unwrap();
    world.run_until_idle();
    let [done, busy] = [0, 1].map(|index| world.running("shop/job")[index].clone());
    world.agents.get_mut(&done.node.unwrap()).unwrap().set_state(done.id, TaskState::Complete, world.now);
    world.deliver_reports();
    world.run_until_idle();
    assert_eq!(preview_drain(&world.state, busy.node.unwrap()).unwrap(), []);
}

#[test]
fn tasks_return_to_an_activated_node_only_by_a_restart() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", replicated("web:1", 4))]).unwrap();
    world.run_until_idle();
    let node = drain_node_of(&mut world, "shop/web");
    world.run_until_idle();
    let mut count_tasks_after = |command| {
        world.request(command).unwrap();
        world.run_until_idle();
        world.running("shop/web").iter().filter(|task| task.node == Some(node)).count()
    };
    assert_eq!(count_tasks_after(Command::SetAvailability { node, availability: Availability::Active }), 0);
    assert_eq!(count_tasks_after(Command::RestartService { service: "shop/web".parse().unwrap() }), 2);
}

#[test]
fn the_plan_names_the_services_that_have_no_replica_for_a_moment() {
    let overlapping = modify(replicated("web:1", 1), |spec| spec.update.order = Order::StartFirst);
    let (world, [from, ..]) = start_on_first_node(vec![
        ("db", database(0, &["data"])),
        ("overlapping", overlapping),
        ("pair", replicated("web:1", 2)),
        ("single", replicated("web:1", 1)),
    ]);
    let list = |moves_volumes, pace| {
        let plan = plan_drain(&world.state, from, moves_volumes).unwrap();
        let outages = list_drain_outages(&world.state, from, &plan, pace).unwrap();
        Vec::from_iter(outages.into_iter().map(|outage| (outage.service.to_string(), outage.cause)))
    };
    let stopping = |name: &str| (name.to_owned(), OutageCause::StopsFirst);
    assert_eq!(list(false, Pace::Paced), [stopping("shop/single")]);
    assert_eq!(list(false, Pace::AtOnce), [stopping("shop/pair"), stopping("shop/single")]);
    assert_eq!(
        list(true, Pace::Paced),
        [("shop/db".to_owned(), OutageCause::WritesData), stopping("shop/single")]
    );
}

#[test]
fn the_plan_warns_if_only_a_starting_replica_would_remain() {
    let mut world = World::at_newest_level(3);
    let list = |world: &World| {
        let node = world.running("shop/web")[0].node.unwrap();
        list_possible_outages(&world.state, node, &plan_drain(&world.state, node, false).unwrap()).len()
    };
    world.apply("shop", vec![("web", replicated("web:1", 2))]).unwrap();
    world.run_until_idle();
    assert_eq!(list(&world), 0);
    world.apply("shop", vec![("web", replicated("unhealthy:2", 2))]).unwrap();
    world.run_for(1_000);
    assert_eq!((world.running("shop/web").len(), list(&world)), (1, 1));
}

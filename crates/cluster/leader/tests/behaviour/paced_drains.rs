//! Paced drains: when they end, in which order global tasks stop, and which outages their plans predict.

use crate::{
    budgets::{WEB, count_on, drain, find_fewest, set_availability, start, start_first},
    standbys,
    world::{
        World,
        spec::{global, modify, replicated, with_volume},
    },
};
use std::time::Duration;
use wharf_leader::{
    orchestrator::{DrainProgress, follow_drain},
    preview::{OutageCause, list_outages},
};
use wharf_model::{
    Availability, Condition, Dependency, Order, ServiceSpec, StackSpec, Task, VolumeSpec, ids::Millis,
};
use wharf_replicated::command::Command;

/// Start deadline of the services, in milliseconds.
const DEADLINE: u64 = 120_000;

fn follow(world: &World) -> DrainProgress {
    follow_drain(&world.state, world.node(0), world.now)
}

/// Returns the numbers of missing and of running replicas of each service that lacks some.
fn list_shortfalls(world: &World) -> Vec<(usize, usize)> {
    follow(world).shortfalls.iter().map(|shortfall| (shortfall.missing, shortfall.running)).collect()
}

fn create_web(image: &str, replicas: u32) -> ServiceSpec {
    modify(replicated(image, replicas), |spec| {
        spec.update.start_deadline = Some(Millis(DEADLINE));
        spec.template.restart.delay = Millis(1_000);
    })
}

fn depend_on(spec: ServiceSpec, other: &str) -> ServiceSpec {
    let dependency = Dependency { condition: Condition::Started, required: true, restart: false };
    modify(spec, |spec| {
        spec.depends_on.insert(other.to_owned(), dependency);
    })
}

/// Returns a cluster whose replicas run on the first node, and whose further tasks fail as `image` says.
fn start_before_failures(spec: ServiceSpec) -> World {
    let mut world = World::at_newest_level(1);
    world.failing = false;
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_until_idle();
    world.failing = true;
    world.add_node(4_000_000_000, 1_000);
    world
}

#[test]
fn a_drain_is_done_when_the_successors_run() {
    let mut world = start(3, 3, vec![("web", replicated("web:1", 9))]);
    drain(&mut world, 0);
    while !follow(&world).is_done() {
        assert_eq!(list_shortfalls(&world), []);
        assert!(world.run_round());
    }
    assert_eq!((world.running(WEB).len(), count_on(&world, WEB, 0)), (9, 0));
}

#[test]
fn a_drain_awaits_the_successors_of_tasks_that_were_only_starting() {
    let mut world = World::at_newest_level(2);
    world.apply("shop", vec![("web", replicated("web:1", 4))]).unwrap();
    world.run_round();
    drain(&mut world, 0);
    while !follow(&world).is_done() {
        assert!(world.run_round());
    }
    assert_eq!(count_on(&world, WEB, 1), 4);
}

#[test]
fn a_successor_without_a_node_does_not_hold_a_drain() {
    for spec in [replicated("web:1", 3), start_first(replicated("web:1", 3))] {
        let mut world = start(1, 1, vec![("web", spec)]);
        drain(&mut world, 0);
        find_fewest(&mut world);
        let progress = follow(&world);
        assert!(progress.is_done());
        assert_eq!(list_shortfalls(&world), [(3, 0)]);
        assert!(progress.shortfalls[0].reason.contains("cordoned or drained"), "{progress:?}");
    }
}

#[test]
fn successors_that_keep_failing_hold_a_drain_until_the_deadline_of_the_first() {
    // The first image fails in its start, and the second before, so that its previous task can stay.
    let cases = [
        (create_web("failing:1", 2), 1),
        (create_web("missing:1", 2), 2),
        (start_first(create_web("failing:1", 2)), 2),
    ];
    for (spec, serving) in cases {
        let mut world = start_before_failures(spec);
        // The records of the first failures would be deleted long before the deadline.
        world.limits.max_ended_tasks = 2;
        drain(&mut world, 0);
        let begin = world.now;
        world.run_for(DEADLINE - 1);
        assert_eq!(world.running(WEB).len(), serving);
        assert_eq!(follow(&world).deadline, begin.plus_millis(DEADLINE));
        world.run_for(DEADLINE);
        assert!(!follow(&world).is_done());
        assert!(follow(&world).last_progress >= begin.plus_millis(DEADLINE));
        world.run_for(1);
        assert!(follow(&world).is_done(), "{:?}", follow(&world));
        assert_eq!(list_shortfalls(&world), [(2, 0)]);
    }
}

#[test]
fn the_successor_of_an_update_holds_a_drain_until_its_deadline() {
    let mut world = start(2, 2, vec![("web", create_web("web:1", 2))]);
    // The update begins with the first slot. Its successor must not get the node of the second.
    let node = world.running(WEB)[1].node.unwrap();
    let index = usize::from(node == world.node(1));
    set_availability(&mut world, index, Availability::Cordoned);
    world.apply("shop", vec![("web", create_web("unhealthy:2", 2))]).unwrap();
    world.run_for(DEADLINE / 2);
    drain(&mut world, index);
    world.run_for(DEADLINE / 2 - 1);
    assert_eq!(count_on(&world, WEB, index), 1);
    world.run_for(1);
    assert!(follow_drain(&world.state, node, world.now).is_done());
    assert!(world.running_images(WEB).contains(&"web:1".to_owned()));
}

#[test]
fn a_drained_replica_keeps_its_version_if_that_of_an_update_has_no_node() {
    let mut world = start(2, 1, vec![("web", replicated("web:1", 2))]);
    let mistyped = modify(replicated("web:2", 2), |spec| {
        spec.template.placement.constraints.push("node.labels.disk==none".parse().unwrap());
    });
    world.apply("shop", vec![("web", mistyped)]).unwrap();
    find_fewest(&mut world);
    drain(&mut world, 0);
    assert_eq!((find_fewest(&mut world), count_on(&world, WEB, 1)), (1, 2));
}

#[test]
fn a_drain_awaits_a_database_that_goes_to_its_standby() {
    let (mut world, node, standby) = standbys::start();
    let outages = list_outages(&world.state, node).unwrap();
    assert_eq!(Vec::from_iter(outages.iter().map(|outage| outage.cause)), [OutageCause::WritesData]);
    world.request(Command::DrainNode { node }).unwrap();
    world.run_for(1_000);
    let progress = follow_drain(&world.state, node, world.now);
    assert_eq!((progress.leaving.len(), progress.awaited.len()), (0, 1));
    (0..4).for_each(|_| standbys::lead(&mut world, Duration::ZERO));
    assert!(follow_drain(&world.state, node, world.now).is_done());
    assert_eq!(world.running("shop/db")[0].node, Some(standby));
}

#[test]
fn a_hurried_drain_awaits_nothing_and_names_what_is_missing() {
    let mut world = start_before_failures(create_web("failing:1", 2));
    drain(&mut world, 0);
    find_fewest(&mut world);
    assert_eq!(follow(&world).awaited.len(), 1);
    set_availability(&mut world, 0, Availability::Drained);
    find_fewest(&mut world);
    assert!(follow(&world).is_done());
    assert_eq!(list_shortfalls(&world), [(2, 0)]);
}

/// Drains the first node. Returns a check whether all tasks of one service there had ended before the first
/// of another was asked to stop.
fn record_stops(world: &mut World) -> impl Fn(&str, &str) -> bool + use<> {
    let node = world.node(0);
    let mut rounds: Vec<Vec<(String, bool)>> = Vec::new();
    drain(world, 0);
    while world.run_round() {
        let describe = |task: &Task| {
            let service = world.state.service(task.service).unwrap();
            (service.name.service.to_string(), task.is_wanted())
        };
        let live = world.state.tasks().filter(|task| task.node == Some(node) && !task.is_final());
        rounds.push(live.map(|task| describe(task)).collect());
    }
    assert!(follow(world).is_done(), "{:?}", follow(world));
    move |first, second| {
        let has = |round: &[(String, bool)], name: &str| round.iter().any(|(other, _)| other == name);
        rounds.iter().all(|round| !has(round, first) || round.contains(&(second.to_owned(), true)))
    }
}

#[test]
fn global_tasks_stop_last_but_before_their_dependencies() {
    let services = vec![
        ("web", replicated("web:1", 3)),
        ("shipper", global("shipper:1")),
        // Each of these two would wait for the other's dependency.
        ("tracer", depend_on(global("tracer:1"), "traces")),
        ("meter", depend_on(global("meter:1"), "metrics")),
        ("traces", replicated("traces:1", 1)),
        ("metrics", replicated("metrics:1", 1)),
    ];
    let mut world = start(2, 1, services);
    let is_before = record_stops(&mut world);
    let pairs = [
        ("web", "shipper"),
        ("web", "tracer"),
        ("web", "meter"),
        ("tracer", "traces"),
        ("meter", "metrics"),
        ("traces", "shipper"),
    ];
    for (first, second) in pairs {
        assert!(is_before(first, second), "{first} stops before {second}");
    }
}

#[test]
fn a_drain_that_is_not_paced_stops_global_tasks_at_once() {
    let mut world = start(2, 1, vec![("web", replicated("web:1", 3)), ("shipper", global("shipper:1"))]);
    set_availability(&mut world, 0, Availability::Drained);
    world.run_leader();
    assert_eq!((count_on(&world, WEB, 0), count_on(&world, "shop/shipper", 0)), (0, 0));
}

fn join_network(spec: ServiceSpec, owner: &str) -> ServiceSpec {
    modify(depend_on(spec, owner), |spec| {
        spec.template.container.shared_namespaces.network = Some(owner.to_owned());
    })
}

#[test]
fn replicas_that_share_namespaces_move_slot_by_slot() {
    let services = vec![
        ("vpn", replicated("vpn:1", 3)),
        ("web", join_network(replicated("web:1", 3), "vpn")),
        ("logs", join_network(replicated("logs:1", 3), "web")),
        // It stops after `logs`, so the first slot must not wait for it.
        ("proxy", depend_on(global("proxy:1"), "web")),
    ];
    let mut world = start(2, 1, services);
    assert_eq!(list_outages(&world.state, world.node(0)).unwrap(), []);
    drain(&mut world, 0);
    let names = ["shop/vpn", WEB, "shop/logs"];
    while !follow(&world).is_done() {
        assert!(world.run_round());
        let running = names.map(|name| world.running(name).len());
        assert!(running.iter().all(|count| *count >= 2), "{running:?}");
    }
    assert_eq!(names.map(|name| count_on(&world, name, 1)), [3; 3]);
}

fn pair_with_web(vpn: ServiceSpec) -> Vec<(&'static str, ServiceSpec)> {
    vec![("vpn", vpn), ("web", join_network(create_web("web:1", 2), "vpn"))]
}

/// Runs the cluster for a minute. Returns the lowest number of serving replicas of `web`.
fn find_fewest_in_a_minute(world: &mut World) -> usize {
    let mut fewest = usize::MAX;
    for _ in 0..60 {
        fewest = fewest.min(find_fewest(world));
        world.now = world.now.plus_millis(1_000);
    }
    fewest
}

#[test]
fn an_update_keeps_the_budget_of_those_that_use_its_namespaces() {
    for order in [Order::StopFirst, Order::StartFirst] {
        for parallelism in [1, 2] {
            let create = |image| {
                modify(replicated(image, 2), |spec| {
                    spec.update.order = order;
                    spec.update.parallelism = parallelism;
                })
            };
            let mut world = start(2, 2, pair_with_web(create("vpn:1")));
            world.apply("shop", pair_with_web(create("vpn:2"))).unwrap();
            assert_eq!(find_fewest_in_a_minute(&mut world), 1, "{order:?}, {parallelism}");
            assert_eq!(world.running_images("shop/vpn"), ["vpn:2"; 2]);
            assert_eq!(world.running(WEB).len(), 2);
        }
    }
}

#[test]
fn a_drain_and_an_update_of_the_namespaces_share_the_budget() {
    for order in [Order::StopFirst, Order::StartFirst] {
        let create = |image| pair_with_web(modify(replicated(image, 2), |spec| spec.update.order = order));
        for (drains_first, rounds) in (0..12).flat_map(|rounds| [(true, rounds), (false, rounds)]) {
            let mut world = start(4, 2, create("vpn:1"));
            for drains in [drains_first, !drains_first] {
                if drains {
                    drain(&mut world, 1);
                } else {
                    world.apply("shop", create("vpn:2")).unwrap();
                }
                for _ in 0..rounds {
                    world.run_round();
                    assert!(!world.running(WEB).is_empty(), "{order:?}, {drains_first}, {rounds}");
                }
            }
            assert!(find_fewest_in_a_minute(&mut world) > 0, "{order:?}, {drains_first}, {rounds}");
            assert_eq!(world.running_images("shop/vpn"), ["vpn:2"; 2]);
            assert_eq!((world.running(WEB).len(), count_on(&world, WEB, 1)), (2, 0));
        }
    }
}

#[test]
fn an_owner_that_keeps_failing_holds_a_drain_only_until_the_deadlines() {
    let mut world = World::at_newest_level(1);
    world.failing = false;
    world.apply("shop", pair_with_web(create_web("failing:1", 2))).unwrap();
    world.run_until_idle();
    world.failing = true;
    world.add_node(4_000_000_000, 1_000);
    drain(&mut world, 0);
    world.run_for(3 * DEADLINE);
    assert!(follow(&world).is_done(), "{:?}", follow(&world));
}

#[test]
fn replicas_that_share_namespaces_do_not_hold_a_drain_without_a_node() {
    let services =
        vec![("vpn", replicated("vpn:1", 2)), ("web", join_network(replicated("web:1", 2), "vpn"))];
    let mut world = start(1, 1, services);
    drain(&mut world, 0);
    world.run_for(5_000);
    assert!(follow(&world).is_done());
    assert_eq!(list_shortfalls(&world), [(2, 0); 2]);
}

#[test]
fn the_plan_names_why_replicas_that_share_namespaces_are_all_down() {
    for (replicas, cause) in [(1, OutageCause::FollowsOthers), (2, OutageCause::Parallelism)] {
        let web = modify(replicated("web:1", replicas), |spec| spec.update.parallelism = 2);
        let vpn = start_first(replicated("vpn:1", replicas));
        let world = start(2, 1, vec![("vpn", vpn), ("web", join_network(web, "vpn"))]);
        let outages = list_outages(&world.state, world.node(0)).unwrap();
        assert_eq!(Vec::from_iter(outages.iter().map(|outage| outage.cause)), [cause]);
    }
}

#[test]
fn scaling_down_in_a_drain_keeps_the_starting_successor_and_a_serving_replica() {
    let mut world = start(2, 1, vec![("web", replicated("web:1", 3))]);
    drain(&mut world, 0);
    while world.running(WEB).len() == 3 {
        assert!(world.run_round());
    }
    let successor = world.tasks(WEB).iter().map(|task| task.id).max().unwrap();
    world.request(Command::ScaleServices { replicas: vec![(WEB.parse().unwrap(), 1)] }).unwrap();
    assert_eq!(find_fewest(&mut world), 1);
    assert_eq!(Vec::from_iter(world.running(WEB).iter().map(|task| task.id)), [successor]);
    assert!(follow(&world).is_done());
}

#[test]
fn scaling_down_in_a_drain_keeps_a_serving_pair_that_shares_namespaces() {
    for rounds in 1..10 {
        let mut world = start(2, 1, pair_with_web(replicated("vpn:1", 2)));
        drain(&mut world, 0);
        for _ in 0..rounds {
            world.run_round();
        }
        let replicas = ["shop/vpn", WEB].map(|name| (name.parse().unwrap(), 1)).into();
        world.request(Command::ScaleServices { replicas }).unwrap();
        assert_eq!(find_fewest_in_a_minute(&mut world), 1, "after {rounds} rounds");
        assert_eq!((world.running("shop/vpn").len(), count_on(&world, WEB, 1)), (1, 1));
        assert!(follow(&world).is_done());
    }
}

#[test]
fn the_plan_names_the_services_that_have_no_replica_for_a_moment() {
    let services = vec![
        ("all", modify(replicated("all:1", 2), |spec| spec.update.parallelism = 0)),
        ("first", start_first(replicated("first:1", 1))),
        ("pair", replicated("pair:1", 2)),
        ("single", replicated("single:1", 1)),
        ("stranded", with_volume(replicated("db:1", 1))),
    ];
    let mut world = World::at_newest_level(1);
    let services = services.into_iter().map(|(name, spec)| (name.to_owned(), spec)).collect();
    let volumes = [("shop_data".to_owned(), VolumeSpec::default())].into();
    let spec = StackSpec { name: "shop".to_owned(), services, volumes, ..StackSpec::default() };
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    world.run_until_idle();
    world.add_node(4_000_000_000, 1_000);
    let outages = list_outages(&world.state, world.node(0)).unwrap();
    let found = Vec::from_iter(outages.iter().map(|outage| (&*outage.service.service, outage.cause)));
    assert_eq!(found, [("all", OutageCause::Parallelism), ("single", OutageCause::StopsFirst)]);
}

#[test]
fn a_replica_that_waits_for_its_restart_does_not_hold_a_drain_and_is_named() {
    let spec = modify(replicated("web:1", 1), |spec| spec.template.restart.delay = Millis(30_000));
    let mut world = start(2, 1, vec![("web", spec)]);
    let (task, now) = (world.running(WEB).remove(0), world.now);
    world.agents.get_mut(&task.node.unwrap()).unwrap().fail(task.id, now);
    world.run_for(1_000);
    drain(&mut world, 0);
    world.run_for(1_000);
    let progress = follow(&world);
    assert!(progress.is_done(), "{progress:?}");
    assert!(progress.shortfalls[0].reason.ends_with("waits for its restart"), "{progress:?}");
}

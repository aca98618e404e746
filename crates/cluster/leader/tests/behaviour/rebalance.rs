//! Rebalancing moves few tasks, by the update settings of their services, and only tasks that can move
//! without harm.

use crate::world::{
    World,
    spec::{global, host_port, modify, replicated, restart_policy, update_config, with_volume},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_leader::{
    preview::{Fate, plan_node_loss},
    rebalance::{
        MOVE_TIMEOUT, MoveProgress, NodeReport, RebalancePlan, Rebalancer, Selection, follow_moves,
        plan_rebalance,
    },
};
use wharf_model::{
    Affinity, Availability, BalanceSettings, DeviceNode, Distance, FailureAction, Order, Port, Preference,
    RebalanceGoal, RebalanceMove, RestartCondition, ServiceSpec, StopReason, Strategy, TaskState,
    ids::{Millis, NodeId, to_millis},
};
use wharf_replicated::command::Command;

type Memory = BTreeMap<NodeId, NodeReport>;

fn set_availability(world: &mut World, nodes: impl IntoIterator<Item = usize>, availability: Availability) {
    for index in nodes {
        world.request(Command::SetAvailability { node: world.node(index), availability }).unwrap();
    }
}

/// Returns a cluster whose stack `shop` runs on the first `used` nodes only.
fn start(nodes: usize, used: usize, services: Vec<(&str, ServiceSpec)>) -> World {
    let mut world = World::at_newest_level(nodes);
    set_availability(&mut world, used..nodes, Availability::Cordoned);
    world.apply("shop", services).unwrap();
    world.run_until_idle();
    set_availability(&mut world, used..nodes, Availability::Active);
    world.run_until_idle();
    world
}

fn count(world: &World, service: &str) -> Vec<usize> {
    let tasks = world.running(service);
    world.agents.keys().map(|node| tasks.iter().filter(|task| task.node == Some(*node)).count()).collect()
}

fn plan(world: &World, memory: &Memory) -> RebalancePlan {
    plan_rebalance(&world.state, memory, &Selection::default())
}

pub fn list_moves(world: &World) -> Vec<RebalanceMove> {
    plan(world, &measure(world, &[])).moves.into_iter().map(|(step, _)| step).collect()
}

/// Makes moves as `wharf rebalance` does, and calls `observe` after each round. Returns their results.
fn execute(
    world: &mut World,
    moves: &[RebalanceMove],
    mut observe: impl FnMut(&mut World),
) -> Vec<MoveProgress> {
    for _ in 0..2_000 {
        let progress = follow_moves(&world.state, moves, world.now);
        let is_open = |found: &MoveProgress| {
            matches!(found, MoveProgress::Due | MoveProgress::Waiting | MoveProgress::Moving)
        };
        if !progress.iter().any(is_open) {
            return progress;
        }
        for (step, _) in moves.iter().zip(progress).filter(|(_, progress)| *progress == MoveProgress::Due) {
            world.request(Command::RebalanceTask { step: *step }).unwrap();
        }
        if !world.run_round() {
            world.now = world.now.plus_millis(1_000);
        }
        observe(world);
    }
    panic!("the moves do not end");
}

fn web(replicas: u32, order: Order) -> ServiceSpec {
    modify(replicated("web:1", replicas), |spec| spec.update = update_config(1, order, FailureAction::Pause))
}

#[test]
fn two_of_six_tasks_move_to_a_returned_node_by_the_update_settings() {
    for (order, fewest_running) in [(Order::StartFirst, 6), (Order::StopFirst, 5)] {
        let mut world =
            start(3, 2, vec![("web", modify(web(6, order), |spec| spec.update.delay = Millis(20_000)))]);
        let planned = plan(&world, &measure(&world, &[]));
        let moves = list_moves(&world);
        let began = world.now;
        assert_eq!((planned.services[0].nodes, planned.services[0].most_tasks), ([2, 3], [3, 2]));
        assert_eq!(Vec::from_iter(planned.nodes.iter().map(|node| node.tasks)), [[3, 2], [3, 2], [0, 2]]);
        let mut fewest = usize::MAX;
        let results = execute(&mut world, &moves, |world| {
            fewest = fewest.min(world.running("shop/web").len());
            world.recreate_replica();
        });
        assert_eq!((results, fewest), (vec![MoveProgress::Done; 2], fewest_running));
        assert!(world.now.millis_since(began) >= 40_000, "each move waits for the delay");
        assert_eq!((count(&world, "shop/web"), world.tasks("shop/web").len()), (vec![2, 2, 2], 8));
        assert_eq!(world.state.task(moves[0].task).unwrap().stop_reason, Some(StopReason::Rebalanced));
        assert_eq!(list_moves(&world), []);
        assert!(world.request(Command::RebalanceTask { step: moves[0] }).is_err(), "a move is made once");
    }
}

#[test]
fn the_state_machine_keeps_the_parallelism() {
    let mut world = start(3, 2, vec![("web", web(6, Order::StopFirst))]);
    let results =
        list_moves(&world).into_iter().map(|step| world.request(Command::RebalanceTask { step }).is_ok());
    assert_eq!(results.collect::<Vec<_>>(), [true, false]);
}

/// Returns the fewest moves after which the numbers of tasks differ by at most one, for each service and in
/// all.
fn search_fewest_moves(services: &[Vec<usize>], loads: &[usize]) -> Option<usize> {
    let is_even = |counts: &[usize]| counts.iter().all(|high| counts.iter().all(|low| *high <= low + 1));
    let Some((old, others)) = services.split_first() else { return is_even(loads).then_some(0) };
    let total = old.iter().sum::<usize>();
    let nodes = old.len();
    let choices = (0..1_usize << nodes).filter(|extra| extra.count_ones() as usize == total % nodes);
    let results = choices.filter_map(|extra| {
        let new: Vec<usize> = (0..nodes).map(|node| total / nodes + ((extra >> node) & 1)).collect();
        let moves: usize = new.iter().zip(old).map(|(new, old)| new.saturating_sub(*old)).sum();
        let loads: Vec<usize> = loads.iter().zip(&new).map(|(load, new)| load + new).collect();
        Some(moves + search_fewest_moves(others, &loads)?)
    });
    results.min()
}

#[test]
fn after_new_nodes_no_shorter_plan_makes_the_cluster_even() {
    for (nodes, used) in [(2, 1), (3, 1), (3, 2), (4, 2), (4, 3), (5, 3)] {
        for replicas in [[1, 1, 1, 1], [1, 2, 3, 4], [6, 1, 1, 2], [5, 5, 2, 2], [3, 3, 3, 7], [2, 2, 2, 2]] {
            let names = ["a", "b", "c", "d"];
            let services =
                names.into_iter().zip(replicas).map(|(name, replicas)| (name, replicated("web:1", replicas)));
            let mut world = start(nodes, used, services.collect());
            let count_all = |world: &World| names.map(|name| count(world, &format!("shop/{name}")));
            let before = count_all(&world);
            let moves = list_moves(&world);
            assert_eq!(Some(moves.len()), search_fewest_moves(&before, &vec![0; nodes]), "{before:?}");
            execute(&mut world, &moves, |_| {});
            assert_eq!(search_fewest_moves(&count_all(&world), &vec![0; nodes]), Some(0), "{before:?}");
            assert_eq!(list_moves(&world), []);
        }
    }
}

#[test]
fn preferences_count_more_than_even_nodes() {
    let zones = modify(replicated("web:1", 8), |spec| {
        spec.template.placement.preferences =
            vec![Preference { spread: "node.labels.zone".parse().unwrap() }];
    });
    let mut world = start(3, 2, vec![("web", zones)]);
    for (index, zone) in ["a", "a", "b"].into_iter().enumerate() {
        let set = [("zone".to_owned(), zone.to_owned())].into();
        world.request(Command::SetNodeLabels { node: world.node(index), set, remove: Vec::new() }).unwrap();
    }
    let moves = list_moves(&world);
    execute(&mut world, &moves, |_| {});
    assert_eq!((moves.len(), count(&world, "shop/web"), list_moves(&world)), (4, vec![2, 2, 4], vec![]));
}

#[test]
fn a_service_that_an_affinity_names_moves_unless_that_harms_the_rule() {
    for (distance, moves) in [(Distance::Far, 1), (Distance::Near, 0)] {
        let rule = Affinity::new(distance, "web", false);
        let other = modify(replicated("other:1", 1), |spec| spec.template.placement.affinities = vec![rule]);
        let world = start(2, 1, vec![("web", replicated("web:1", 2)), ("other", other)]);
        let planned = plan(&world, &measure(&world, &[]));
        assert_eq!(planned.moves.len(), moves, "{distance}: {planned:?}");
    }
}

#[test]
fn tasks_that_are_bound_to_their_node_stay_and_the_plan_says_why() {
    let change = |change: fn(&mut ServiceSpec)| modify(replicated("web:1", 2), change);
    let far = |spec: &mut ServiceSpec| {
        let rule =
            Affinity { distance: Distance::Far, stack: None, service: "other".into(), required: false };
        spec.template.placement.affinities = vec![rule];
    };
    let device = |spec: &mut ServiceSpec| {
        let source = "/dev/fuse".to_owned();
        let target = "/dev/fuse".to_owned();
        spec.template.container.devices.nodes =
            vec![DeviceNode { source, target, permissions: "rw".to_owned() }];
    };
    for (spec, reason) in [
        (with_volume(replicated("db:1", 2)), "data on its node"),
        (
            change(|spec| spec.template.restart = restart_policy(RestartCondition::None, 0, None)),
            "no second start",
        ),
        (change(|spec| spec.template.placement.strategy = Strategy::Binpack), "binpack"),
        (
            change(|spec| spec.template.container.ports = vec![Port { published: None, ..host_port(80) }]),
            "address of its node",
        ),
        (
            change(|spec| spec.template.placement.constraints.extend("node.hostname==node-1".parse())),
            "no better node",
        ),
        (change(far), "affinity"),
        (change(device), "devices"),
    ] {
        let world = start(2, 1, vec![("web", spec), ("other", global("agent:1"))]);
        let planned = plan(&world, &measure(&world, &[]));
        assert!(planned.moves.is_empty() && planned.staying[0].1.contains(reason), "{reason}: {planned:?}");
    }
}

#[test]
fn a_task_that_may_have_a_volume_of_its_image_is_not_replaced() {
    let world = start(2, 1, vec![("db", replicated("db:1", 2))]);
    let mut reports = measure(&world, &[]);
    for report in reports.values_mut() {
        Arc::make_mut(&mut report.own_volumes).values_mut().for_each(|has_volume| *has_volume = true);
    }
    for (reports, reason) in [(&reports, "its image declares a volume"), (&Memory::new(), "has not reported")]
    {
        let planned = plan(&world, reports);
        assert!(planned.moves.is_empty() && planned.staying[0].1.contains(reason), "{planned:?}");
    }
    let live = Selection { is_live: true, ..Selection::default() };
    assert_eq!(plan_rebalance(&world.state, &reports, &live).moves.len(), 1);
}

#[test]
fn reservations_stay_away_from_free_devices() {
    for (reserved, moves) in [(0, 1), (100, 0)] {
        let spec =
            modify(replicated("web:1", 2), |spec| spec.template.resources.reservations.memory = reserved);
        let mut world = start(1, 1, vec![("web", spec)]);
        // This one has a device.
        world.add_node(4_000_000_000, 1_000);
        assert_eq!(list_moves(&world).len(), moves);
    }
}

#[test]
fn no_move_takes_the_room_that_was_freed_for_an_important_task() {
    let mut world = start(2, 1, vec![("web", replicated("web:1", 2))]);
    let reserve = |priority| {
        modify(replicated("web:1", 1), |spec| {
            spec.template.resources.reservations.memory = 600;
            spec.template.placement.priority = priority;
            spec.template.placement.constraints.extend("node.hostname==node-2".parse());
        })
    };
    let step = list_moves(&world)[0];
    world.apply("batch", vec![("filler", reserve(0))]).unwrap();
    world.run_until_idle();
    world.agents.get_mut(&step.to).unwrap().ignores_stop = true;
    world.apply("bank", vec![("urgent", reserve(10))]).unwrap();
    world.run_for(1_000);
    assert_eq!(list_moves(&world), []);
    let refusal = world.request(Command::RebalanceTask { step }).unwrap_err().to_string();
    assert!(refusal.contains("a more important task waits"), "{refusal}");
}

#[test]
fn a_task_continues_if_its_successor_fails_hangs_or_loses_its_node() {
    type Fault = fn(&mut World, NodeId);
    let faults: [Fault; 3] = [
        |world, node| {
            world.run_agents();
            let now = world.now;
            let agent = world.agents.get_mut(&node).unwrap();
            agent.fail(*agent.tasks.keys().next().unwrap(), now);
        },
        |world, node| {
            world.agents.get_mut(&node).unwrap().connected = false;
            world.run_for(to_millis(MOVE_TIMEOUT) + 1);
            world.agents.get_mut(&node).unwrap().connected = true;
        },
        |world, node| {
            // The orchestrator learns at once that the successor is prepared, and that its node is lost.
            (0..3).for_each(|_| _ = world.run_agents());
            world.deliver_reports();
            world.lose_node(node);
        },
    ];
    for (order, fault) in
        [Order::StartFirst, Order::StopFirst].into_iter().flat_map(|order| faults.map(|fault| (order, fault)))
    {
        let mut world = start(2, 1, vec![("web", web(4, order))]);
        let before = world.running("shop/web");
        let moves = list_moves(&world);
        world.request(Command::RebalanceTask { step: moves[0] }).unwrap();
        fault(&mut world, moves[0].to);
        world.run_for(60_000);
        let results = execute(&mut world, &moves, |_| {});
        assert!(matches!(results[..], [MoveProgress::Failed(_), MoveProgress::Skipped(_)]), "{results:?}");
        assert_eq!((world.running("shop/web"), world.tasks("shop/web").len()), (before, 5));
    }
}

#[test]
fn an_update_a_drain_or_scaling_overtakes_a_move_at_any_moment() {
    let changes: [fn(&mut World, Order); 4] = [
        |world, order| {
            drop(world.apply(
                "shop",
                vec![("web", modify(web(2, order), |spec| spec.template.container.image = "web:2".into()))],
            ));
        },
        |world, _| set_availability(world, [0], Availability::Drained),
        |world, _| set_availability(world, [1], Availability::Drained),
        |world, order| drop(world.apply("shop", vec![("web", web(1, order))])),
    ];
    for order in [Order::StartFirst, Order::StopFirst] {
        for (rounds, (change, replicas)) in
            (0..8).flat_map(|rounds| changes.into_iter().zip([2, 2, 2, 1]).map(move |case| (rounds, case)))
        {
            let mut world = start(2, 1, vec![("web", web(2, order))]);
            world.request(Command::RebalanceTask { step: list_moves(&world)[0] }).unwrap();
            (0..rounds).for_each(|_| _ = world.run_round());
            change(&mut world, order);
            while world.run_round() {
                assert!(
                    order == Order::StopFirst || world.running("shop/web").len() >= replicas,
                    "after {rounds} rounds"
                );
            }
            world.run_until_idle();
            let tasks = world.tasks("shop/web");
            let image = &world.service("shop/web").spec.template.container.image;
            assert_eq!(tasks.iter().filter(|task| !task.is_final()).count(), replicas, "{tasks:?}");
            assert_eq!(world.running_images("shop/web"), vec![image.clone(); replicas]);
        }
    }
}

/// Returns the memory of nodes with 1,000 bytes. Other programs use `foreign`, and a task as much as its
/// image's tag says.
fn measure(world: &World, foreign: &[u64]) -> Memory {
    let read = |(node, foreign): (&NodeId, &u64)| {
        let running = world
            .state
            .tasks()
            .filter(|task| task.node == Some(*node) && task.status.state == TaskState::Running);
        let tasks: BTreeMap<_, u64> = running
            .map(|task| {
                (
                    task.id,
                    world
                        .state
                        .template_of(task)
                        .unwrap()
                        .container
                        .image
                        .split_once(':')
                        .unwrap()
                        .1
                        .parse()
                        .unwrap(),
                )
            })
            .collect();
        let own_volumes = Arc::new(tasks.keys().map(|task| (*task, false)).collect());
        (*node, NodeReport { size: 1_000, used: foreign + tasks.values().sum::<u64>(), tasks, own_volumes })
    };
    world.agents.keys().zip(foreign.iter().chain(std::iter::repeat(&0))).map(read).collect()
}

#[test]
fn the_smallest_sufficient_task_leaves_a_node_that_is_short_of_memory() {
    let services = [("small", "web:20"), ("medium", "web:150"), ("large", "web:400")];
    let world = start(2, 1, services.map(|(name, image)| (name, replicated(image, 1))).into());
    let name_moves = |foreign: [u64; 2]| {
        let moves = plan(&world, &measure(&world, &foreign)).moves.into_iter().map(|(step, _)| step);
        moves
            .map(|step| (world.state.task_name(world.state.task(step.task).unwrap()), step.goal))
            .collect::<Vec<_>>()
    };
    assert_eq!(name_moves([380, 100]), [("shop/medium.1".to_owned(), RebalanceGoal::Memory)]);
    assert_eq!(name_moves([380, 700]), [("shop/small.1".to_owned(), RebalanceGoal::Memory)]);
    assert_eq!(name_moves([380, 790]), [], "no node is filled beyond 80 %");
    assert_eq!(name_moves([0, 790]), [], "not for even numbers either");
    assert!(plan(&world, &measure(&world, &[380, 790])).nodes[0].stays_short);
}

const MINUTE: u64 = 60_000;

fn turn_on(world: &mut World) -> Rebalancer {
    let (id, ca_cert, ca_key) = Default::default();
    world.propose(Command::InitCluster { id, ca_cert, ca_key, tokens: BTreeMap::new() }).unwrap();
    let settings = BalanceSettings { stable_time: Some(Millis(5 * MINUTE)), checks_node_loss: false };
    world.request(Command::SetBalance { settings }).unwrap();
    world.recreate_replica();
    Rebalancer::default()
}

/// Runs the cluster with automatic rebalancing. Returns the seconds at which moves have started.
fn run_automatic(world: &mut World, rebalancer: &mut Rebalancer, minutes: u64, foreign: &[u64]) -> Vec<u64> {
    let mut starts = Vec::new();
    for second in (0..minutes * 60).step_by(10) {
        if rebalancer.is_due(&world.state, world.now)
            && let Some(command) = rebalancer.decide(&world.state, &measure(world, foreign), world.now)
        {
            world.propose(command).unwrap();
            starts.push(second);
        }
        world.run_for(10_000);
    }
    starts
}

#[test]
fn the_cluster_rebalances_slowly_once_the_nodes_are_stable_and_interrupts_no_service() {
    let services = vec![("web", replicated("web:1", 6)), ("db", with_volume(replicated("web:1", 4)))];
    let singles = ["a", "b", "c"].map(|name| (name, replicated("web:1", 1)));
    let mut world = start(3, 2, [services, singles.into()].concat());
    assert!(
        run_automatic(&mut world, &mut Rebalancer::default(), 10, &[]).is_empty(),
        "it is off by default"
    );
    let mut rebalancer = turn_on(&mut world);
    let node = world.node(2);
    for _ in 0..3 {
        assert!(run_automatic(&mut world, &mut rebalancer, 4, &[]).is_empty());
        world.lose_node(node);
        world.return_node(node);
    }
    assert_eq!(run_automatic(&mut world, &mut rebalancer, 120, &[]), [300, 330]);
    assert_eq!((count(&world, "shop/web"), world.state.task_count()), (vec![2, 2, 2], 15));
}

#[test]
fn a_lasting_shortage_of_memory_moves_a_task_that_does_not_come_back_soon() {
    let mut world = start(2, 2, vec![("web", replicated("web:200", 2))]);
    let mut rebalancer = turn_on(&mut world);
    let mut count_moves =
        |minutes, foreign| run_automatic(&mut world, &mut rebalancer, minutes, &[foreign, 0]).len();
    let moves = [(10, 0), (1, 750), (1, 0), (5, 750), (50, 0), (20, 0)]
        .map(|(minutes, foreign)| count_moves(minutes, foreign));
    assert_eq!(moves, [0, 0, 0, 1, 0, 1]);
}

#[test]
fn the_cluster_does_not_repeat_a_failed_move() {
    let mut world = start(2, 1, vec![("web", web(4, Order::StartFirst))]);
    let mut rebalancer = turn_on(&mut world);
    let step = list_moves(&world)[0];
    world.request(Command::RebalanceTask { step }).unwrap();
    world.run_agents();
    let now = world.now;
    let agent = world.agents.get_mut(&step.to).unwrap();
    agent.fail(*agent.tasks.keys().next().unwrap(), now);
    assert!(run_automatic(&mut world, &mut rebalancer, 120, &[]).is_empty());
    world.run_for(24 * 60 * MINUTE);
    assert_eq!(run_automatic(&mut world, &mut rebalancer, 10, &[]).len(), 2);
}

#[test]
fn the_plan_without_a_node_is_what_happens_after_its_loss() {
    let reserve = |bytes, priority| {
        modify(replicated("web:1", 1), |spec| {
            spec.template.resources.reservations.memory = bytes;
            spec.template.placement.priority = priority;
        })
    };
    let first = vec![
        ("agent", global("web:1")),
        ("db", with_volume(replicated("db:1", 1))),
        ("large", reserve(500, 0)),
        ("urgent", reserve(500, 10)),
        ("web", replicated("web:1", 1)),
    ];
    let mut world = start(2, 1, first);
    world.apply("batch", vec![("filler", reserve(600, 0))]).unwrap();
    world.run_until_idle();
    let lost = world.node(0);
    let other = world.node(1);
    let before = world.state.clone();
    let loss = plan_node_loss(&before, &BTreeSet::from([lost])).unwrap();
    let find = |name: &str| {
        let is_meant = |task| before.task_name(before.task(task).unwrap()).starts_with(name);
        loss.tasks.iter().find(|found| is_meant(found.task)).unwrap().fate.clone()
    };
    assert_eq!(
        [find("shop/agent"), find("shop/urgent"), find("shop/web")],
        [Fate::Stops, Fate::Restarts(other), Fate::Restarts(other)]
    );
    assert!(matches!(find("shop/db"), Fate::Stranded(reason) if reason.contains("shop_data")));
    assert_eq!(
        (loss.preempted.len(), &*loss.preempted[0].task, &loss.preempted[0].new_node),
        (1, "batch/filler.1", &None)
    );
    world.lose_node(lost);
    world.run_for(MINUTE);
    for (service, runs) in [("shop/db", 0), ("shop/urgent", 1), ("shop/web", 1), ("batch/filler", 0)] {
        assert_eq!(count(&world, service), [0, runs], "{service}");
    }
    assert_eq!(count(&world, "shop/large")[1] == 1, find("shop/large") == Fate::Restarts(other));
}

//! The budget of a service, which updates, drains, changed labels and rebalancing share. `paced_drains` tests
//! how a drain ends.

use crate::{
    rebalance::list_moves,
    world::{
        World,
        spec::{modify, replicated, with_volume},
    },
};
use std::collections::BTreeMap;
use wharf_leader::orchestrator::{ReconcileQueue, follow_drain};
use wharf_model::{
    Availability, DesiredState, NodeState, Order, RestartCondition, RolloutState, ServiceSpec, TaskState,
    ids::Millis, level::Level,
};
use wharf_replicated::command::Command;

pub const WEB: &str = "shop/web";

pub fn set_availability(world: &mut World, index: usize, availability: Availability) {
    world.request(Command::SetAvailability { node: world.node(index), availability }).unwrap();
}

pub fn drain(world: &mut World, index: usize) {
    world.request(Command::DrainNode { node: world.node(index) }).unwrap();
}

/// Returns a cluster whose stack `shop` runs on the first `used` nodes only.
pub fn start(nodes: usize, used: usize, services: Vec<(&str, ServiceSpec)>) -> World {
    let mut world = World::at_newest_level(nodes);
    (used..nodes).for_each(|index| set_availability(&mut world, index, Availability::Cordoned));
    world.apply("shop", services).unwrap();
    world.run_until_idle();
    (used..nodes).for_each(|index| set_availability(&mut world, index, Availability::Active));
    world.run_until_idle();
    world
}

pub fn count_on(world: &World, service: &str, index: usize) -> usize {
    world.running(service).iter().filter(|task| task.node == Some(world.node(index))).count()
}

/// Runs the cluster without advancing the time. Returns the lowest number of serving replicas of `web`.
pub fn find_fewest(world: &mut World) -> usize {
    let mut fewest = world.running(WEB).len();
    while world.run_round() {
        fewest = fewest.min(world.running(WEB).len());
    }
    fewest
}

pub fn start_first(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| spec.update.order = Order::StartFirst)
}

fn set_label(world: &mut World, index: usize, value: &str) {
    let set = BTreeMap::from([("disk".to_owned(), value.to_owned())]);
    world.request(Command::SetNodeLabels { node: world.node(index), set, remove: Vec::new() }).unwrap();
}

/// Returns a cluster whose replicas have to avoid a label, and are all on the first of two nodes.
fn start_constrained(replicas: u32) -> (World, ServiceSpec) {
    let spec = modify(replicated("web:1", replicas), |spec| {
        spec.template.placement.constraints.push("node.labels.disk!=slow".parse().unwrap());
    });
    (start(2, 1, vec![("web", spec.clone())]), spec)
}

#[test]
fn successors_that_get_their_node_together_are_monitored_one_by_one() {
    let reserve = |spec, memory| modify(spec, |spec| spec.template.resources.reservations.memory = memory);
    let web = |image, memory| {
        let mut spec = reserve(with_volume(replicated(image, 3)), memory);
        spec.update.choose_monitor(Millis(15_000));
        spec
    };
    // The only node has 1,000 bytes of memory.
    let mut world = start(1, 1, vec![("web", web("web:1", 100))]);
    world.apply("other", vec![("web", reserve(replicated("web:1", 1), 700))]).unwrap();
    world.run_until_idle();
    world.apply("shop", vec![("web", web("web:2", 200))]).unwrap();
    world.run_for(1_000);
    assert_eq!(world.tasks(WEB).iter().filter(|task| task.status.state == TaskState::Pending).count(), 3);

    let freed = world.now;
    world.request(Command::RemoveStack { stack: "other".to_owned() }).unwrap();
    world.run_until_idle();
    let running = world.running(WEB);
    let mut starts =
        Vec::from_iter(running.iter().map(|task| task.status.running.unwrap().millis_since(freed)));
    starts.sort_unstable();
    assert_eq!(starts, [0, 15_000, 30_000]);
}

/// Returns a cluster in which three successors have waited for room, and each fits from now on only in place
/// of its predecessor.
fn start_update_without_room(image: &str) -> World {
    let reserve = |spec, memory| modify(spec, |spec| spec.template.resources.reservations.memory = memory);
    let web = |image: &str, memory| {
        let mut spec = reserve(with_volume(replicated(image, 3)), memory);
        spec.update.choose_monitor(Millis(15_000));
        spec
    };
    // The only node has 1,000 bytes of memory.
    let mut world = start(1, 1, vec![("web", web("web:1", 100))]);
    for (stack, memory) in [("large", 600), ("small", 100)] {
        world.apply(stack, vec![("web", reserve(replicated("web:1", 1), memory))]).unwrap();
    }
    world.run_until_idle();
    world.apply("shop", vec![("web", web(image, 110))]).unwrap();
    world.run_for(1_000);
    assert_eq!(world.tasks(WEB).iter().filter(|task| task.status.state == TaskState::Pending).count(), 3);
    world.request(Command::RemoveStack { stack: "small".to_owned() }).unwrap();
    world
}

#[test]
fn successors_that_need_the_room_of_their_predecessors_are_monitored_one_by_one() {
    let mut world = start_update_without_room("web:2");
    let freed = world.now;
    assert_eq!(find_fewest(&mut world), 2);
    assert_eq!(world.running_images(WEB), ["web:2", "web:1", "web:1"]);
    // No event tells the scheduler of the end of the monitoring.
    assert_eq!(world.next_scheduling, Some(freed.plus_millis(15_000)));

    world.run_until_idle();
    let running = world.running(WEB);
    let starts = Vec::from_iter(running.iter().map(|task| task.status.running.unwrap().millis_since(freed)));
    assert_eq!(starts, [0, 15_000, 30_000]);
}

#[test]
fn successors_that_need_the_room_of_their_predecessors_cost_one_replica_if_they_fail() {
    for image in ["failing:2", "missing:2"] {
        let mut world = start_update_without_room(image);
        let before = world.running(WEB);
        for _ in 0..30 {
            // The scheduler may see a failure before the orchestrator has paused the update.
            world.schedule();
            world.run_round();
        }
        world.run_for(60_000);
        assert!(world.service(WEB).is_paused(), "{image}");
        let kept = world.running(WEB).into_iter().filter(|task| before.iter().any(|old| old.id == task.id));
        assert_eq!(kept.count(), 2, "{image}");
    }
}

#[test]
fn a_drain_takes_as_many_replicas_as_the_parallelism_and_ignores_delay_and_monitor() {
    for (parallelism, fewest) in [(1, 11), (3, 9), (0, 8)] {
        let spec = modify(replicated("web:1", 12), |spec| {
            spec.update.parallelism = parallelism;
            spec.update.delay = Millis(60_000);
            spec.update.choose_monitor(Millis(60_000));
        });
        let mut world = start(3, 3, vec![("web", spec)]);
        drain(&mut world, 0);
        assert_eq!(find_fewest(&mut world), fewest, "parallelism {parallelism}");
        assert_eq!((world.running(WEB).len(), count_on(&world, WEB, 0)), (12, 0));
    }
}

#[test]
fn a_drain_that_starts_first_has_one_replica_more_and_none_less() {
    let mut world = start(2, 1, vec![("web", start_first(replicated("web:1", 4)))]);
    drain(&mut world, 0);
    while world.run_round() {
        assert!(world.running(WEB).len() >= 4);
        assert!(world.tasks(WEB).iter().filter(|task| task.is_wanted()).count() <= 5);
    }
    assert_eq!(count_on(&world, WEB, 1), 4);
}

#[test]
fn a_drain_follows_the_settings_of_updates_after_a_rollback() {
    let create = |image| modify(start_first(replicated(image, 2)), |spec| spec.rollback.parallelism = 0);
    let mut world = start(1, 1, vec![("web", create("web:1"))]);
    world.apply("shop", vec![("web", create("web:2"))]).unwrap();
    world.run_until_idle();
    world.request(Command::UndoRollout { service: WEB.parse().unwrap(), to: None }).unwrap();
    world.run_until_idle();
    assert_eq!(world.service(WEB).rollout.as_ref().unwrap().state, RolloutState::RolledBack);
    world.add_node(4_000_000_000, 1_000);
    drain(&mut world, 0);
    assert_eq!((find_fewest(&mut world), count_on(&world, WEB, 1)), (2, 2));
}

#[test]
fn drains_of_several_nodes_share_the_budget_whenever_the_second_begins() {
    for rounds in 0..12 {
        let mut world = start(3, 2, vec![("web", replicated("web:1", 2))]);
        drain(&mut world, 0);
        for _ in 0..rounds {
            world.run_round();
        }
        drain(&mut world, 1);
        assert_eq!(find_fewest(&mut world), 1, "after {rounds} rounds");
        assert_eq!(count_on(&world, WEB, 2), 2);
    }
}

#[test]
fn an_update_and_a_drain_share_the_budget_whenever_the_drain_begins() {
    for rounds in 0..20 {
        let mut world = start(3, 3, vec![("web", replicated("web:1", 6))]);
        world.apply("shop", vec![("web", replicated("web:2", 6))]).unwrap();
        for _ in 0..rounds {
            world.run_round();
        }
        drain(&mut world, rounds % 3);
        assert_eq!(find_fewest(&mut world), 5, "after {rounds} rounds");
        world.run_until_idle();
        assert_eq!(world.running_images(WEB), ["web:2"; 6]);
        assert_eq!(count_on(&world, WEB, rounds % 3), 0);
    }
}

#[test]
fn the_delay_of_an_update_does_not_hold_a_drain() {
    let create = |image| modify(replicated(image, 6), |spec| spec.update.delay = Millis(3_600_000));
    let mut world = start(3, 3, vec![("web", create("web:1"))]);
    world.apply("shop", vec![("web", create("web:2"))]).unwrap();
    find_fewest(&mut world);
    drain(&mut world, 1);
    assert_eq!(find_fewest(&mut world), 5);
    assert!(follow_drain(&world.state, world.node(1), world.now).is_done());
}

#[test]
fn a_changed_label_takes_one_replica_at_a_time() {
    let (mut world, _) = start_constrained(4);
    set_label(&mut world, 0, "slow");
    assert_eq!((find_fewest(&mut world), count_on(&world, WEB, 1)), (3, 4));
    // The successors that have waited for a node beyond their deadline all get one together.
    set_label(&mut world, 1, "slow");
    assert_eq!(find_fewest(&mut world), 4);
    world.run_for(3_600_000);
    set_label(&mut world, 0, "fast");
    assert_eq!((find_fewest(&mut world), count_on(&world, WEB, 0)), (3, 4));
}

#[test]
fn a_changed_label_takes_one_replica_at_a_time_while_an_update_is_paused() {
    let (mut world, spec) = start_constrained(4);
    let broken = modify(spec, |spec| spec.template.container.image = "missing:2".to_owned());
    world.apply("shop", vec![("web", broken)]).unwrap();
    world.run_for(60_000);
    assert!(world.service(WEB).is_paused());
    set_label(&mut world, 0, "slow");
    assert_eq!((find_fewest(&mut world), count_on(&world, WEB, 1)), (3, 4));
    assert_eq!(world.running_images(WEB), ["web:1"; 4]);
}

#[test]
fn a_rebalancing_and_a_drain_share_the_budget() {
    let mut world = start(3, 2, vec![("web", replicated("web:1", 6))]);
    let step = list_moves(&world)[0];
    let is_from_first = world.state.task(step.task).unwrap().node == Some(world.node(0));
    world.request(Command::RebalanceTask { step }).unwrap();
    drain(&mut world, usize::from(is_from_first));
    assert_eq!((find_fewest(&mut world), world.running(WEB).len()), (5, 6));
}

#[test]
fn tasks_that_do_not_serve_or_get_no_successor_go_at_once() {
    let once =
        modify(replicated("once:1", 3), |spec| spec.template.restart.condition = RestartCondition::None);
    let mut world = start(2, 1, vec![("web", replicated("unhealthy:1", 3)), ("once", once)]);
    drain(&mut world, 0);
    world.run_leader();
    let mut tasks = world.tasks(WEB).into_iter().chain(world.tasks("shop/once"));
    assert!(!tasks.any(|task| task.is_wanted() && task.node == Some(world.node(0))));
    find_fewest(&mut world);
    assert!(follow_drain(&world.state, world.node(0), world.now).is_done());
}

#[test]
fn a_lost_node_a_shutdown_and_a_hurried_drain_do_not_wait_for_the_budget() {
    let events: [fn(&mut World); 3] = [
        |world| world.lose_node(world.node(0)),
        |world| {
            let node = world.node(0);
            let mut description = (*world.state.node(node).unwrap().description).clone();
            description.shutting_down = true;
            "its machine shuts down".clone_into(&mut description.trouble);
            world.propose(Command::DescribeNode { node, description }).unwrap();
        },
        |world| set_availability(world, 0, Availability::Drained),
    ];
    for event in events {
        let mut world = start(2, 1, vec![("web", replicated("web:1", 4))]);
        drain(&mut world, 0);
        world.run_round();
        event(&mut world);
        world.run_leader();
        assert_eq!(world.running(WEB).len(), 0);
        find_fewest(&mut world);
        assert_eq!(count_on(&world, WEB, 1), 4);
    }
}

#[test]
fn new_leaders_keep_the_budget() {
    let mut world = start(2, 1, vec![("web", replicated("web:1", 4))]);
    drain(&mut world, 0);
    while world.run_round() {
        world.recreate_replica();
        world.queue = ReconcileQueue::with_all_services();
        assert!(world.running(WEB).len() >= 3);
    }
    assert_eq!(count_on(&world, WEB, 1), 4);
}

#[test]
fn a_drain_waits_for_nodes_that_look_for_a_new_leader() {
    let mut world = start(2, 1, vec![("web", replicated("web:1", 4))]);
    world.now = world.now.plus_millis(1_000);
    world.set_node(world.node(1), NodeState::Unknown);
    drain(&mut world, 0);
    assert_eq!(find_fewest(&mut world), 4);
    world.set_node(world.node(1), NodeState::Ready);
    assert_eq!((find_fewest(&mut world), count_on(&world, WEB, 1)), (3, 4));
}

#[test]
fn activating_a_node_ends_its_drain_at_any_point() {
    for rounds in 0..12 {
        let mut world = start(2, 1, vec![("web", replicated("web:1", 4))]);
        drain(&mut world, 0);
        for _ in 0..rounds {
            world.run_round();
        }
        let left = count_on(&world, WEB, 0);
        set_availability(&mut world, 0, Availability::Active);
        assert!(find_fewest(&mut world) >= 3);
        assert_eq!(count_on(&world, WEB, 0), left, "after {rounds} rounds");
        let wanted = world.tasks(WEB).into_iter().filter(|task| task.desired <= DesiredState::Running);
        assert_eq!(wanted.map(|task| task.status.state).collect::<Vec<_>>(), [TaskState::Running; 4]);
    }
}

#[test]
fn a_paced_drain_needs_the_ninth_level() {
    let mut world = World::with_nodes(2);
    world.propose(Command::RaiseLevel { to: Level::EIGHTH }).unwrap();
    let node = world.node(0);
    assert_eq!(Command::DrainNode { node }.level(), Level::NINTH);
    set_availability(&mut world, 0, Availability::Drained);
    assert_eq!(world.state.node(node).unwrap().drain, None);
}

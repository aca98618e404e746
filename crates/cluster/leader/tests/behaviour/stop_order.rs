//! Stop order of services: a service stops before the services that it depends on. Also compares placements
//! of such services with their preview. The tests run in a simulated cluster (`World`).

use crate::world::{
    World,
    spec::{job, modify, replicated},
};
use proptest::prelude::*;
use std::collections::BTreeSet;
use wharf_leader::preview::preview;
use wharf_model::{
    Availability, Condition, Dependency, DesiredState, RestartCondition, ServiceName, ServiceSpec, Slot,
    StackSpec, TaskState,
    ids::{Millis, NodeId, ServiceId, Timestamp},
};
use wharf_replicated::command::Command;

/// Time in milliseconds that a task has after its grace period to report its end. Then its dependencies stop
/// without waiting for it.
const EXTRA_STOP_TIME: u64 = 5_000;

/// Returns the spec with dependencies and a grace period of 10 s.
fn add_dependencies(spec: ServiceSpec, others: &[(&str, Condition)]) -> ServiceSpec {
    modify(spec, |spec| {
        spec.template.container.stop_grace_period = Millis(10_000);
        spec.depends_on.extend(others.iter().map(|(name, condition)| {
            let dependency = Dependency { condition: *condition, required: true, restart: false };
            ((*name).to_owned(), dependency)
        }));
    })
}

/// Starts a stack in which `web` depends on `api`, and `api` on `db`.
fn start_shop(world: &mut World) -> [ServiceId; 3] {
    let healthy = |name| [(name, Condition::Healthy)];
    let services = vec![
        ("api", add_dependencies(replicated("api:1", 2), &healthy("db"))),
        ("db", add_dependencies(replicated("db:1", 1), &[])),
        ("web", add_dependencies(replicated("web:1", 2), &healthy("api"))),
    ];
    world.apply("shop", services).unwrap();
    world.run_until_idle();
    ["shop/web", "shop/api", "shop/db"].map(|name| {
        assert!(!world.running(name).is_empty());
        world.service(name).id
    })
}

/// Returns true if a container of the service runs on one of the nodes.
fn is_running(world: &World, service: ServiceId, nodes: &BTreeSet<NodeId>) -> bool {
    let agents = world.agents.values().filter(|agent| nodes.contains(&agent.node));
    agents.flat_map(|agent| &agent.tasks).any(|(id, state)| {
        let is_active = matches!(state, TaskState::Starting | TaskState::Running);
        is_active && world.state.task(*id).is_some_and(|task| task.service == service)
    })
}

/// Runs until idle and checks that the services stop in the given order.
fn check_stop_order(world: &mut World, services: [ServiceId; 3], nodes: &BTreeSet<NodeId>) {
    while world.run_round() {
        let running = services.map(|service| is_running(world, service, nodes));
        // False comes before true: `web` has to stop first and `db` last.
        assert!(running.is_sorted(), "web, api and db are running: {running:?}");
    }
}

#[test]
fn a_removed_stack_stops_dependents_first() {
    let mut world = World::at_newest_level(3);
    let services = start_shop(&mut world);
    let nodes = world.agents.keys().copied().collect();
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    check_stop_order(&mut world, services, &nodes);
    assert_eq!(world.state.services().count(), 0);
}

#[test]
fn a_drained_node_stops_dependents_first() {
    let mut world = World::at_newest_level(2);
    // All tasks run on `full`, because the other node is cordoned when the stack starts.
    let full = world.node(0);
    let other = world.node(1);
    let set = |world: &mut World, node, availability| {
        world.request(Command::SetAvailability { node, availability }).unwrap();
    };
    set(&mut world, other, Availability::Cordoned);
    let services = start_shop(&mut world);
    set(&mut world, other, Availability::Active);
    set(&mut world, full, Availability::Drained);
    check_stop_order(&mut world, services, &BTreeSet::from([full]));
    for name in ["shop/web", "shop/api", "shop/db"] {
        assert!(world.running(name).iter().all(|task| task.node == Some(other)), "{name}");
        assert!(!world.running(name).is_empty(), "{name}");
    }
}

#[test]
fn a_dependent_that_does_not_stop_delays_others_only_for_its_grace_period() {
    for drain in [false, true] {
        let mut world = World::at_newest_level(1);
        let [_, api, db] = start_shop(&mut world);
        let node = world.node(0);
        world.agents.get_mut(&node).unwrap().ignores_stop = true;
        world
            .request(if drain {
                Command::SetAvailability { node, availability: Availability::Drained }
            } else {
                Command::RemoveStack { stack: "shop".to_owned() }
            })
            .unwrap();
        let is_stopping = |world: &World, service| {
            world.state.tasks_of(service).any(|task| task.desired > DesiredState::Running)
        };
        world.run_for(10_000 + EXTRA_STOP_TIME - 1);
        assert!(!is_stopping(&world, api) && !is_stopping(&world, db));
        world.run_for(1);
        assert!(is_stopping(&world, api) && !is_stopping(&world, db));
        world.run_for(10_000 + EXTRA_STOP_TIME - 1);
        assert!(!is_stopping(&world, db));
        world.run_for(1);
        assert!(is_stopping(&world, db));
        world.agents.get_mut(&node).unwrap().ignores_stop = false;
        world.run_until_idle();
        assert!(world.agents[&node].tasks.values().all(|state| state.is_final()));
    }
}

#[test]
fn dependents_on_a_lost_node_do_not_delay_others() {
    let mut world = World::at_newest_level(2);
    let lost = world.node(0);
    let cordon = |node| Command::SetAvailability { node, availability: Availability::Cordoned };
    let healthy = [("db", Condition::Healthy)];
    world.request(cordon(lost)).unwrap();
    world.apply("shop", vec![("db", add_dependencies(replicated("db:1", 1), &[]))]).unwrap();
    world.run_until_idle();
    let active = Command::SetAvailability { node: lost, availability: Availability::Active };
    world.request(active).unwrap();
    world.request(cordon(world.node(1))).unwrap();
    let both = vec![
        ("db", add_dependencies(replicated("db:1", 1), &[])),
        ("web", add_dependencies(replicated("web:1", 1), &healthy)),
    ];
    world.apply("shop", both).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/web")[0].node, Some(lost));
    let db = world.service("shop/db").id;
    world.agents.get_mut(&lost).unwrap().connected = false;
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_for(1_000);
    // The node is not declared down yet, so `db` keeps running until `web` has stopped there.
    assert!(
        world.state.tasks_of(db).all(|task| task.desired == DesiredState::Running),
        "the node is not yet declared down"
    );
    world.lose_node(lost);
    world.run_for(1_000);
    // A task on a lost node delays no others, so `db` has stopped and is deleted.
    assert!(world.state.service(db).is_none(), "the service is deleted");
}

#[derive(Clone, Debug)]
struct RandomService {
    replicas: u32,
    memory: u64,
    is_job: bool,
    /// Indices of earlier services that it depends on. The second field selects the condition `Started`
    /// instead of `Healthy`.
    dependencies: Vec<(usize, bool)>,
}

fn create_name(index: usize) -> String {
    // The alphabetical order differs from the order of dependencies.
    format!("{}{index}", ["m", "c", "x", "a", "p", "f", "k"][index % 7])
}

fn create_stack(random: &[RandomService]) -> StackSpec {
    let services = random.iter().enumerate().map(|(index, service)| {
        let spec = if service.is_job {
            modify(job("job:1", service.replicas, 0), |spec| {
                spec.template.restart.condition = RestartCondition::OnFailure;
            })
        } else {
            replicated("web:1", service.replicas)
        };
        // A service depends only on earlier services, so the first has no dependencies.
        let dependencies = if index > 0 { &service.dependencies[..] } else { &[] };
        let others = dependencies.iter().map(|(other, started)| {
            let other = other % index.max(1);
            let condition = match (random[other].is_job, started) {
                (true, _) => Condition::Completed,
                (false, true) => Condition::Started,
                (false, false) => Condition::Healthy,
            };
            (create_name(other), condition)
        });
        let others: Vec<(String, Condition)> = others.collect();
        let others: Vec<(&str, Condition)> =
            others.iter().map(|(name, condition)| (name.as_str(), *condition)).collect();
        (
            create_name(index),
            modify(add_dependencies(spec, &others), |spec| {
                spec.template.resources.reservations.memory = service.memory;
            }),
        )
    });
    StackSpec { name: "shop".to_owned(), services: services.collect(), ..StackSpec::default() }
}

fn random_service() -> impl Strategy<Value = RandomService> {
    let dependencies = prop::collection::vec((0_usize..6, any::<bool>()), 0..3);
    (1_u32..4, prop::sample::select(vec![0, 0, 10, 30]), prop::bool::weighted(0.25), dependencies).prop_map(
        |(replicas, memory, is_job, dependencies)| RandomService { replicas, memory, is_job, dependencies },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// Runs the agents in random order, so that services start in any order that their dependencies allow.
    #[test]
    fn placements_match_the_preview_and_dependents_stop_first(
        services in prop::collection::vec(random_service(), 2..7),
        agent_order in prop::collection::vec(0_usize..4, 0..200),
    ) {
        let mut world = World::at_newest_level(4);
        world.apply("other", vec![("web", replicated("web:1", 3))]).unwrap();
        world.run_until_idle();
        let spec = create_stack(&services);
        let planned: BTreeSet<(ServiceName, Slot, NodeId)> = preview(&world.state, &spec).unwrap().placements
            .into_iter().map(|task| (task.service, task.slot, task.node)).collect();
        world.request(Command::ApplyStack { spec: spec.clone(), expected_version: None }).unwrap();
        for index in agent_order {
            world.run_leader();
            let node = world.node(index);
            let agent = world.agents.get_mut(&node).unwrap();
            agent.receive_assignment(&world.state);
            // `true` lets images with certain names fail, but this test uses none of them.
            agent.step(world.now, true);
            world.deliver_reports();
            world.now = Timestamp(world.now.0 + 10);
        }
        world.run_until_idle();
        let actual = world.state.services_of("shop").flat_map(|service| {
            let tasks = world.state.tasks_of(service.id);
            tasks.map(|task| (service.name.clone(), task.slot, task.node.unwrap()))
        });
        prop_assert_eq!(planned, actual.collect::<BTreeSet<_>>());

        let dependencies: Vec<(ServiceId, ServiceId)> = world.state.services_of("shop").flat_map(|service| {
            let others = service.spec.depends_on.keys().map(|name| ServiceName::new("shop", name));
            others.map(|other| (service.id, world.state.service_named(&other).unwrap().id)).collect::<Vec<_>>()
        }).collect();
        let nodes = world.agents.keys().copied().collect();
        // Only dependencies that are running now can stop too early. Completed jobs are not.
        let running: BTreeSet<ServiceId> = dependencies.iter().map(|(_, other)| *other)
            .filter(|service| is_running(&world, *service, &nodes)).collect();
        world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
        while world.run_round() {
            for (service, other) in dependencies.iter().filter(|(_, other)| running.contains(other)) {
                prop_assert!(!is_running(&world, *service, &nodes) || is_running(&world, *other, &nodes));
            }
        }
        prop_assert_eq!(world.state.services_of("shop").count(), 0);
        prop_assert!(world.state.removing_services_in(&"shop".into()).next().is_none());
    }
}

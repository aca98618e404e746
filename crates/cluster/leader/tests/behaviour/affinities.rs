//! Services that are near or far from others.

use crate::{
    access::refuse,
    world::{
        World,
        spec::{modify, replicated, with_volume},
    },
};
use std::collections::BTreeSet;
use wharf_leader::preview::preview;
use wharf_model::{
    Affinity, Availability, Condition, Dependency, Distance, ServiceSpec, StackSpec, StopReason,
    ids::{NodeId, TaskId},
};
use wharf_replicated::command::Command;

fn with_rule(replicas: u32, distance: Distance, other: &str, required: bool) -> ServiceSpec {
    let rule = Affinity::new(distance, other, required);
    modify(replicated("web:1", replicas), |spec| spec.template.placement.affinities.push(rule))
}

fn on_node(spec: ServiceSpec, name: &str) -> ServiceSpec {
    let constraint = format!("node.hostname=={name}").parse().unwrap();
    modify(spec, |spec| spec.template.placement.constraints.push(constraint))
}

fn create_stack(services: &[(&str, &ServiceSpec)]) -> StackSpec {
    let services = services.iter().map(|(name, spec)| ((*name).to_owned(), (*spec).clone())).collect();
    StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() }
}

fn deploy(world: &mut World, services: &[(&str, &ServiceSpec)]) {
    world.request(Command::ApplyStack { spec: create_stack(services), expected_version: None }).unwrap();
    world.run_until_idle();
}

fn list_nodes(world: &World, service: &str) -> BTreeSet<NodeId> {
    world.running(service).iter().filter_map(|task| task.node).collect()
}

fn list_ids(world: &World, service: &str) -> Vec<TaskId> {
    world.running(service).iter().map(|task| task.id).collect()
}

#[test]
fn a_task_goes_to_its_neighbour_stays_through_its_restarts_and_follows_it() {
    let mut world = World::at_newest_level(3);
    let app = with_rule(2, Distance::Near, "cache", true);
    let cache = replicated("cache:1", 1);
    let services = [("app", &app), ("cache", &cache)];
    let planned = preview(&world.state, &create_stack(&services)).unwrap();
    deploy(&mut world, &services);
    let nodes = list_nodes(&world, "shop/cache");
    let tasks = list_ids(&world, "shop/app");
    assert_eq!((list_nodes(&world, "shop/app"), tasks.len()), (nodes.clone(), 2));
    assert_eq!(BTreeSet::from_iter(planned.placements.iter().map(|task| task.node)), nodes);
    world.recreate_replica();

    // The other nodes are emptier, but the cache returns to its neighbours.
    let node = *nodes.first().unwrap();
    let task = list_ids(&world, "shop/cache")[0];
    let now = world.now;
    world.agents.get_mut(&node).unwrap().fail(task, now);
    world.run_until_idle();
    deploy(&mut world, &[("app", &app), ("cache", &replicated("cache:2", 1))]);
    assert_eq!((list_nodes(&world, "shop/cache"), list_ids(&world, "shop/app")), (nodes, tasks));

    deploy(&mut world, &[("app", &app), ("cache", &on_node(cache.clone(), "node-3"))]);
    assert_eq!(list_nodes(&world, "shop/app"), BTreeSet::from([world.node(2)]));
    assert_eq!(world.tasks("shop/app")[0].stop_reason, Some(StopReason::Misplaced));
}

#[test]
fn without_its_neighbour_a_task_continues_and_a_new_one_says_why_it_waits() {
    let mut world = World::at_newest_level(2);
    deploy(
        &mut world,
        &[("app", &with_rule(1, Distance::Near, "cache", true)), ("cache", &replicated("cache:1", 1))],
    );
    let tasks = list_ids(&world, "shop/app");
    deploy(&mut world, &[("app", &with_rule(2, Distance::Near, "cache", true))]);
    assert_eq!(list_ids(&world, "shop/app"), tasks);
    assert_eq!(
        world.unplaced_reason("shop/app"),
        "2 of 2 nodes: no task of shop/cache (affinity near: cache)"
    );
}

#[test]
fn services_that_must_be_far_apart_share_the_nodes_in_any_order() {
    let dependency = Dependency { condition: Condition::Healthy, required: true, restart: false };
    for (name, waits) in [("app", false), ("web", false), ("app", true), ("web", true)] {
        for (own, others) in [(3, 1), (1, 3), (3, 3)] {
            let mut world = World::at_newest_level(3);
            let mut spec = with_rule(own, Distance::Far, "db", true);
            spec.depends_on.extend(waits.then(|| ("db".to_owned(), dependency)));
            deploy(&mut world, &[(name, &spec), ("db", &replicated("db:1", others))]);
            let service = format!("shop/{name}");
            let case = format!("{name} {waits} {own} {others}");
            let counts = (world.running(&service).len(), world.running("shop/db").len());
            assert_eq!(counts, (own as usize, others as usize), "{case}");
            assert!(list_nodes(&world, &service).is_disjoint(&list_nodes(&world, "shop/db")), "{case}");
        }
    }
}

#[test]
fn a_new_rule_moves_only_the_tasks_that_break_it_and_none_without_a_place() {
    let mut world = World::at_newest_level(2);
    let db = on_node(replicated("db:1", 1), "node-1");
    deploy(&mut world, &[("db", &db), ("web", &replicated("web:1", 2))]);
    let node = world.node(1);
    let before = world.running("shop/web");
    world.request(Command::SetAvailability { node, availability: Availability::Cordoned }).unwrap();
    deploy(&mut world, &[("db", &db), ("web", &with_rule(2, Distance::Far, "db", true))]);
    assert_eq!(world.running("shop/web"), before);
    assert!(world.unplaced_reason("shop/web").contains("has a task of shop/db (affinity far: db)"));

    world.request(Command::SetAvailability { node, availability: Availability::Active }).unwrap();
    world.run_until_idle();
    assert_eq!(list_nodes(&world, "shop/web"), BTreeSet::from([node]));
    let kept = before.iter().find(|task| task.node == Some(node)).unwrap();
    assert!(list_ids(&world, "shop/web").contains(&kept.id));
}

#[test]
fn the_other_service_heeds_the_rule_unless_it_has_data_or_another_stack() {
    let db = on_node(replicated("db:1", 1), "node-1");
    let start = |other: &str| {
        let mut world = World::at_newest_level(2);
        let web = with_rule(2, Distance::Far, other, true);
        deploy(&mut world, &[("web", &web)]);
        (world, web)
    };
    let (mut world, web) = start("db");
    deploy(&mut world, &[("web", &web), ("db", &db)]);
    assert!(world.unplaced_reason("shop/db").contains("has a task of shop/web (its affinity far: db)"));

    let (mut world, web) = start("db");
    deploy(&mut world, &[("web", &web), ("db", &with_volume(db.clone()))]);
    assert_eq!(list_nodes(&world, "shop/db"), BTreeSet::from([world.node(0)]));
    assert_eq!(list_nodes(&world, "shop/web"), BTreeSet::from([world.node(1)]));

    let (mut world, web) = start("blog/db");
    world.apply("blog", vec![("db", db)]).unwrap();
    world.run_until_idle();
    assert_eq!((world.running("blog/db").len(), world.tasks("shop/web").len()), (1, 2));
    let apply = Command::ApplyStack { spec: create_stack(&[("web", &web)]), expected_version: None };
    assert!(refuse(&world, &apply).contains("needs the role view:blog"));
}

#[test]
fn preferences_choose_among_the_nodes_and_never_keep_a_task_waiting() {
    let mut world = World::at_newest_level(3);
    let db = replicated("db:1", 1);
    let near = with_rule(2, Distance::Near, "db", false);
    let far = with_rule(4, Distance::Far, "db", false);
    deploy(
        &mut world,
        &[("a", &near), ("b", &far), ("db", &db), ("c", &with_rule(1, Distance::Near, "none", false))],
    );
    let nodes = list_nodes(&world, "shop/db");
    assert_eq!(list_nodes(&world, "shop/a"), nodes);
    assert!(list_nodes(&world, "shop/b").is_disjoint(&nodes));
    assert_eq!((list_nodes(&world, "shop/b").len(), world.running("shop/c").len()), (2, 1));

    let mut world = World::at_newest_level(1);
    deploy(&mut world, &[("b", &far), ("db", &db)]);
    assert_eq!(world.running("shop/b").len(), 4);
}

#[test]
fn services_that_chase_each_other_come_to_rest() {
    for distance in [Distance::Near, Distance::Far] {
        let mut world = World::at_newest_level(3);
        for stack in ["blog", "shop"] {
            world.apply(stack, vec![("web", replicated("web:1", 1))]).unwrap();
        }
        world.run_until_idle();
        world.apply("blog", vec![("web", with_rule(1, Distance::Near, "shop/web", true))]).unwrap();
        deploy(&mut world, &[("web", &with_rule(1, distance, "blog/web", true))]);
        for name in ["blog/web", "shop/web"] {
            assert!(
                world.running(name).len() == 1 && world.tasks(name).len() <= 3,
                "{:#?}",
                world.tasks(name)
            );
        }
    }
}

#[test]
fn an_important_service_displaces_one_that_it_must_be_far_from() {
    let mut world = World::at_newest_level(1);
    let other = replicated("web:1", 1);
    deploy(&mut world, &[("other", &other)]);
    let important =
        modify(with_rule(1, Distance::Far, "other", true), |spec| spec.template.placement.priority = 1);
    deploy(&mut world, &[("other", &other), ("web", &important)]);
    assert_eq!((world.running("shop/web").len(), world.running("shop/other").len()), (1, 0));
}

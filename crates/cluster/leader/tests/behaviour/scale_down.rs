//! The replicas that go when a service is scaled down.

use crate::{
    placement::set_label,
    world::{
        World,
        spec::{modify, replicated, volume_mount},
    },
};
use std::collections::BTreeSet;
use wharf_leader::preview::{describe_scale_down, preview};
use wharf_model::{
    Affinity, Availability, DataFinding, Distance, NodeState, Preference, ServiceSpec, StackSpec, Strategy,
    ids::NodeId,
};
use wharf_replicated::command::Command;

const WEB: &str = "shop/web";

/// Returns a cluster with two nodes in the north, and one in the south.
pub fn create_zones() -> World {
    let mut world = World::at_newest_level(3);
    for (index, zone) in ["north", "north", "south"].into_iter().enumerate() {
        set_label(&mut world, index, "zone", zone);
    }
    world
}

pub fn spread_over_zones(spec: ServiceSpec) -> ServiceSpec {
    let preference = Preference { spread: "node.labels.zone".parse().expect("it is a property") };
    modify(spec, |spec| spec.template.placement.preferences.push(preference))
}

pub fn with_own_volumes(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| spec.template.container.mounts.push(volume_mount("data-{{.Task.Slot}}")))
}

pub fn set_availability(world: &mut World, index: usize, availability: Availability) {
    world
        .request(Command::SetAvailability { node: world.node(index), availability })
        .expect("the node exists");
}

pub fn deploy(world: &mut World, spec: ServiceSpec) {
    world.apply("shop", vec![("web", spec)]).expect("the spec is valid");
    world.run_for(60_000);
}

fn create_scaling(replicas: u32) -> Command {
    Command::ScaleServices { replicas: vec![(WEB.parse().expect("it is a name"), replicas)] }
}

pub fn scale(world: &mut World, replicas: u32) {
    world.request(create_scaling(replicas)).expect("the service exists");
    world.run_for(60_000);
}

/// Returns the indexes of the nodes of the running tasks, by slot.
pub fn list_nodes(world: &World, service: &str) -> Vec<usize> {
    let find = |node: NodeId| world.agents.keys().position(|other| *other == node);
    world.running(service).iter().filter_map(|task| find(task.node?)).collect()
}

fn silence(world: &mut World, index: usize) {
    let node = world.node(index);
    world.agents.get_mut(&node).expect("the node exists").connected = false;
    world.set_node(node, NodeState::Unknown);
}

fn numbered(replicas: u32) -> ServiceSpec {
    modify(replicated("web:1", replicas), |spec| {
        spec.template.container.environment.insert("ID".to_owned(), "{{.Task.Slot}}".to_owned());
    })
}

#[test]
fn each_zone_keeps_a_replica_and_the_plan_names_the_one_that_goes() {
    let mut world = create_zones();
    set_availability(&mut world, 2, Availability::Cordoned);
    deploy(&mut world, spread_over_zones(replicated("web:1", 2)));
    set_availability(&mut world, 2, Availability::Active);
    scale(&mut world, 3);
    assert_eq!(list_nodes(&world, WEB), [0, 1, 2]);

    let expected = "scaling down removes shop/web.2 on node-2";
    assert_eq!(describe_scale_down(&world.state, &create_scaling(2))[0].text, expected);
    let services = [("web".to_owned(), spread_over_zones(replicated("web:1", 2)))].into();
    let plan =
        preview(&world.state, &StackSpec { name: "shop".to_owned(), services, ..StackSpec::default() });
    assert!(plan.unwrap().notes.iter().any(|note| note.text == expected));
    scale(&mut world, 2);
    assert_eq!(list_nodes(&world, WEB), [0, 2]);
}

#[test]
fn replicas_that_do_not_answer_go_first() {
    let mut world = World::at_newest_level(3);
    deploy(&mut world, replicated("web:1", 3));
    silence(&mut world, 0);
    silence(&mut world, 1);
    scale(&mut world, 1);
    assert_eq!(list_nodes(&world, WEB), [2]);
}

#[test]
fn the_first_slot_stays_also_on_the_busier_node() {
    let mut world = World::at_newest_level(2);
    set_availability(&mut world, 1, Availability::Drained);
    world.apply("shop", vec![("web", replicated("web:1", 1)), ("db", replicated("db:1", 3))]).unwrap();
    world.run_for(60_000);
    set_availability(&mut world, 1, Availability::Active);
    scale(&mut world, 2);
    assert_eq!(list_nodes(&world, WEB), [0, 1]);
    scale(&mut world, 1);
    assert_eq!(list_nodes(&world, WEB), [0]);
}

#[test]
fn a_packed_service_stays_packed() {
    let mut world = World::at_newest_level(2);
    deploy(
        &mut world,
        modify(replicated("web:1", 4), |spec| {
            spec.template.placement.strategy = Strategy::Binpack;
            spec.template.resources.reservations.memory = 300;
        }),
    );
    assert_eq!(list_nodes(&world, WEB), [0, 0, 0, 1]);
    scale(&mut world, 2);
    assert_eq!(list_nodes(&world, WEB), [0, 0]);
}

#[test]
fn the_remaining_replicas_keep_their_affinities_and_those_of_others() {
    let near = |spec, other, required| {
        modify(spec, |spec| {
            spec.template.placement.affinities.push(Affinity::new(Distance::Near, other, required));
        })
    };
    let pinned = modify(replicated("cache:1", 1), |spec| {
        spec.template.placement.constraints.push("node.hostname==node-3".parse().unwrap());
    });
    let web = replicated("web:1", 3);
    for (web, cache) in [
        (near(web.clone(), "cache", false), pinned.clone()),
        (web.clone(), near(pinned.clone(), "web", false)),
        (web, near(pinned, "web", true)),
    ] {
        let mut world = World::at_newest_level(3);
        deploy(&mut world, web.clone());
        world.apply("shop", vec![("web", web), ("cache", cache)]).unwrap();
        world.run_for(60_000);
        scale(&mut world, 1);
        assert_eq!((list_nodes(&world, WEB), list_nodes(&world, "shop/cache")), (vec![2], vec![2]));
    }
}

#[test]
fn slots_with_an_identity_go_from_the_highest_number() {
    for spec in [numbered(2), with_own_volumes(replicated("db:1", 2))] {
        let mut world = World::at_newest_level(2);
        set_availability(&mut world, 1, Availability::Cordoned);
        deploy(&mut world, spec);
        set_availability(&mut world, 1, Availability::Active);
        scale(&mut world, 3);
        assert_eq!(list_nodes(&world, WEB), [0, 0, 1]);
        scale(&mut world, 2);
        assert_eq!(world.running_slots(WEB), [1, 2]);
    }
}

#[test]
fn slots_without_data_go_before_those_with_it() {
    let mut world = World::at_newest_level(3);
    let findings = [DataFinding::Written, DataFinding::Unwritten, DataFinding::Written];
    for (agent, finding) in world.agents.values_mut().zip(findings) {
        agent.finding = Some(finding);
    }
    deploy(&mut world, with_own_volumes(replicated("db:1", 3)));
    scale(&mut world, 2);
    assert_eq!(world.running_slots(WEB), [1, 3]);
}

#[test]
fn the_last_serving_replica_goes_for_the_data_of_another_slot_but_not_for_its_number() {
    for (spec, remaining) in [(numbered(3), 3), (with_own_volumes(replicated("db:1", 3)), 1)] {
        let mut world = World::at_newest_level(3);
        deploy(&mut world, spec);
        silence(&mut world, 0);
        silence(&mut world, 1);
        scale(&mut world, 1);
        assert_eq!(world.running_slots(WEB), [remaining]);
    }
}

#[test]
fn many_replicas_stay_evenly_spread() {
    let mut world = World::at_newest_level(10);
    deploy(&mut world, replicated("web:1", 200));
    let note = describe_scale_down(&world.state, &create_scaling(10)).remove(0);
    assert!(note.text.ends_with(" and 170 more"), "{note:?}");
    scale(&mut world, 10);
    assert_eq!(BTreeSet::from_iter(list_nodes(&world, WEB)).len(), 10);
}

//! The cost of a plan grows with the size of the stack, and a plan ends when nobody waits for it.

use crate::world::{
    World,
    spec::{host_port, replicated},
};
use std::{cell::Cell, collections::BTreeSet};
use wharf_leader::preview::{Preview, preview, preview_command};
use wharf_model::{Condition, Dependency, Port, PortMode, ServiceSpec, StackSpec};
use wharf_replicated::command::Command;

fn create_stack(count: usize, change: impl Fn(usize, &mut ServiceSpec)) -> StackSpec {
    let mut stack = StackSpec { name: "shop".to_owned(), ..StackSpec::default() };
    for number in 0..count {
        let mut service = replicated("web:1", 1);
        change(number, &mut service);
        stack.services.insert(format!("s{number}"), service);
    }
    stack
}

fn create_chain(count: usize) -> StackSpec {
    let dependency = Dependency { condition: Condition::Started, required: true, restart: false };
    create_stack(count, |number, service| {
        service.depends_on.extend(number.checked_sub(1).map(|previous| (format!("s{previous}"), dependency)));
    })
}

/// Returns a plan, and the number of its rounds. It is abandoned after `limit` rounds.
fn count_rounds(world: &World, spec: &StackSpec, limit: usize) -> (Option<Preview>, usize) {
    let rounds = Cell::new(0);
    let is_abandoned = || rounds.replace(rounds.get() + 1) >= limit;
    let create = |spec| Command::ApplyStack { spec, expected_version: None };
    (preview_command(&world.state, spec, create, &is_abandoned).unwrap(), rounds.get())
}

#[test]
fn a_longer_chain_takes_no_more_rounds() {
    let world = World::at_newest_level(3);
    let (_, few) = count_rounds(&world, &create_chain(40), usize::MAX);
    let (plan, many) = count_rounds(&world, &create_chain(200), usize::MAX);
    assert_eq!(many, few);
    let plan = plan.unwrap();
    assert_eq!((plan.placements.len(), plan.unplaced.len()), (200, 0));
}

#[test]
fn all_of_a_long_chain_waits_behind_a_service_without_a_node() {
    let world = World::at_newest_level(3);
    let mut spec = create_chain(60);
    let blocked = spec.services.get_mut("s20").unwrap();
    blocked.template.placement.constraints.extend("node.labels.disk==ssd".parse());
    let plan = preview(&world.state, &spec).unwrap();
    assert_eq!(plan.placements.len(), 20);
    assert_eq!(plan.unplaced.iter().filter(|unplaced| unplaced.is_wait).count(), 39);
}

#[test]
fn a_plan_ends_when_it_is_abandoned() {
    let (plan, rounds) = count_rounds(&World::at_newest_level(3), &create_chain(40), 3);
    assert!(plan.is_none() && rounds <= 5, "{rounds} rounds");
}

#[test]
fn many_local_ports_get_the_node_to_which_the_last_one_is_bound_or_any_common_one() {
    let world = World::at_newest_level(3);
    let node = world.state.node(world.node(2)).unwrap();
    for is_bound in [false, true] {
        let mut spec = create_stack(100, |number, service| {
            let port = host_port(8000 + u16::try_from(number).unwrap());
            let port = Port { host_ip: Some("127.0.0.1".into()), mode: PortMode::Host, ..port };
            service.template.container.ports.push(port);
        });
        if is_bound {
            let constraint = format!("node.hostname=={}", node.description.hostname).parse().unwrap();
            spec.services.get_mut("s99").unwrap().template.placement.constraints.push(constraint);
        }
        let placements = preview(&world.state, &spec).unwrap().placements;
        let nodes = BTreeSet::from_iter(placements.iter().map(|task| task.node));
        assert_eq!((placements.len(), nodes.len()), (100, 1));
        assert!(!is_bound || nodes.contains(&node.id));
    }
}

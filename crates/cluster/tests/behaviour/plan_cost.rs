//! The cost of a plan grows with the size of the stack, and a plan ends when nobody waits for it.

use crate::world::{
    World,
    spec::{replicated, volume_mount},
};
use std::{cell::Cell, time::Instant};
use wharf_cluster::{
    command::Command,
    model::{Condition, Dependency, ServiceSpec, StackSpec, VolumeSpec},
    preview::{Preview, preview, preview_command},
};

fn create_stack(count: usize, change: impl Fn(usize, &mut ServiceSpec)) -> StackSpec {
    let mut stack = StackSpec { name: "shop".to_owned(), ..StackSpec::default() };
    for number in 0..count {
        let mut service = replicated("web:1", 1);
        change(number, &mut service);
        let volumes = service.template.container.volume_names();
        stack.volumes.extend(volumes.map(|name| (name.to_owned(), VolumeSpec::default())));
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

fn create_with_volumes(count: usize) -> StackSpec {
    create_stack(count, |number, service| {
        service.template.container.mounts.push(volume_mount(&format!("shop_v{number}")));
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
#[ignore = "measures time, so it needs an idle machine"]
fn ten_times_the_services_cost_at_most_fifteen_times_as_much() {
    let world = World::at_newest_level(3);
    let measure = |spec: &StackSpec| {
        let runs = (0..3).map(|_| {
            let start = Instant::now();
            assert_eq!(preview(&world.state, spec).unwrap().placements.len(), spec.services.len());
            start.elapsed()
        });
        runs.min().unwrap()
    };
    let shapes = [[100, 1000].map(create_with_volumes), [100, 1000].map(create_chain)];
    let times = shapes.map(|specs| specs.each_ref().map(measure));
    eprintln!("with volumes: {:.0?}, in a chain: {:.0?}", times[0], times[1]);
    assert!(times.iter().all(|[small, large]| *large <= *small * 15));
}

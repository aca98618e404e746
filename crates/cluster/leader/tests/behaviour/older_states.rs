//! What events and recoveries leave in the state at older feature levels.

use crate::{
    standbys::{DATA, LOGS, create_stack, find_third_node, lead, read_record},
    world::{World, spec::replicated},
};
use std::time::Duration;
use wharf_model::{DesiredState, NodeDescription, StopReason, Task, ids::TaskId, level::Level};
use wharf_replicated::{command::Command, event::Event, state::apply};

fn create_world(level: Level) -> World {
    let mut world = World::with_nodes(3);
    world.propose(Command::RaiseLevel { to: level }).unwrap();
    world
}

fn start_unit(level: Level) -> World {
    let mut world = create_world(level);
    for node in Vec::from_iter(world.state.nodes().cloned()) {
        let description =
            NodeDescription { keeps_standbys: true, ..NodeDescription::clone(&node.description) };
        world.propose(Command::DescribeNode { node: node.id, description }).unwrap();
    }
    let spec = create_stack(&[DATA, LOGS]);
    world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    world.run_for(1_000);
    (0..3).for_each(|_| lead(&mut world, Duration::ZERO));
    world
}

#[test]
fn a_restore_abandons_the_later_epochs_of_a_unit_only_below_the_eighth_level() {
    for (level, resumes) in [(Level::SEVENTH, false), (Level::EIGHTH, true)] {
        let mut world = start_unit(level);
        let order = read_record(&world).order;
        let standby = order.standby.unwrap();
        let third = find_third_node(&world, [order.writer, standby]);
        world.lose_node(standby);
        world.lose_node(third);
        world.restore_backup(world.state.clone());
        let is_awaited = |id| world.state.node(id).unwrap().volumes.awaits_report;
        assert_eq!([order.writer, standby, third].map(is_awaited), [true, true, resumes], "level {level}");
        let history = &world.state.volume(DATA).unwrap().standby_history;
        let first_new_id = world.state.controllers().next().unwrap().id.0;
        let abandoned = if resumes { 0..0 } else { order.epoch + 1..first_new_id };
        assert_eq!((history.ended_order.is_some(), &history.abandoned_epochs), (resumes, &abandoned));
    }
}

#[test]
fn a_volume_that_leaves_its_writer_abandons_all_epochs_only_below_the_eighth_level() {
    for (level, abandons) in [(Level::SEVENTH, true), (Level::EIGHTH, false)] {
        let world = start_unit(level);
        let order = read_record(&world).order;
        let mut state = world.state.clone();
        apply(&mut state, &Event::VolumeUnplaced { name: DATA.into(), node: order.writer });
        let history = &state.volume(DATA).unwrap().standby_history;
        assert_eq!(history.abandoned_epochs.contains(&order.epoch), abandons, "level {level}");
        assert!(history.former_nodes.contains(&order.standby.unwrap()), "level {level}");

        let mut state = world.state.clone();
        apply(&mut state, &Event::StandbyChanged { name: DATA.into(), standby: None });
        assert_eq!(state.volume(DATA).unwrap().standby_history.former_nodes.is_empty(), abandons);
    }
}

#[test]
fn a_stopped_task_gets_only_a_reason_that_its_level_has() {
    for (level, reason) in [
        (Level::FOURTH, None),
        (Level::FIFTH, Some(StopReason::ScaledDown)),
        (Level::SIXTH, Some(StopReason::Withdrawn)),
    ] {
        let mut world = create_world(level);
        world.apply("shop", vec![("web", replicated("web:1", 1))]).unwrap();
        world.run_until_idle();
        let Task { id: lost, service, slot, template_version, .. } = world.running("shop/web")[0];
        let id = TaskId(lost.0 + 100);
        let desired = DesiredState::Running;
        for event in [
            Event::TaskLost { id: lost, lost: true },
            Event::TaskCreated { id, service, slot, template_version, desired, hold_until: None },
            Event::TaskDesired { id, desired: DesiredState::Remove },
        ] {
            apply(&mut world.state, &event);
        }
        assert_eq!(world.state.task(id).unwrap().stop_reason, reason, "level {level}");
    }
}

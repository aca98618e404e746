//! Commands whose effects differ at an older feature level. Each test compares both sides of that level.

use crate::world::{
    World,
    spec::{job, modify, replicated, volume_mount, with_volume},
};
use std::sync::Arc;
use wharf_model::{DesiredState, Mode, NodeState, Run, Schedule, ServiceName, VolumeSpec, level::Level};
use wharf_replicated::command::Command;

/// Returns a cluster of one node just below `level` and one at it, each with whether it has the level.
fn create_worlds(level: Level) -> [(World, bool); 2] {
    [Level(level.0 - 1), level].map(|to| {
        let mut world = World::with_nodes(1);
        world.propose(Command::RaiseLevel { to }).unwrap();
        (world, to == level)
    })
}

#[test]
fn a_ready_node_gets_a_new_message_from_level_4_on() {
    for (mut world, is_newer) in create_worlds(Level::FOURTH) {
        let node = world.node(0);
        let nodes = vec![(node, NodeState::Ready, "disk full".to_owned())];
        world.propose(Command::SetNodeStates { nodes }).unwrap();
        assert_eq!(world.state.node(node).unwrap().status.message == "disk full", is_newer);
    }
}

#[test]
fn a_run_waits_for_the_data_of_its_removed_namesake_from_level_4_on() {
    for (mut world, is_newer) in create_worlds(Level::FOURTH) {
        let spec = Arc::new(modify(with_volume(job("web:1", 1, 1)), |spec| spec.run = Some(Run::default())));
        let run = Command::Run { name: "once".to_owned(), spec, node: None };
        world.request(run.clone()).unwrap();
        world.run_until_idle();
        let service = ServiceName::new("run", "once");
        world.request(Command::RemoveService { service, volumes: false }).unwrap();
        world.request(run).unwrap();
        assert_eq!(world.tasks("run/once")[0].desired == DesiredState::Ready, is_newer);
    }
}

#[test]
fn a_global_job_is_suspended_from_level_6_on_and_earlier_faults_are_reported_first() {
    for (mut world, is_newer) in create_worlds(Level::SIXTH) {
        let spec = modify(job("job:1", 1, 1), |spec| {
            spec.mode = Mode::GlobalJob;
            spec.schedule = Some(Schedule { cron: "@yearly".to_owned(), ..Schedule::default() });
        });
        world.apply("shop", vec![("job", spec)]).unwrap();
        let mut scale = |names: &[&str]| {
            let replicas = names.iter().map(|name| (ServiceName::new("shop", name), 0)).collect();
            world.request(Command::ScaleServices { replicas }).err().map(|refusal| refusal.to_string())
        };
        assert!(scale(&["gone", "job"]).unwrap().contains("shop/gone"));
        let refusal =
            "job shop/job is global and cannot be scaled: to suspend it, upgrade all controllers first";
        assert_eq!(scale(&["job"]).as_deref(), (!is_newer).then_some(refusal));
    }
}

#[test]
fn a_service_of_a_stack_takes_an_anonymous_volume_with_it_below_level_9() {
    for (mut world, is_newer) in create_worlds(Level::NINTH) {
        let labels = [("com.docker.volume.anonymous".to_owned(), String::new())].into();
        let spec = VolumeSpec { labels, ..VolumeSpec::default() };
        world.request(Command::CreateVolume { name: "spare".to_owned(), spec, node: None }).unwrap();
        let spec = modify(replicated("web:1", 0), |spec| {
            spec.template.container.mounts = vec![volume_mount("spare")];
        });
        world.apply("shop", vec![("web", spec)]).unwrap();
        let service = ServiceName::new("shop", "web");
        world.request(Command::RemoveService { service, volumes: true }).unwrap();
        world.run_until_idle();
        assert_eq!(world.state.volume("spare").is_some(), is_newer);
    }
}

//! Updates between `replicas` and `mode: global`.

use crate::world::{
    World,
    spec::{global, host_port, modify, replicated, update_config, with_volume},
};
use std::collections::BTreeSet;
use wharf_leader::preview::{Action, preview};
use wharf_model::{
    FailureAction, Mount, MountKind, Order, PortMode, RolloutState, ServiceSpec, StackSpec, Submounts, Task,
    VolumeSpec, ids::TaskId, level::Level,
};
use wharf_replicated::command::Command;

const WEB: &str = "shop/web";

fn monitor(spec: ServiceSpec, on_failure: FailureAction) -> ServiceSpec {
    modify(spec, |spec| {
        spec.update = update_config(1, Order::StopFirst, on_failure);
        // A time other than the default also holds the next batch back.
        spec.update.monitor = wharf_model::ids::Millis(6_000);
    })
}

fn start(spec: ServiceSpec) -> World {
    let mut world = World::at_newest_level(3);
    world.apply("shop", vec![("web", spec)]).unwrap();
    world.run_for(60_000);
    world
}

/// Lets a minute pass, and returns the smallest number of tasks that have served.
fn watch(world: &mut World) -> usize {
    let mut fewest = world.running(WEB).len();
    for _ in 0..120 {
        while world.run_round() {
            fewest = fewest.min(world.running(WEB).len());
        }
        world.now = world.now.plus_millis(500);
    }
    fewest
}

fn change(world: &mut World, spec: ServiceSpec) -> usize {
    world.apply("shop", vec![("web", spec)]).unwrap();
    watch(world)
}

fn list_ids(tasks: &[Task]) -> Vec<TaskId> {
    tasks.iter().map(|task| task.id).collect()
}

/// Checks that the rollout has ended in `state`, with `count` tasks and no record of the former mode.
fn expect_end(world: &World, state: RolloutState, count: usize) {
    let service = world.service(WEB);
    assert_eq!(service.rollout.as_ref().map(|rollout| rollout.state), Some(state));
    assert_eq!(world.running(WEB).len(), count);
    assert!(world.tasks(WEB).iter().all(|task| task.slot.fits(service.spec.mode)));
}

#[test]
fn a_change_of_the_mode_has_a_plan_and_an_undo_and_takes_no_replica() {
    let mut world = start(replicated("web:1", 2));
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [("web".to_owned(), global("web:1"))].into(),
        ..StackSpec::default()
    };
    let plan = preview(&world.state, &spec).unwrap();
    assert_eq!((plan.changes[0].action, plan.placements.len()), (Action::Update, 3));
    let settings = Vec::from_iter(plan.changes[0].fields.iter().map(|field| field.setting.as_str()));
    assert_eq!(settings, ["deploy.mode", "deploy.replicas"]);

    assert_eq!(change(&mut world, global("web:1")), 2);
    expect_end(&world, RolloutState::Completed, 3);
    let tasks = list_ids(&world.running(WEB));
    change(&mut world, global("web:1"));
    assert_eq!(list_ids(&world.running(WEB)), tasks, "the same file changes nothing");

    world.request(Command::UndoRollout { service: WEB.parse().unwrap(), to: None }).unwrap();
    assert_eq!(watch(&mut world), 2);
    expect_end(&world, RolloutState::RolledBack, 2);
}

#[test]
fn former_tasks_free_their_ports_and_their_memory_one_at_a_time() {
    let with_port: fn(&mut ServiceSpec) = |spec| {
        spec.template.container.ports = vec![wharf_model::Port { mode: PortMode::Host, ..host_port(80) }];
    };
    let with_memory: fn(&mut ServiceSpec) = |spec| spec.template.resources.reservations.memory = 600;
    for need in [with_port, with_memory] {
        let mut world = start(modify(replicated("web:1", 1), need));
        assert_eq!(change(&mut world, modify(global("web:1"), need)), 1);
        expect_end(&world, RolloutState::Completed, 3);
        assert_eq!(change(&mut world, modify(replicated("web:1", 3), need)), 2);
        expect_end(&world, RolloutState::Completed, 3);
    }
}

#[test]
fn a_failing_change_of_the_mode_leaves_the_former_tasks_running() {
    for (old, new) in
        [(replicated("web:1", 3), global("failing:1")), (global("web:1"), replicated("failing:1", 3))]
    {
        let mut world = start(old.clone());
        let tasks = list_ids(&world.running(WEB));
        change(&mut world, monitor(new.clone(), FailureAction::Rollback));
        expect_end(&world, RolloutState::RolledBack, 3);
        assert_eq!((world.service(WEB).spec.mode, list_ids(&world.running(WEB))), (old.mode, tasks.clone()));

        change(&mut world, monitor(new.clone(), FailureAction::Pause));
        assert!(world.service(WEB).is_paused());
        let (started, former): (Vec<_>, Vec<_>) =
            world.tasks(WEB).into_iter().partition(|task| task.slot.fits(new.mode));
        assert!(started.iter().all(|task| task.slot == started[0].slot), "only one batch has begun");
        assert!(former.iter().all(Task::is_wanted) && list_ids(&former) == tasks);
    }
}

#[test]
fn replicas_stay_while_no_node_can_get_a_global_task() {
    let mut world = start(replicated("web:1", 2));
    let nowhere = modify(global("web:1"), |spec| {
        spec.template.placement.constraints.push("node.hostname==typo".parse().unwrap());
    });
    assert_eq!(change(&mut world, nowhere), 2);
    assert_eq!(world.running(WEB).len(), 2);
}

#[test]
fn the_mode_stays_for_writers_of_data_and_at_the_previous_level() {
    let apply = |world: &mut World, spec: ServiceSpec| {
        let volumes = [("shop_data".to_owned(), VolumeSpec::default())].into();
        let spec = StackSpec {
            name: "shop".to_owned(),
            services: [("web".to_owned(), spec)].into(),
            volumes,
            ..StackSpec::default()
        };
        world.request(Command::ApplyStack { spec, expected_version: None })
    };
    let mut world = World::at_newest_level(2);
    apply(&mut world, with_volume(replicated("web:1", 1))).unwrap();
    let refusal = apply(&mut world, with_volume(global("web:1"))).unwrap_err().to_string();
    assert!(refusal.contains("cannot change its mode while it writes data"), "{refusal}");

    let mut world = World::with_nodes(2);
    world.propose(Command::RaiseLevel { to: Level::PREVIOUS }).unwrap();
    apply(&mut world, replicated("web:1", 1)).unwrap();
    let refusal = apply(&mut world, global("web:1")).unwrap_err().to_string();
    assert!(refusal.contains("cannot change its mode: remove it first"), "{refusal}");
}

#[test]
fn the_mode_changes_beside_mounts_that_hold_no_data_of_one_task() {
    let bind = |source: &str| MountKind::Bind {
        source: source.to_owned(),
        create_host_path: true,
        propagation: None,
        submounts: Submounts::Included,
    };
    let volume = || MountKind::Volume { name: Some("shop_data".to_owned()), nocopy: false, subpath: None };
    for (kind, image, nodes, is_allowed) in [
        (bind("/var/log"), "web:1", 2, true),
        (bind("/srv/data"), "web:1", 2, false),
        (bind("/etc/app"), "web:1", 2, false),
        (volume(), "web:1", 2, true),
        (volume(), "web:1", 1, false),
        (volume(), "postgres:17", 2, false),
    ] {
        let mount = Mount { kind, target: "/data".to_owned(), read_only: false };
        let mut world = World::at_newest_level(nodes);
        let apply = |world: &mut World, spec: ServiceSpec| {
            let options = [("type", "nfs"), ("o", "addr=192.0.2.1"), ("device", ":/data")];
            let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            let spec = modify(spec, |spec| spec.template.container.mounts = vec![mount.clone()]);
            let spec = StackSpec {
                name: "shop".to_owned(),
                services: [("web".to_owned(), spec)].into(),
                volumes: [("shop_data".to_owned(), VolumeSpec { options, ..VolumeSpec::default() })].into(),
                ..StackSpec::default()
            };
            let result = world.request(Command::ApplyStack { spec, expected_version: None });
            world.run_for(1_000);
            // An agent would not start the second one.
            let wanted = Vec::from_iter(world.tasks(WEB).into_iter().filter(Task::is_wanted));
            let nodes = BTreeSet::from_iter(wanted.iter().map(|task| task.node));
            assert_eq!(nodes.len(), wanted.len(), "a node has writers of both modes");
            watch(world);
            result.map(drop).map_err(|refusal| refusal.to_string().contains("cannot change its mode"))
        };
        assert_eq!(apply(&mut world, replicated(image, 1)), Ok(()));
        let expected = if is_allowed { Ok(()) } else { Err(true) };
        assert_eq!(apply(&mut world, global(image)), expected, "{mount:?} of {image} on {nodes} nodes");
        if is_allowed {
            expect_end(&world, RolloutState::Completed, 2);
            assert_eq!(apply(&mut world, replicated(image, 1)), Ok(()));
            expect_end(&world, RolloutState::Completed, 1);
        }
    }
}

//! A task waits for the writer that it replaces under any name, and for no other one.

use crate::world::{
    World,
    spec::{modify, replicated, volume_mount},
};
use wharf_model::{Condition, Dependency, Mode, Mount, MountKind, ServiceSpec, Submounts};
use wharf_replicated::command::Command;

const MINUTE: u64 = 60_000;

/// Returns a service that mounts a volume or an absolute path.
fn create_writer(source: &str, replicas: u32) -> ServiceSpec {
    let mut mount = volume_mount(source);
    if source.starts_with('/') {
        let kind = MountKind::Bind {
            source: source.to_owned(),
            create_host_path: true,
            propagation: None,
            submounts: Submounts::Included,
        };
        mount = Mount { kind, ..mount };
    }
    modify(replicated("db:1", replicas), |spec| spec.template.container.mounts = vec![mount])
}

fn add_dependency(spec: ServiceSpec, name: &str) -> ServiceSpec {
    let dependency = Dependency { condition: Condition::Healthy, required: true, restart: false };
    modify(spec, |spec| spec.depends_on.extend([(name.to_owned(), dependency)]))
}

/// Starts the stack `shop` on one node, whose containers then do not end when they are asked to.
fn start_shop(services: Vec<(&str, ServiceSpec)>) -> World {
    let mut world = World::at_newest_level(1);
    world.apply("shop", services).unwrap();
    world.run_until_idle();
    world.run_for(MINUTE);
    ignore_stops(&mut world, true);
    world
}

fn ignore_stops(world: &mut World, ignores_stop: bool) {
    for agent in world.agents.values_mut() {
        agent.ignores_stop = ignores_stop;
    }
}

/// Returns whether `service` starts only once the stopping tasks end. It has to run in the end.
fn waits(mut world: World, service: &str) -> bool {
    world.run_for(MINUTE);
    let has_waited = world.running(service).is_empty();
    ignore_stops(&mut world, false);
    world.run_for(MINUTE);
    assert!(!world.running(service).is_empty(), "{service} does not start");
    has_waited
}

#[test]
fn a_renamed_service_waits_for_its_data_only() {
    let cases = [
        ("shop_data", "shop_data", true),
        ("/srv/db", "/srv/db/", true),
        ("/srv/db", "/srv/db/base", true),
        ("/srv/db", "/srv/db2", false),
        ("shop_data", "shop_other", false),
        ("/", "/srv/db", false),
        ("/srv/db", "/", false),
    ];
    for (old, new, expected) in cases {
        let mut world = start_shop(vec![("db", create_writer(old, 1))]);
        world.apply("shop", vec![("postgres", create_writer(new, 1))]).unwrap();
        assert_eq!(waits(world, "shop/postgres"), expected, "{old}, then {new}");
    }
}

#[test]
fn a_waiting_writer_starts_also_if_its_service_has_a_later_version_without_data() {
    let mut world = start_shop(vec![("db", create_writer("shop_data", 1))]);
    let renamed = modify(create_writer("shop_data", 1), |spec| spec.mode = Mode::Global);
    world.apply("shop", vec![("postgres", renamed.clone())]).unwrap();
    world.run_for(MINUTE);
    // No node matches, so the update leaves the waiting task in place.
    let without_data = modify(renamed, |spec| {
        spec.template.container.mounts.clear();
        spec.template.placement.constraints.push("node.labels.zone==a".parse().unwrap());
    });
    world.apply("shop", vec![("postgres", without_data)]).unwrap();
    assert!(waits(world, "shop/postgres"));
}

#[test]
fn a_stack_of_another_name_waits() {
    let mut world = start_shop(vec![("db", create_writer("/srv/db", 1))]);
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.apply("store", vec![("db", create_writer("/srv/db", 1))]).unwrap();
    assert!(waits(world, "store/db"));
}

#[test]
fn a_writer_that_stops_after_its_dependents_is_waited_for() {
    let web = add_dependency(replicated("web:1", 1), "db");
    let mut world = start_shop(vec![("db", create_writer("shop_data", 1)), ("web", web)]);
    world.apply("shop", vec![("postgres", create_writer("shop_data", 1))]).unwrap();
    assert!(waits(world, "shop/postgres"));
}

#[test]
fn a_service_that_hands_its_volume_over_is_waited_for_also_if_it_needs_the_new_one() {
    for (replicas, needed) in [(1, None), (1, Some("db")), (3, Some("db")), (1, Some("api"))] {
        let mut world = start_shop(vec![("app", create_writer("shop_data", replicas))]);
        let app = needed.into_iter().fold(replicated("app:2", replicas), add_dependency);
        let api = add_dependency(replicated("api:1", 1), "db");
        world.apply("shop", vec![("app", app), ("api", api), ("db", create_writer("shop_data", 1))]).unwrap();
        world.run_for(MINUTE);
        assert!(world.running("shop/db").is_empty(), "{replicas} replicas need {needed:?}");
        ignore_stops(&mut world, false);
        world.run_for(5 * MINUTE);
        let running = ["shop/db", "shop/app"].map(|service| world.running(service).len());
        assert_eq!(running, [1, replicas as usize], "{replicas} replicas need {needed:?}");
    }
}

#[test]
fn a_dependent_that_gives_up_a_shared_volume_serves_until_its_dependency_is_updated() {
    let app = |spec| add_dependency(spec, "db");
    let mut world =
        start_shop(vec![("app", app(create_writer("shop_data", 1))), ("db", create_writer("shop_data", 1))]);
    let updated =
        modify(create_writer("shop_data", 1), |spec| spec.template.container.image = "db:2".to_owned());
    world.apply("shop", vec![("app", app(replicated("app:2", 1))), ("db", updated)]).unwrap();
    world.run_for(MINUTE);
    assert!(world.tasks("shop/app").iter().all(wharf_model::Task::is_wanted));
}

#[test]
fn services_that_swap_their_volumes_both_start() {
    for replicas in [1, 3] {
        let create = |first, second| {
            vec![("a", create_writer(first, replicas)), ("b", create_writer(second, replicas))]
        };
        let mut world = start_shop(create("shop_one", "shop_two"));
        ignore_stops(&mut world, false);
        world.apply("shop", create("shop_two", "shop_one")).unwrap();
        world.run_for(MINUTE);
        for service in ["shop/a", "shop/b"] {
            let versions = Vec::from_iter(world.running(service).iter().map(|task| task.template_version));
            assert_eq!(
                versions,
                vec![world.service(service).template_version; replicas as usize],
                "{service}"
            );
        }
    }
}

#[test]
fn a_task_says_that_it_waits_for_a_writer_whose_update_lacks_a_node() {
    let mut world = start_shop(vec![("web", create_writer("shop_data", 1))]);
    ignore_stops(&mut world, false);
    let large = modify(replicated("web:2", 1), |spec| spec.template.resources.reservations.memory = 2_000);
    world.apply("shop", vec![("web", large), ("db", create_writer("shop_data", 1))]).unwrap();
    world.run_for(MINUTE);
    assert_eq!(
        world.state.explain_wait(&world.tasks("shop/db")[0]).unwrap(),
        "waits until shop/web.1 on node-1 has left its data, but the update of that service cannot go on"
    );
    let wait = world.state.find_task_wait(&world.tasks("shop/db")[0]).unwrap();
    assert_eq!(wait.awaited_service(), Some(world.service("shop/web").id));
    world.add_node(4_000_000_000, 4_000);
    world.run_for(MINUTE);
    assert_eq!(world.running("shop/db").len(), 1);
}

#[test]
fn a_dependent_that_follows_a_rename_does_not_hold_it_up() {
    let web = |name| add_dependency(replicated("web:1", 1), name);
    let mut world = start_shop(vec![("db", create_writer("shop_data", 1)), ("web", web("db"))]);
    world.apply("shop", vec![("postgres", create_writer("shop_data", 1)), ("web", web("postgres"))]).unwrap();
    assert!(waits(world, "shop/postgres"));
}

#[test]
fn services_that_share_a_volume_do_not_wait_for_each_other() {
    let writer = || create_writer("shop_uploads", 1);
    let mut world = start_shop(vec![("web", writer()), ("worker", writer())]);
    world.apply("shop", vec![("web", writer())]).unwrap();
    let crashed = world.running("shop/web")[0].id;
    let now = world.now;
    world.agents.values_mut().for_each(|agent| agent.fail(crashed, now));
    assert!(!waits(world, "shop/web"));

    // The first service goes on with the volume.
    let mut world = start_shop(vec![("web", writer())]);
    let updated = modify(writer(), |spec| spec.template.container.image = "db:2".to_owned());
    world.apply("shop", vec![("web", updated), ("worker", writer())]).unwrap();
    assert!(!waits(world, "shop/worker"));
}

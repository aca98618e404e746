//! Start and update order of services that depend on each other. In the simulated cluster, containers of
//! `job` images complete, and others keep running.

use crate::world::{
    World,
    spec::{job, modify, replicated},
};
use wharf_model::{Condition, Dependency, Exit, RestartCondition, ServiceSpec, TaskState, ids::Millis};
use wharf_replicated::command::{Command, TaskReport};

/// Returns the spec with a dependency on service `other`.
pub fn add_dependency(spec: ServiceSpec, other: &str, condition: Condition) -> ServiceSpec {
    modify(spec, |spec| {
        let dependency = Dependency { condition, required: true, restart: false };
        spec.depends_on.insert(other.to_owned(), dependency);
    })
}

#[test]
fn services_start_and_are_updated_in_order() {
    let mut world = World::at_newest_level(2);
    // Returns a job with one task, which is restarted only after a failure.
    let once = |image: &str| {
        modify(job(image, 1, 1), |spec| spec.template.restart.condition = RestartCondition::OnFailure)
    };
    let stack = |db: &str, web: &str| {
        vec![
            ("db", replicated(db, 1)),
            ("migrate", add_dependency(once("job"), "db", Condition::Healthy)),
            ("web", add_dependency(replicated(web, 2), "migrate", Condition::Completed)),
        ]
    };
    world.apply("shop", stack("db:1", "web:1")).unwrap();
    // The agents have not run yet, so no task has started.
    world.run_leader();
    assert_eq!(world.unplaced_reason("shop/migrate"), "waiting for db to be healthy");
    assert_eq!(world.unplaced_reason("shop/web"), "waiting for migrate to complete");
    world.run_until_idle();
    assert_eq!(world.running("shop/web").len(), 2);
    let started = |world: &World, service: &str| {
        world.tasks(service).iter().filter_map(|task| task.status.started).min().unwrap()
    };
    assert!(started(&world, "shop/db") <= started(&world, "shop/web"));

    // Scaling a running service does not wait for its dependencies.
    world
        .apply(
            "shop",
            vec![
                ("db", replicated("db:1", 0)),
                ("web", add_dependency(replicated("web:1", 3), "db", Condition::Healthy)),
            ],
        )
        .unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/web").len(), 3);
}

#[test]
fn an_update_waits_for_the_updates_of_dependencies() {
    let mut world = World::at_newest_level(2);
    let stack = |image: &str| {
        let delayed = modify(replicated(&format!("db:{image}"), 2), |spec| spec.update.delay = Millis(5_000));
        let web = add_dependency(replicated(&format!("web:{image}"), 1), "db", Condition::Healthy);
        vec![("db", delayed), ("web", web)]
    };
    world.apply("shop", stack("1")).unwrap();
    world.run_until_idle();
    world.apply("shop", stack("2")).unwrap();
    // The update of `db` takes at least five seconds, because it waits between its two tasks.
    world.run_for(1_000);
    assert_eq!(world.running_images("shop/web"), ["web:1"], "the previous task continues to run");
    world.run_until_idle();
    assert_eq!(world.running_images("shop/web"), ["web:2"]);
}

#[test]
fn a_service_with_restart_is_restarted_after_its_dependency() {
    let mut world = World::at_newest_level(1);
    let stack = |db: &str| {
        let web = modify(add_dependency(replicated("web:1", 1), "db", Condition::Healthy), |spec| {
            spec.depends_on.get_mut("db").unwrap().restart = true;
        });
        vec![("db", replicated(db, 1)), ("web", web)]
    };
    world.apply("shop", stack("db:1")).unwrap();
    world.run_until_idle();
    let before = world.running("shop/web")[0].id;
    world.apply("shop", stack("db:1")).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/web")[0].id, before, "nothing changed");
    world.apply("shop", stack("db:2")).unwrap();
    world.run_until_idle();
    assert_ne!(world.running("shop/web")[0].id, before);
}

#[test]
fn a_dependency_that_ended_at_once_has_started() {
    let mut world = World::at_newest_level(1);
    let web = add_dependency(replicated("web:1", 1), "init", Condition::Started);
    world.apply("shop", vec![("init", job("job:1", 1, 1)), ("web", web)]).unwrap();
    world.run_leader();
    // The program ended before the agent could report its start.
    let report = TaskReport {
        task: world.tasks("shop/init")[0].id,
        node: world.node(0),
        state: TaskState::Complete,
        at: world.now,
        message: "".into(),
        exit: Some(Exit { code: 0, oom_killed: false, signal: None }),
        pid: None,
        ports: Vec::new(),
        addresses: Vec::new(),
        paused: false,
        container: None,
        node_trouble: false,
        unhealthy: false,
        hindrances: wharf_model::Hindrances::default(),
        data: std::collections::BTreeMap::new(),
        never_started: false,
        exposed_port: None,
        image_volumes: None,
    };
    world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
    world.run_until_idle();
    assert_eq!(world.running("shop/web").len(), 1);
}

#[test]
fn a_wait_is_marked_until_it_ends() {
    let mut world = World::at_newest_level(2);
    let web = add_dependency(replicated("web:1", 1), "db", Condition::Healthy);
    world.apply("shop", vec![("db", replicated("db:1", 1)), ("web", web)]).unwrap();
    world.run_leader();
    assert_eq!(world.service("shop/web").waits, [1]);
    world.run_until_idle();
    assert!(world.service("shop/web").waits.is_empty());
}

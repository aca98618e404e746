//! Stopping and starting services, together with modes, dependencies, jobs, updates and automation.

use crate::{
    dependencies::add_dependency,
    world::{
        World,
        spec::{global, job, modify, replicated, with_volume},
    },
};
use wharf_leader::{
    orchestrator::follow_drain,
    preview::{plan_drain, preview_drain},
    scaling::{Loads, Scaler, Traffic},
};
use wharf_model::{
    Availability, Condition, ExecutionState, RestartCondition, RolloutState, ScalePolicy, Schedule,
    ServiceSpec, Slot, Switch, Task,
    ids::{Millis, NodeId},
    level::Level,
};
use wharf_replicated::{backup::find_service_without_task, command::Command};

pub const STOP: Switch = Switch::Stop { timeout: None };

pub fn switch(world: &mut World, services: &[&str], switch: Switch) {
    let services = services.iter().map(ToString::to_string).collect();
    world.request(Command::SwitchServices { stack: "shop".to_owned(), services, switch }).unwrap();
    world.run_for(1000);
}

fn without_restarts(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| spec.template.restart.condition = RestartCondition::None)
}

fn list_places(world: &World, name: &str) -> Vec<(Slot, Option<NodeId>)> {
    let mut places = Vec::from_iter(world.running(name).iter().map(|task| (task.slot, task.node)));
    places.sort();
    places
}

fn create_shop(version: &str) -> Vec<(&'static str, ServiceSpec)> {
    let web = add_dependency(replicated(&format!("web:{version}"), 3), "db", Condition::Started);
    vec![
        ("db", without_restarts(with_volume(replicated("db:1", 1)))),
        ("web", web),
        ("logs", global("logs:1")),
    ]
}

fn start_shop() -> World {
    let mut world = World::at_newest_level(3);
    world.apply("shop", create_shop("1")).unwrap();
    world.run_for(60_000);
    world
}

#[test]
fn a_stopped_stack_returns_to_its_nodes_and_its_files() {
    let mut world = start_shop();
    let names = ["shop/db", "shop/web", "shop/logs"];
    let places = names.map(|name| list_places(&world, name));
    let old = world.running("shop/web");

    switch(&mut world, &[], STOP);
    world.recreate_replica();
    world.run_for(3_600_000);
    assert!(world.state.tasks().all(|task| task.is_final() && world.state.keeps_files(task)));

    // The start of a service includes what it depends on, and nothing else.
    switch(&mut world, &["web"], Switch::Start);
    assert_eq!(names.map(|name| world.running(name).len()), [1, 3, 0]);
    switch(&mut world, &[], Switch::Start);
    assert_eq!(names.map(|name| list_places(&world, name)), places);
    assert!(old.iter().all(|task| world.running("shop/web").iter().all(|new| new.id != task.id)));
}

#[test]
fn a_start_waits_for_dependencies_and_retries_what_has_failed() {
    let mut world = start_shop();
    let db = world.running("shop/db").remove(0);
    let (node, now) = (db.node.unwrap(), world.now);
    world.agents.get_mut(&node).unwrap().fail(db.id, now);
    world.run_for(60_000);
    assert!(world.running("shop/db").is_empty());

    switch(&mut world, &[], STOP);
    world.request(Command::SetAvailability { node, availability: Availability::Drained }).unwrap();
    world.run_for(1000);
    assert!(follow_drain(&world.state, node, world.now).shortfalls.is_empty());
    switch(&mut world, &[], Switch::Start);
    assert_eq!(world.unplaced_reason("shop/web"), "waiting for db to start");
    world.request(Command::SetAvailability { node, availability: Availability::Active }).unwrap();
    world.run_for(1000);
    assert_eq!([world.running("shop/db").len(), world.running("shop/web").len()], [1, 3]);
}

#[test]
fn an_update_starts_a_stopped_service_without_running_its_old_version() {
    let mut world = start_shop();
    switch(&mut world, &[], STOP);
    let last = world.state.tasks().map(|task| task.id).max().unwrap();
    world.apply("shop", create_shop("2")).unwrap();
    world.run_for(120_000);
    let web = world.service("shop/web");
    assert_eq!(web.rollout.as_ref().unwrap().state, RolloutState::Completed);
    let is_new = |task: &Task| task.id <= last || task.template_version == web.template_version;
    assert!(world.tasks("shop/web").iter().all(is_new));
    assert_eq!(world.running_images("shop/web"), ["web:2"; 3]);
    assert!(world.service("shop/logs").stop.is_some());
}

#[test]
fn no_schedule_and_no_request_starts_a_stopped_service() {
    let mut world = World::at_newest_level(1);
    let schedule = Schedule { cron: "* * * * *".to_owned(), ..Schedule::default() };
    let nightly = ServiceSpec { schedule: Some(schedule), ..without_restarts(job("job:1", 1, 1)) };
    let policy = ScalePolicy { min: 0, cooldown: Millis(5_000), ..ScalePolicy::default() };
    let web = ServiceSpec { scale: Some(Box::new(policy)), ..replicated("web:1", 0) };
    let db = modify(with_volume(replicated("db:1", 1)), |spec| {
        spec.labels.insert("wharf.backup.before".to_owned(), "dump".to_owned());
    });
    world.apply("shop", vec![("nightly", nightly), ("web", web), ("db", db)]).unwrap();
    world.run_for(90_000);
    switch(&mut world, &[], STOP);
    let runs = world.service("shop/nightly").executions.clone();
    assert!(!runs.is_empty() && runs.iter().all(|run| run.state != ExecutionState::Running));

    let mut loads = Loads { has_all_traffic: true, ..Loads::default() };
    loads.traffic.extend([(world.service("shop/web").id, Traffic { milli_requests: 9000, open: 9 })]);
    assert_eq!(Scaler::default().decide(&world.state, &loads, world.now), []);
    let refusal = world.request(Command::RestartService { service: "shop/nightly".parse().unwrap() });
    assert!(refusal.unwrap_err().to_string().contains("wharf start shop/nightly"));
    let volume = world.state.volumes().next().unwrap().name.clone();
    assert_eq!(find_service_without_task(&world.state, &volume), None);

    world.run_for(600_000);
    assert!(world.state.tasks().all(|task| task.is_final()));
    let started = world.now;
    switch(&mut world, &[], Switch::Start);
    world.run_for(60_000);
    let mut later =
        world.service("shop/nightly").executions.iter().filter(|run| !runs.contains(run)).peekable();
    assert!(later.peek().is_some() && later.all(|run| run.due > Some(started)));
}

#[test]
fn a_stop_by_a_label_becomes_an_ordinary_stop_at_the_upgrade() {
    let create = |replicas: u32, former: &str| {
        let mut spec = replicated("web:1", replicas);
        spec.labels.insert("wharf.stopped".to_owned(), former.to_owned());
        spec
    };
    for (level, is_converted) in [(Level::NINTH, false), (Level::NEWEST, true)] {
        let mut world = World::with_nodes(1);
        world.propose(Command::RaiseLevel { to: Level::NINTH }).unwrap();
        let services =
            vec![("web", create(0, "2")), ("scaled", create(1, "3")), ("odd", create(0, "4000000000"))];
        world.apply("shop", services).unwrap();
        world.run_for(60_000);
        world.propose(Command::RaiseLevel { to: level }).unwrap();
        world.run_for(60_000);
        let names = ["shop/web", "shop/scaled", "shop/odd"];
        assert_eq!(names.map(|name| world.service(name).stop.is_some()), [is_converted, false, false]);
        assert_eq!(world.service("shop/web").spec.labels.is_empty(), is_converted);
        assert_eq!(names.map(|name| world.running(name).len()), [0, 1, 0]);

        switch(&mut world, &[], Switch::Start);
        world.run_for(60_000);
        assert_eq!(names.map(|name| world.running(name).len()), [2, 1, 0]);
        assert!(world.service("shop/web").spec.labels.is_empty());
    }
}

#[test]
fn a_drain_names_the_stopped_services_whose_data_it_leaves_behind() {
    let mut world = start_shop();
    let home = world.running("shop/db")[0].node.unwrap();
    for node in Vec::from_iter(world.state.nodes().map(|node| node.id)) {
        crate::standbys::report_volumes(&mut world, node, if node == home { &["shop_data"] } else { &[] });
    }
    switch(&mut world, &[], STOP);
    world.run_for(60_000);

    let left = plan_drain(&world.state, home, false).unwrap().stopped;
    assert_eq!(Vec::from_iter(left.iter().map(|stopped| stopped.service.to_string())), ["shop/db"]);
    assert_eq!(preview_drain(&world.state, home).unwrap().len(), 1);
    let plan = plan_drain(&world.state, home, true).unwrap();
    assert!(plan.moves[0].to.is_ok() && plan.stopped.is_empty(), "{plan:?}");
}

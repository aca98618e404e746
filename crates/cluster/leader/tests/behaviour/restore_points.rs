//! Restore points of releases: which data they have, who stops, when data returns, and when they expire.

mod history;
mod obstacles;
mod reach;
mod removals;

use crate::{
    data_rollbacks::create_writer,
    dependencies::add_dependency,
    world::{
        World,
        spec::{host_port, modify, replicated},
    },
};
use std::{collections::BTreeSet, sync::Arc};
use wharf_leader::{
    releases::{
        plan_service_undo, plan_stack_acceptance, plan_stack_undo,
        points::{
            ChoreKind, KEPT_POINTS, MAX_HOST_PATH_BYTES, POINT_LIFETIME, ReturnPlan, explain_wait,
            find_return_offer, list_chores, plan_return, preview_point, report,
        },
    },
    routing::list_route_ports,
};
use wharf_model::{
    Condition, DataFinding, DataId, Gap, NetworkSpec, NetworkUse, NodeDescription, PointStep,
    RESTORE_POINT_LABEL, ReleaseOutcome, RestorePoint, ReturnObstacle, ServiceName, ServiceSpec, Stack,
    StackSpec, Switch,
};
use wharf_replicated::command::{Command, PointNews};

const MINUTE: u64 = 60_000;

fn create_world(nodes: usize) -> World {
    let_nodes_keep_points(World::at_newest_level(nodes))
}

fn let_nodes_keep_points(mut world: World) -> World {
    for node in Vec::from_iter(world.state.nodes().cloned()) {
        let description = NodeDescription { keeps_points: true, ..(*node.description).clone() };
        world.propose(Command::DescribeNode { node: node.id, description }).unwrap();
    }
    world.agents.values_mut().for_each(|agent| agent.finding = Some(DataFinding::Written));
    world
}

/// Returns a stack with a database, an application with a port, and a worker that names no dependency.
fn create_wiki(image: &str) -> StackSpec {
    let app = modify(create_writer(image, "shop_uploads"), |spec| {
        spec.template.container.ports = vec![host_port(8080)];
    });
    let services = [
        ("db", create_writer("db:1", "shop_db")),
        ("app", add_dependency(app, "db", Condition::Healthy)),
        ("worker", replicated("worker:1", 1)),
    ];
    let services = services.map(|(name, spec)| (name.to_owned(), join_network(spec)));
    let networks = [("shop_default".to_owned(), NetworkSpec::default())].into();
    StackSpec { name: "shop".to_owned(), services: services.into(), networks, ..StackSpec::default() }
}

fn join_network(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| {
        spec.template.container.networks = [("shop_default".to_owned(), NetworkUse::default())].into();
    })
}

fn edit(mut spec: StackSpec, name: &str, change: impl FnOnce(&mut ServiceSpec)) -> StackSpec {
    change(spec.services.get_mut(name).unwrap());
    spec
}

fn to_command(spec: StackSpec) -> Command {
    Command::ApplyStack { spec, expected_version: None }
}

fn apply(world: &mut World, spec: StackSpec) {
    world.request(to_command(spec)).unwrap();
    world.run_for(MINUTE);
    world.recreate_replica();
}

fn start_wiki(nodes: usize) -> World {
    let mut world = create_world(nodes);
    apply(&mut world, create_wiki("wiki:1"));
    world
}

fn get_stack(world: &World) -> &Stack {
    world.state.stack("shop").unwrap()
}

fn get_point(world: &World) -> RestorePoint {
    get_stack(world).find_last_point().unwrap().1.clone()
}

/// Runs the cluster until the point of the last release has reached a step.
fn run_to(world: &mut World, step: PointStep) {
    while get_point(world).step != step {
        assert!(world.run_round(), "the point stays at {:?}", get_point(world));
    }
}

/// Takes the stack back with its data, to a release or by default.
fn return_to(world: &mut World, to: Option<u64>) -> ReturnPlan {
    let plan = plan_return(&world.state, "shop", to).unwrap();
    world.request(Command::RollBack { rollback: Box::new(plan.rollback.clone()) }).unwrap();
    run_to(world, PointStep::Replacing);
    assert_eq!(BTreeSet::from_iter(get_point(world).data.into_iter().map(|entry| entry.data)), plan.data);
    world.run_for(MINUTE);
    plan
}

fn name_all<'a>(data: impl IntoIterator<Item = &'a DataId>) -> Vec<&'a str> {
    data.into_iter().map(DataId::as_str).collect()
}

fn list_outcomes(world: &World) -> Vec<ReleaseOutcome> {
    get_stack(world).releases.iter().map(|release| release.outcome).collect()
}

/// Returns the point of an update of the application, in a stack that `adapt` changes.
fn plan_update(adapt: impl Fn(StackSpec) -> StackSpec) -> Option<Arc<RestorePoint>> {
    let mut world = create_world(2);
    apply(&mut world, adapt(create_wiki("wiki:1")));
    wharf_leader::preview::preview(&world.state, &adapt(create_wiki("wiki:2"))).unwrap().point
}

#[test]
fn a_point_is_quiet_only_if_its_data_could_return_by_itself() {
    let point = plan_update(|spec| spec).unwrap();
    let data = Vec::from_iter(point.data.iter().map(|entry| entry.data.as_str()));
    assert_eq!((data, point.is_quiet), (vec!["shop_db", "shop_uploads"], true));
    assert_eq!(point.writers, BTreeSet::from(["worker".to_owned()]));
    assert_eq!(point.dependencies, BTreeSet::from(["db".to_owned()]));

    let find_obstacle = |name: &str, change: fn(&mut ServiceSpec)| {
        let point = plan_update(|spec| edit(spec, name, change)).unwrap();
        assert!(!point.is_quiet);
        point.obstacle.clone().unwrap()
    };
    let publish: fn(&mut ServiceSpec) = |spec| spec.template.container.ports = vec![host_port(9000)];
    assert_eq!(find_obstacle("db", publish), ReturnObstacle::Reachable("db".to_owned()));
    assert_eq!(find_obstacle("worker", publish), ReturnObstacle::Reachable("worker".to_owned()));
    assert_eq!(
        find_obstacle("app", |spec| spec.rollback_hints.is_default = false),
        ReturnObstacle::NotWanted
    );
    let replicate: fn(&mut ServiceSpec) = |spec| {
        spec.mode = replicated("", 2).mode;
        spec.template.container.mounts.clear();
    };
    assert_eq!(find_obstacle("app", replicate), ReturnObstacle::NoOutage);
    let on_host: fn(&mut ServiceSpec) =
        |spec| spec.template.container.mounts = create_writer("", "/srv/db").template.container.mounts;
    assert_eq!(find_obstacle("db", on_host), ReturnObstacle::HostPath(DataId::parse("/srv/db")));
}

#[test]
fn a_build_gets_a_point_and_one_setting_lifts_the_limit_of_a_path() {
    let plan = |wish: Option<&str>, is_built: bool| {
        let point = plan_update(|spec| {
            edit(spec, "app", |app| {
                app.rollback_hints.is_built = is_built;
                app.labels.extend(wish.map(|wish| (RESTORE_POINT_LABEL.to_owned(), wish.to_owned())));
                app.template.container.mounts = create_writer("", "/srv/films").template.container.mounts;
            })
        });
        point.map(|point| point.data.last().unwrap().size_limit)
    };
    assert_eq!(plan(None, false), Some(Some(MAX_HOST_PATH_BYTES)));
    assert_eq!(plan(None, true), Some(Some(MAX_HOST_PATH_BYTES)));
    assert_eq!(plan(Some("true"), true), Some(None));
    assert_eq!(plan(Some("false"), false), None);
}

#[test]
fn an_old_agent_and_the_flag_leave_a_release_without_a_point() {
    let mut world = start_wiki(1);
    let mut declined = create_wiki("wiki:2");
    declined.skip_point();
    apply(&mut world, declined);
    assert_eq!((get_point(&world).step, get_point(&world).gaps[0].1), (PointStep::Skipped, Gap::Declined));
    assert!(!world.service("shop/app").spec.rollback_hints.skips_point);

    let node = world.node(0);
    let description =
        NodeDescription { keeps_points: false, ..(*world.state.node(node).unwrap().description).clone() };
    world.propose(Command::DescribeNode { node, description }).unwrap();
    apply(&mut world, create_wiki("wiki:3"));
    assert_eq!(get_point(&world).gaps[0].1, Gap::OldAgent(node));
    assert_eq!(world.running_images("shop/app"), ["wiki:3"]);
    assert!(plan_return(&world.state, "shop", None).is_err());
}

#[test]
fn a_failure_before_the_admission_returns_with_the_data() {
    let mut world = start_wiki(1);
    let database = world.running("shop/db")[0].id;
    world.request(to_command(create_wiki("failing:2"))).unwrap();
    assert!(!world.state.holds_clients(world.service("shop/app")));
    run_to(&mut world, PointStep::Starting);
    assert!(world.state.holds_clients(world.service("shop/app")));
    assert_eq!((world.running("shop/worker").len(), world.running("shop/db")[0].id), (0, database));
    run_to(&mut world, PointStep::Replacing);
    assert!(get_point(&world).is_automatic());
    assert!(world.state.tasks().all(|task| task.is_final()));
    assert!(world.request(to_command(create_wiki("wiki:3"))).is_err());
    world.run_for(MINUTE);
    assert_eq!(
        list_outcomes(&world),
        [ReleaseOutcome::Good, ReleaseOutcome::RolledBack, ReleaseOutcome::Good]
    );
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
    assert_eq!(world.running("shop/worker").len(), 1);
    assert_eq!(find_return_offer(&world.state, get_stack(&world)), None);
}

#[test]
fn an_automatic_return_waits_for_a_node_that_is_down() {
    for step in [PointStep::Stopping, PointStep::Taking, PointStep::Replacing] {
        let mut world = start_wiki(1);
        world.request(to_command(create_wiki("failing:2"))).unwrap();
        run_to(&mut world, PointStep::Starting);
        run_to(&mut world, step);
        let node = world.node(0);
        world.lose_node(node);
        world.run_for(20 * MINUTE);
        assert!(get_point(&world).is_automatic() && get_point(&world).step == step);
        assert!(explain_wait(&world.state, get_stack(&world)).unwrap().contains("is down"));
        world.return_node(node);
        world.run_for(MINUTE);
        assert_eq!(
            list_outcomes(&world),
            [ReleaseOutcome::Good, ReleaseOutcome::RolledBack, ReleaseOutcome::Good]
        );
        assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
    }
}

#[test]
fn a_stopped_service_prevents_the_return_of_the_data_only_if_it_is_started() {
    let create = |image: &str| {
        edit(create_wiki(image), "worker", |spec| spec.template.container.ports = vec![host_port(9000)])
    };
    let switch = |world: &mut World, stack: &str, name: &str, switch| {
        let services = vec![name.to_owned()];
        world.request(Command::SwitchServices { stack: stack.to_owned(), services, switch }).unwrap();
    };
    let starts = [
        None,
        Some(("shop", "worker", ReturnObstacle::Reachable("worker".to_owned()))),
        Some(("dump", "reader", ReturnObstacle::Outsider(ServiceName::new("dump", "reader")))),
    ];
    for start in starts {
        let mut world = create_world(1);
        apply(&mut world, create("wiki:1"));
        world.apply("dump", vec![("reader", create_writer("tool:1", "shop_db"))]).unwrap();
        switch(&mut world, "shop", "worker", Switch::Stop { timeout: None });
        switch(&mut world, "dump", "reader", Switch::Stop { timeout: None });
        world.run_for(MINUTE);
        // An apply would start the stopped service.
        let spec = Arc::new(create("failing:2").services.remove("app").unwrap());
        let (service, expected_version) =
            (ServiceName::new("shop", "app"), world.service("shop/app").version);
        world.request(Command::ApplyService { service, spec, expected_version }).unwrap();
        assert_eq!(get_point(&world).obstacle, None);
        run_to(&mut world, PointStep::Taking);
        if let Some((stack, name, obstacle)) = &start {
            switch(&mut world, stack, name, Switch::Start);
            switch(&mut world, stack, name, Switch::Stop { timeout: None });
            assert_eq!(get_point(&world).obstacle.as_ref(), Some(obstacle));
        }
        world.run_for(MINUTE);
        assert_eq!(get_point(&world).is_automatic(), start.is_none());
    }
}

#[test]
fn after_an_outsider_the_data_returns_only_on_request_and_to_the_last_good_point() {
    let mut world = start_wiki(1);
    world.request(to_command(create_wiki("failing:2"))).unwrap();
    run_to(&mut world, PointStep::Taking);
    world.apply("dump", vec![("reader", create_writer("tool:1", "shop_db"))]).unwrap();
    world.request(Command::RemoveStack { stack: "dump".to_owned() }).unwrap();
    world.run_for(MINUTE);
    let offer = find_return_offer(&world.state, get_stack(&world)).unwrap();
    assert_eq!(offer.obstacle, Some(ReturnObstacle::Outsider(ServiceName::new("dump", "reader"))));
    for attempt in 3..8 {
        apply(&mut world, create_wiki(&format!("failing:{attempt}")));
    }
    let plan = plan_return(&world.state, "shop", None).unwrap();
    assert_eq!((plan.to, plan.taken), (1, offer.taken));
    world.request(Command::RollBack { rollback: Box::new(plan.rollback) }).unwrap();
    world.run_for(MINUTE);
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
}

#[test]
fn the_point_before_two_failed_attempts_outlasts_an_update_that_starts() {
    let mut world = start_wiki(1);
    world.request(to_command(create_wiki("failing:2"))).unwrap();
    run_to(&mut world, PointStep::Taking);
    // This keeps the data from returning by itself.
    world.apply("dump", vec![("reader", create_writer("tool:1", "shop_db"))]).unwrap();
    world.request(Command::RemoveStack { stack: "dump".to_owned() }).unwrap();
    world.run_for(MINUTE);
    apply(&mut world, create_wiki("failing:3"));
    apply(&mut world, create_wiki("wiki:4"));
    assert_eq!(world.running_images("shop/app"), ["wiki:4"]);
    assert!(get_stack(&world).list_points().any(|(release, point)| release.number == 2 && point.is_kept()));
}

#[test]
fn the_last_good_point_outlasts_a_failed_return_and_another_attempt() {
    let mut world = start_wiki(1);
    world.request(to_command(create_wiki("failing:2"))).unwrap();
    run_to(&mut world, PointStep::Replacing);
    let news = PointNews::Failed { reason: "the disk is full".to_owned() };
    world.propose(report("shop", &get_point(&world), news)).unwrap();
    world.run_for(MINUTE);
    assert!(get_stack(&world).is_left_with_failure("app"));
    assert_eq!(list_outcomes(&world).last(), Some(&ReleaseOutcome::Failed));
    assert_eq!(plan_stack_acceptance(&world.state, "shop", None), None);
    assert!(plan_stack_undo(&world.state, "shop", None).unwrap_err().to_string().contains("--with-data"));
    // A full disk must not take it.
    assert!(get_stack(&world).list_points().any(|(release, point)| release.number == 2 && !point.is_settled));
    apply(&mut world, create_wiki("failing:3"));
    let plan = plan_return(&world.state, "shop", None).unwrap();
    assert_eq!((plan.to, plan.rollback.restores), (1, Some(2)));
    world.request(Command::RollBack { rollback: Box::new(plan.rollback) }).unwrap();
    world.run_for(MINUTE);
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
    assert!(!get_stack(&world).is_left_with_failure("app"));
}

#[test]
fn after_a_failed_point_only_a_chosen_release_takes_the_good_update_back() {
    let mut world = start_wiki(1);
    apply(&mut world, create_wiki("wiki:2"));
    world.request(to_command(create_wiki("wiki:3"))).unwrap();
    let news = PointNews::Failed { reason: "the disk is full".to_owned() };
    world.propose(report("shop", &get_point(&world), news)).unwrap();
    world.run_for(MINUTE);
    assert!(plan_return(&world.state, "shop", None).is_err());
    assert_eq!(plan_return(&world.state, "shop", Some(1)).unwrap().rollback.restores, Some(2));
}

#[test]
fn a_failed_point_takes_its_release_back_before_anything_new_has_started() {
    for step in [PointStep::Preparing, PointStep::Stopping, PointStep::Taking] {
        let mut world = start_wiki(1);
        world.request(to_command(create_wiki("wiki:2"))).unwrap();
        run_to(&mut world, step);
        let news = PointNews::Failed { reason: "the disk is full".to_owned() };
        world.propose(report("shop", &get_point(&world), news)).unwrap();
        world.run_for(MINUTE);
        assert_eq!(list_outcomes(&world)[1], ReleaseOutcome::RolledBack, "{step:?}");
        assert_eq!(world.running_images("shop/app"), ["wiki:1"], "{step:?}");
        assert_eq!(world.running("shop/worker").len(), 1);
        let writers = world.state.volume("shop_uploads").unwrap().data.list_writers();
        assert!(writers.iter().all(|writer| &*writer.image == "wiki:1") && !writers.is_empty());
        assert!(
            world
                .tasks("shop/app")
                .iter()
                .all(|task| task.template_version == 1 || !task.status.has_started())
        );
    }
}

#[test]
fn a_worker_that_restarts_during_an_update_waits_until_the_point_is_open() {
    let mut world = start_wiki(1);
    world.request(to_command(create_wiki("wiki:2"))).unwrap();
    let services = ["worker".to_owned()].into();
    world.request(Command::RestartServices { stack: "shop".to_owned(), services }).unwrap();
    run_to(&mut world, PointStep::Starting);
    assert_eq!(get_point(&world).writers, BTreeSet::from(["worker".to_owned()]));
    world.run_for(MINUTE);
    assert_eq!(get_point(&world).step, PointStep::Open);
    assert_eq!(world.running_images("shop/worker").len(), 1);
}

#[test]
fn a_second_release_takes_over_a_point_and_a_stop_leaves_it_closed() {
    let mut world = start_wiki(1);
    world.request(to_command(create_wiki("wiki:2"))).unwrap();
    run_to(&mut world, PointStep::Stopping);
    world.request(to_command(create_wiki("wiki:3"))).unwrap();
    assert_eq!((get_point(&world).first, get_point(&world).step), (2, PointStep::Preparing));
    run_to(&mut world, PointStep::Starting);
    let switch = |switch| Command::SwitchServices { stack: "shop".to_owned(), services: Vec::new(), switch };
    world.request(switch(Switch::Stop { timeout: None })).unwrap();
    world.run_for(MINUTE);
    assert_eq!(get_point(&world).step, PointStep::Starting);
    world.request(switch(Switch::Start)).unwrap();
    world.run_for(MINUTE);
    assert_eq!(world.running_images("shop/app"), ["wiki:3"]);
    assert_eq!(plan_return(&world.state, "shop", None).unwrap().to, 1);
}

#[test]
fn a_node_that_leaves_during_a_return_leaves_the_services_stopped() {
    let mut world = start_wiki(1);
    apply(&mut world, create_wiki("wiki:2"));
    let rollback = Box::new(plan_return(&world.state, "shop", None).unwrap().rollback);
    world.request(Command::RollBack { rollback }).unwrap();
    run_to(&mut world, PointStep::Replacing);
    let node = world.node(0);
    world.lose_node(node);
    world.run_for(60 * MINUTE);
    assert_eq!(get_point(&world).step, PointStep::Replacing);
    world.propose(Command::RemoveNode { node, force: true }).unwrap();
    world.run_for(MINUTE);
    assert!(world.state.is_stack_stopped("shop") && !world.state.holds_clients(world.service("shop/app")));
    assert_eq!(list_outcomes(&world)[2], ReleaseOutcome::Failed);
    assert!(plan_return(&world.state, "shop", None).is_err());
}

#[test]
fn points_expire_by_number_and_by_age_and_keep_their_releases_until_then() {
    let mut world = start_wiki(1);
    let count_kept = |world: &World| get_stack(world).list_points().filter(|(_, own)| own.is_kept()).count();
    for version in 2..7 {
        apply(&mut world, create_wiki(&format!("wiki:{version}")));
    }
    assert_eq!(count_kept(&world), KEPT_POINTS);
    for _ in 0..12 {
        world.request(Command::RestartService { service: ServiceName::new("shop", "worker") }).unwrap();
        world.run_for(MINUTE);
    }
    assert_eq!(plan_return(&world.state, "shop", Some(3)).unwrap().rollback.restores, Some(4));
    assert_eq!(list_chores(&world.state, world.now), []);
    let chores = list_chores(&world.state, world.now.plus(POINT_LIFETIME));
    assert_eq!(Vec::from_iter(chores.iter().map(|chore| chore.kind)), [ChoreKind::Expire; KEPT_POINTS]);
}

#[test]
fn failed_attempts_that_a_user_undoes_do_not_replace_the_points_of_good_updates() {
    let create = |image: &str| edit(create_wiki(image), "app", |spec| spec.rollback_hints.is_default = false);
    let mut world = create_world(1);
    for version in 1..=KEPT_POINTS + 1 {
        apply(&mut world, create(&format!("wiki:{version}")));
    }
    let list_kept = |world: &World| {
        let kept = get_stack(world).list_points().filter(|(_, point)| point.is_kept());
        BTreeSet::from_iter(kept.map(|(release, _)| release.number))
    };
    let good = list_kept(&world);
    assert_eq!(good.len(), KEPT_POINTS);
    for attempt in 0..=KEPT_POINTS {
        apply(&mut world, create(&format!("failing:{attempt}")));
        let failed = get_stack(&world).version;
        let undo = plan_service_undo(&world.state, &ServiceName::new("shop", "app"), None).unwrap();
        world.request(Command::RollBack { rollback: Box::new(undo) }).unwrap();
        assert_eq!(get_point(&world).obstacle, Some(ReturnObstacle::IsUndo));
        world.run_for(MINUTE);
        let plan = plan_return(&world.state, "shop", None).unwrap();
        assert_eq!(plan.rollback.restores, Some(failed));
        world.request(Command::RollBack { rollback: Box::new(plan.rollback) }).unwrap();
        world.run_for(MINUTE);
        assert!(list_kept(&world).is_superset(&good), "attempt {attempt} leaves {:?}", list_kept(&world));
    }
    assert_eq!(list_kept(&world).len(), 3 * KEPT_POINTS);
}

fn rename_app(mut spec: StackSpec) -> StackSpec {
    let app = spec.services.remove("app").unwrap();
    spec.services.insert("web".to_owned(), app);
    spec
}

#[test]
fn a_renamed_service_with_another_image_returns_with_its_data() {
    for has_volume in [true, false] {
        let create = |image: &str| {
            edit(create_wiki(image), "app", |app| app.template.container.mounts.retain(|_| has_volume))
        };
        let mut world = create_world(1);
        apply(&mut world, create("wiki:1"));
        assert_eq!(preview_point(&world.state, &to_command(rename_app(create("wiki:1")))), None);
        let point = preview_point(&world.state, &to_command(rename_app(create("wiki:2")))).unwrap();
        assert!(point.is_quiet && point.covers(&DataId::parse("shop_db")), "{point:?}");
    }
    let mut world = start_wiki(1);
    apply(&mut world, rename_app(create_wiki("failing:2")));
    assert!(get_point(&world).is_automatic());
    assert_eq!(world.running_images("shop/app"), ["wiki:1"]);
}

#[test]
fn services_without_tasks_and_removed_stacks_get_a_point() {
    let idle = plan_update(|spec| edit(spec, "app", |app| app.mode = replicated("", 0).mode));
    let idle = idle.unwrap();
    assert!(idle.covers(&DataId::parse("shop_db")));
    assert_eq!(idle.obstacle, Some(ReturnObstacle::NotRunning));
    let mut world = start_wiki(1);
    let update = to_command(create_wiki("wiki:2"));
    let switch = Switch::Stop { timeout: None };
    world
        .request(Command::SwitchServices { stack: "shop".to_owned(), services: Vec::new(), switch })
        .unwrap();
    world.run_for(MINUTE);
    assert!(preview_point(&world.state, &update).unwrap().covers(&DataId::parse("shop_uploads")));
    world.request(Command::RemoveStack { stack: "shop".to_owned() }).unwrap();
    world.run_for(MINUTE);
    assert_eq!(preview_point(&world.state, &to_command(create_wiki("wiki:1"))), None);
    assert!(preview_point(&world.state, &update).unwrap().covers(&DataId::parse("shop_db")));
}

#[test]
fn only_a_chosen_release_returns_past_an_update_without_a_point() {
    let mut world = start_wiki(1);
    apply(&mut world, create_wiki("wiki:2"));
    let mut declined = create_wiki("wiki:3");
    declined.skip_point();
    apply(&mut world, declined);
    assert!(plan_return(&world.state, "shop", None).is_err());
    assert_eq!(plan_return(&world.state, "shop", Some(1)).unwrap().rollback.restores, Some(2));
}

#[test]
fn a_renamed_service_is_held_and_its_route_names_the_awaited_port() {
    let create = |image: &str| {
        edit(create_wiki(image), "app", |app| {
            app.template.container.ports.clear();
            app.labels.insert("wharf.route".to_owned(), "wiki.example.org:3000".to_owned());
        })
    };
    let mut world = create_world(1);
    apply(&mut world, create("wiki:1"));
    world.request(to_command(rename_app(create("wiki:2")))).unwrap();
    run_to(&mut world, PointStep::Starting);
    assert!(world.state.holds_clients(world.service("shop/web")));
    assert_eq!(list_route_ports(world.service("shop/web")), BTreeSet::from([Some(3000)]));
    assert!(list_route_ports(world.service("shop/db")).is_empty());
}

#[test]
fn only_every_second_return_leads_to_the_later_version() {
    let mut world = start_wiki(1);
    apply(&mut world, create_wiki("wiki:2"));
    for (image, is_redone) in [("wiki:1", false), ("wiki:2", true), ("wiki:1", false)] {
        let rollback = Box::new(plan_return(&world.state, "shop", None).unwrap().rollback);
        world.request(Command::RollBack { rollback }).unwrap();
        world.run_for(MINUTE);
        assert_eq!(world.running_images("shop/app"), [image]);
        assert_eq!(get_stack(&world).is_redone("app"), is_redone);
    }
}

#[test]
fn the_default_return_takes_an_undo_back_only_if_that_has_failed() {
    for has_failed in [false, true] {
        let mut world = start_wiki(1);
        apply(&mut world, create_wiki("wiki:2"));
        let undo = plan_service_undo(&world.state, &ServiceName::new("shop", "app"), None).unwrap();
        world.request(Command::RollBack { rollback: Box::new(undo) }).unwrap();
        while world.running_images("shop/app") != ["wiki:1"] {
            assert!(world.run_round(), "the earlier version starts");
        }
        if has_failed {
            let (task, node) = (world.running("shop/app")[0].id, world.node(0));
            world.agents.get_mut(&node).unwrap().fail(task, world.now);
            world.deliver_reports();
            while list_outcomes(&world).last() != Some(&ReleaseOutcome::Failed) {
                assert!(world.run_round(), "the undo fails");
            }
        } else {
            world.run_for(MINUTE);
        }
        let planned = plan_return(&world.state, "shop", None).ok();
        assert_eq!(planned.map(|plan| (plan.to, plan.rollback.restores)), has_failed.then_some((2, Some(3))));
    }
}

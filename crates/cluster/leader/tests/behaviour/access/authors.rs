//! Changes that happen later without a caller stay within the rights of the user who wrote the spec.

use super::{apply, bind, create_service, create_stack, parse_rights, permit, run};
use crate::world::{
    World,
    spec::{host_port, job, modify, update_config, volume_mount},
};
use std::sync::Arc;
use wharf_leader::routing::Routing;
use wharf_model::{
    CsiSpec, ExecutionState, FailureAction, Mode, Order, Port, PortMode, PortRange, ProxyRecord,
    RolloutState, Schedule, ServiceName, ServiceSpec, StackSpec, Switch, VolumeSpec,
};
use wharf_replicated::{
    access::{SocketUpdate, record_author, record_backup_authors, record_undo_author},
    backup::{CommandTime, find_commands},
    command::Command,
    handlers::check_command,
};

pub(super) const USER: &str = "deploy:shop";
pub(super) const ROUTER: (&str, &str) = ("traefik.http.routers.r.rule", "Host(`blog.test`)");

/// Prepares, checks and proposes a command as the leader does. Returns why it has failed, or an empty text.
pub(super) fn request(world: &mut World, roles: &str, mut command: Command) -> String {
    let rights = parse_rights(roles);
    if let Command::ApplyStack { spec: stack, .. } = &mut command {
        for spec in stack.services.values_mut() {
            record_author(&world.state, &rights, None, spec, SocketUpdate::Whole);
        }
        record_backup_authors(&world.state, &rights, stack);
    }
    let mut command = match world.prepare(command) {
        Ok(command) => command,
        Err(rejection) => return rejection.to_string(),
    };
    if let Command::RollBack { rollback } = &mut command {
        record_undo_author(&world.state, &rights, rollback);
    }
    if let Err(refusal) = check_command(&world.state, &rights, &command) {
        return refusal.0;
    }
    world.request(command).err().map(|rejection| rejection.to_string()).unwrap_or_default()
}

#[track_caller]
pub(super) fn deploy(world: &mut World, roles: &str, stack: StackSpec) {
    assert_eq!(request(world, roles, apply(stack)), "");
    world.run_for(60_000);
}

#[track_caller]
fn deploy_web(world: &mut World, roles: &str, spec: ServiceSpec) {
    deploy(world, roles, create_stack("shop", spec));
}

fn create_failing(order: Order) -> ServiceSpec {
    let spec = create_service(|container| container.image = "failing:1".to_owned());
    modify(spec, |spec| spec.update = update_config(1, order, FailureAction::Rollback))
}

fn create_routed() -> ServiceSpec {
    create_service(|container| container.labels = [(ROUTER.0.to_owned(), ROUTER.1.to_owned())].into())
}

fn with_label(spec: ServiceSpec, name: &str, value: &str) -> ServiceSpec {
    modify(spec, |spec| drop(spec.labels.insert(name.to_owned(), value.to_owned())))
}

fn count_routes(world: &World) -> usize {
    Routing::derive(&world.state).table.routes.len()
}

fn get_name() -> ServiceName {
    ServiceName::new("shop", "web")
}

#[test]
fn a_rollback_gives_a_user_no_route() {
    let mut world = World::at_newest_level(1);
    deploy_web(&mut world, USER, with_label(create_routed(), "traefik.enable", "false"));
    deploy_web(&mut world, USER, create_failing(Order::StopFirst));
    assert_eq!(count_routes(&world), 0);
    assert_eq!(world.running_images("shop/web"), ["web:1"], "the label that hides the route returns too");

    // The permit of a route has ended. An admin who rolls back has not read the labels of the old version.
    let mut world = World::at_newest_level(1);
    permit(&mut world, "shop", &["host:blog.test"]);
    deploy_web(&mut world, USER, create_routed());
    permit(&mut world, "shop", &["host:other.test"]);
    deploy_web(&mut world, USER, create_failing(Order::StopFirst));
    assert!(world.service("shop/web").rollout.as_ref().unwrap().message.contains("needs host:blog.test"));
    assert_eq!(request(&mut world, "admin", Command::UndoRollout { service: get_name(), to: Some(1) }), "");
    assert_eq!(count_routes(&world), 0);
    permit(&mut world, "shop", &["host:blog.test"]);
    assert_eq!(count_routes(&world), 1);
}

#[test]
fn an_admin_who_applies_the_same_routes_keeps_them_after_a_rollback() {
    let mut world = World::at_newest_level(1);
    deploy_web(&mut world, USER, with_label(create_routed(), "traefik.enable", "false"));
    deploy_web(&mut world, "admin", create_routed());
    deploy_web(&mut world, "admin", create_failing(Order::StopFirst));
    assert_eq!((world.running_images("shop/web"), count_routes(&world)), (vec!["web:1".to_owned()], 1));
}

#[test]
fn another_author_alone_is_no_change_and_users_keep_their_rollbacks() {
    let mut world = World::at_newest_level(1);
    for roles in [USER, "deploy:sh*", "admin"] {
        deploy_web(&mut world, roles, create_service(|_| {}));
        assert_eq!(world.service("shop/web").version, 1);
    }
    deploy_web(&mut world, USER, create_failing(Order::StopFirst));
    assert_eq!(world.running_images("shop/web"), ["web:1"]);
}

#[test]
fn a_user_reaches_no_privileged_task_through_a_failed_update() {
    let mut world = World::at_newest_level(1);
    let with_data =
        |spec| modify(spec, |spec| spec.template.container.mounts = vec![volume_mount("shop_data")]);
    deploy_web(
        &mut world,
        "admin",
        with_data(create_service(|container| container.isolation.privileged = true)),
    );
    let count_commands = |world: &World| find_commands(&world.state, "shop_data", CommandTime::Before).len();
    let with_command = |spec| with_label(with_data(spec), "wharf.backup.before", "touch /data/ran");
    // An outside image would stay on its data anyway.
    let failing = modify(create_failing(Order::StartFirst), |spec| {
        spec.template.container.image = "web:1@failing".to_owned();
        spec.rollback_hints.is_built = true;
    });
    assert_eq!(request(&mut world, USER, apply(create_stack("shop", with_command(failing)))), "");
    assert_eq!((world.running("shop/web").len(), count_commands(&world)), (1, 0));
    world.run_for(60_000);
    let rollout = world.service("shop/web").rollout.clone().unwrap();
    assert!(
        rollout.state == RolloutState::Paused && rollout.message.contains("needs privileged"),
        "{rollout:?}"
    );
    deploy_web(&mut world, USER, with_command(create_service(|_| {})));
    assert_eq!(count_commands(&world), 1);
}

#[test]
fn labels_of_a_user_do_not_reach_the_placeholders_of_an_admin() {
    let mut world = World::at_newest_level(1);
    let spec =
        create_service(|container| container.mounts = vec![bind("/srv/{{.Service.Labels.site}}", true)]);
    deploy_web(&mut world, "admin", with_label(spec, "site", "shop"));
    let replace = |value| apply(create_stack("shop", with_label(create_service(|_| {}), "site", value)));
    assert!(request(&mut world, USER, replace("../etc")).contains("the label site fills a placeholder"));
    assert_eq!(request(&mut world, USER, replace("shop")), "");
    world.run_for(60_000);
    assert_eq!(request(&mut world, USER, replace("../etc")), "");
}

#[test]
fn a_name_does_not_lead_to_a_later_volume_of_somebody_else() {
    for (used, created) in [("pgdata", "pgdata"), ("shop_{{.Service.Labels.name}}", "shop_eu_data")] {
        let mut world = World::at_newest_level(1);
        let spec = with_label(
            create_service(|container| container.mounts = vec![volume_mount(used)]),
            "name",
            "eu_data",
        );
        deploy_web(&mut world, USER, ServiceSpec { mode: Mode::Replicated { replicas: 0 }, ..spec });
        let volumes = [(created.to_owned(), VolumeSpec::default())].into();
        // A placeholder reserves no names of other stacks.
        let owner = if used == created { "admin" } else { "deploy:shop_eu" };
        deploy(&mut world, owner, StackSpec { volumes, ..create_stack("shop_eu", create_service(|_| {})) });
        assert_eq!(request(&mut world, USER, Command::ScaleServices { replicas: vec![(get_name(), 1)] }), "");
        assert_eq!(request(&mut world, USER, Command::RestartService { service: get_name() }), "");
        world.run_for(60_000);
        assert!(world.running("shop/web").is_empty());
        assert!(
            world.unplaced_reason("shop/web").contains(&format!("wharf permit add shop volume:{created}"))
        );
        permit(&mut world, "shop", &[&format!("volume:{created}")]);
        world.run_for(60_000);
        assert_eq!(world.running("shop/web").len(), 1);
    }
}

#[test]
fn a_name_does_not_lead_into_a_later_service_of_an_admin() {
    for (is_privileged, placed) in [(true, 0), (false, 1)] {
        let mut world = World::at_newest_level(1);
        let command =
            modify(job("web:1", 1, 1), |spec| spec.template.container.exec_in = Some("db".to_owned()));
        deploy_web(&mut world, USER, command);
        let spec = create_service(|container| container.isolation.privileged = is_privileged).into();
        let create =
            Command::ApplyService { service: ServiceName::new("shop", "db"), spec, expected_version: 0 };
        assert_eq!(request(&mut world, "admin", create), "");
        world.run_for(60_000);
        assert_eq!(world.tasks("shop/web").iter().filter(|task| task.node.is_some()).count(), placed);
    }
}

pub(super) fn set_proxy_port(world: &mut World, port: u16) -> String {
    let mut settings = world.state.proxy_settings().clone();
    settings.options.http_port = port;
    request(world, "admin", Command::StoreProxyRecord { record: ProxyRecord::Settings(Arc::new(settings)) })
}

#[test]
fn no_user_gets_a_port_of_the_proxies_without_a_permit() {
    let mut world = World::at_newest_level(1);
    let publish = |port: Port| create_service(|container| container.ports = vec![port]);
    assert_eq!(set_proxy_port(&mut world, 30_000), "");
    for mode in [PortMode::Ingress, PortMode::Host] {
        let range = Some(PortRange { first: 30_000, last: 30_001 });
        let spec = publish(Port { published: None, published_range: range, mode, ..host_port(0) });
        assert!(request(&mut world, USER, apply(create_stack("shop", spec))).contains("needs port:30000"));
    }
    deploy_web(&mut world, USER, publish(Port { published: None, mode: PortMode::Ingress, ..host_port(0) }));
    assert_eq!(world.service("shop/web").spec.template.container.ports[0].published, Some(30_001));
    assert!(set_proxy_port(&mut world, 30_001).contains("shop/web would get the requests for all routes"));
}

#[test]
fn a_user_inherits_no_port_of_the_proxies_from_an_admin() {
    let mut world = World::at_newest_level(1);
    let port = Port { published: None, mode: PortMode::Ingress, ..host_port(0) };
    let spec = create_service(|container| container.ports = vec![port]);
    deploy_web(&mut world, "admin", spec.clone());
    assert_eq!(set_proxy_port(&mut world, 30_000), "");
    deploy_web(&mut world, USER, modify(spec, |spec| spec.template.container.init = true));
    assert_eq!(world.service("shop/web").spec.template.container.ports[0].published, Some(30_001));
}

#[test]
fn the_id_of_a_csi_volume_needs_its_own_permit_and_is_used_once() {
    let mut world = World::at_newest_level(1);
    let create = |name: &str| {
        let csi = Some(CsiSpec { existing_id: "vol-1".to_owned(), ..CsiSpec::default() }.into());
        let spec = VolumeSpec { driver: "disks".to_owned(), csi, ..VolumeSpec::default() };
        apply(StackSpec {
            volumes: [(format!("{name}_data"), spec)].into(),
            ..create_stack(name, create_service(|_| {}))
        })
    };
    permit(&mut world, "shop", &["all"]);
    assert!(request(&mut world, USER, create("shop")).contains("needs volume-id:vol-1"));
    permit(&mut world, "shop", &["all", "volume-id:vol-1"]);
    for _ in 0..2 {
        assert_eq!(request(&mut world, USER, create("shop")), "");
    }
    assert!(request(&mut world, "admin", create("blog")).contains("another volume has the id"));
}

#[test]
fn events_keep_the_stack_that_had_the_name() {
    let mut world = World::at_newest_level(1);
    for stack in ["blog", "shop"] {
        let first = world.state.history().len();
        world.request(run(&world, "box", stack, create_service(|_| {}))).unwrap();
        world.run_for(1_000);
        world
            .request(Command::RemoveService { service: ServiceName::new("run", "box"), volumes: false })
            .unwrap();
        world.run_for(60_000);
        let records =
            world.state.history().iter().skip(first).filter(|record| record.name.starts_with("run/box"));
        let stacks: Vec<Option<&str>> = records.map(|record| record.stack.as_deref()).collect();
        assert!(stacks.len() > 3 && stacks.iter().all(|found| *found == Some(stack)), "{stacks:?}");
    }
}

#[test]
fn a_user_is_not_the_author_of_what_an_admin_adds() {
    let mut world = World::at_newest_level(1);
    deploy_web(&mut world, USER, create_service(|_| {}));
    let keeps_author = |mut spec: ServiceSpec| {
        let previous = Some(&*world.service("shop/web").spec);
        record_author(&world.state, &parse_rights("admin"), previous, &mut spec, SocketUpdate::Partial);
        !spec.author.is_admin()
    };
    assert!(keeps_author(create_service(|container| container.image = "web:2".to_owned())));
    let networks = [("blog_default".to_owned(), Default::default())].into();
    assert!(!keeps_author(create_service(|container| container.networks = networks)));
}

#[test]
fn a_user_follows_the_path_of_a_removed_stack_only_with_the_right_to_read_it() {
    for (roles, follows) in [(USER, false), ("deploy:*", true)] {
        let mut world = World::at_newest_level(2);
        let create = || create_service(|container| container.mounts = vec![bind("/srv/db", false)]);
        deploy(&mut world, "admin", create_stack("bank", create()));
        let task = world.running("bank/web").remove(0);
        let node = task.node.unwrap();
        let report = wharf_replicated::command::DirectoryReport {
            task: task.id,
            path: "/srv/db".into(),
            is_local: true,
        };
        world.propose(Command::ReportDirectories { node, reports: vec![report] }).unwrap();
        world.request(Command::RemoveStack { stack: "bank".to_owned() }).unwrap();
        world.run_for(60_000);
        world.lose_node(node);
        permit(&mut world, "shop", &["bind:/srv/db"]);
        deploy_web(&mut world, roles, create());
        assert_eq!(world.running("shop/web").is_empty(), follows, "{roles}");
    }
}

#[test]
fn a_service_of_a_user_goes_on_without_its_permit_but_gets_no_further_work() {
    let mut world = World::at_newest_level(1);
    permit(&mut world, "shop", &["privileged"]);
    let web = create_service(|container| container.isolation.privileged = true);
    let cron = modify(job("job:1", 1, 1), |spec| {
        spec.template.container.isolation.privileged = true;
        spec.schedule = Some(Schedule { cron: "* * * * *".to_owned(), ..Schedule::default() });
    });
    let mut stack = create_stack("shop", web);
    stack.services.insert("cron".to_owned(), cron);
    deploy(&mut world, USER, stack);
    let before = (world.running("shop/web"), world.tasks("shop/cron").len());
    permit(&mut world, "shop", &["host-network"]);
    world.run_for(120_000);
    assert_eq!((world.running("shop/web"), world.tasks("shop/cron").len()), before);
    let run = world.service("shop/cron").executions.last().unwrap();
    assert!(run.state == ExecutionState::Failed && run.message.contains("needs privileged"), "{run:?}");

    let scale = |number| Command::ScaleServices { replicas: vec![(get_name(), number)] };
    let restart = |name: &str| Command::RestartService { service: name.parse().unwrap() };
    for command in [scale(2), restart("shop/cron")] {
        assert!(request(&mut world, USER, command).contains("wharf permit add shop privileged"));
    }
    for command in [restart("shop/web"), scale(0)] {
        assert_eq!(request(&mut world, USER, command), "");
    }
    permit(&mut world, "shop", &["privileged"]);
    world.run_for(60_000);
    assert_eq!(world.service("shop/cron").executions.last().unwrap().state, ExecutionState::Complete);
}

#[test]
fn no_command_starts_a_stopped_service_whose_permit_has_ended() {
    let mut world = World::at_newest_level(1);
    permit(&mut world, "shop", &["privileged"]);
    deploy_web(&mut world, USER, create_service(|container| container.isolation.privileged = true));
    let switch = |switch| Command::SwitchServices { stack: "shop".to_owned(), services: Vec::new(), switch };
    assert_eq!(request(&mut world, "admin", switch(Switch::Stop { timeout: None })), "");
    world.run_for(60_000);
    permit(&mut world, "shop", &["host-network"]);

    // Docker's clients restart a service by sending its spec with another counter.
    let expected_version = world.service("shop/web").version;
    let stored = ServiceSpec::clone(&world.service("shop/web").spec);
    let spec = Arc::new(modify(stored, |spec| spec.template.restarted += 1));
    let forced = Command::ApplyService { service: get_name(), spec, expected_version };
    for command in [forced, switch(Switch::Start), Command::RestartService { service: get_name() }] {
        let refusal = request(&mut world, "operate:shop", command);
        assert!(refusal.contains("wharf permit add shop privileged"), "{refusal}");
    }
    deploy_web(&mut world, USER, create_service(|_| {}));
    assert_eq!(world.running("shop/web").len(), 1, "it starts without the privilege");
}

#[test]
fn a_restart_of_several_services_needs_the_rights_for_each() {
    let mut world = World::at_newest_level(1);
    permit(&mut world, "shop", &["privileged"]);
    let mut stack = create_stack("shop", create_service(|_| {}));
    let setup = modify(job("job:1", 1, 1), |spec| spec.template.container.isolation.privileged = true);
    stack.services.insert("setup".to_owned(), setup);
    deploy(&mut world, USER, stack);
    let services = ["setup".to_owned(), "web".to_owned()].into();
    let restart = Command::RestartServices { stack: "shop".to_owned(), services };
    let entry = restart.describe(&world.state);
    assert_eq!([entry.action, entry.object, entry.stack], ["service.restart", "shop/setup,shop/web", "shop"]);

    let version = world.service("shop/web").version;
    for roles in ["view:shop", "operate:blog"] {
        assert_ne!(request(&mut world, roles, restart.clone()), "", "{roles}");
    }
    permit(&mut world, "shop", &["host-network"]);
    assert!(request(&mut world, USER, restart.clone()).contains("wharf permit add shop privileged"));
    assert_eq!(world.service("shop/web").version, version);
    permit(&mut world, "shop", &["privileged"]);
    assert_eq!(request(&mut world, "operate:shop", restart), "");
    assert_ne!(world.service("shop/web").version, version);
}

#[test]
fn the_refusal_for_an_own_volume_names_the_permit_of_its_directory() {
    let mut world = World::at_newest_level(1);
    permit(&mut world, "shop", &["bind:/srv/media"]);
    let web = create_service(|container| container.mounts.push(volume_mount("shop_media")));
    let mut stack = create_stack("shop", web.clone());
    let volume = super::create_volume(&[("type", "none"), ("o", "bind"), ("device", "/srv/media")]);
    stack.volumes.insert("shop_media".to_owned(), volume);
    deploy(&mut world, USER, stack);
    permit(&mut world, "shop", &["host-network"]);
    let scale = Command::ScaleServices { replicas: vec![(get_name(), 2)] };
    for command in [run(&world, "copy", "shop", web), scale] {
        let refusal = request(&mut world, USER, command);
        assert!(refusal.ends_with("wharf permit add shop bind:/srv/media"), "{refusal}");
    }
}

#[test]
fn a_lost_permit_that_gives_no_root_stops_neither_runs_nor_scaling() {
    let mut world = World::at_newest_level(1);
    permit(&mut world, "shop", &["high-priority:5", "priority"]);
    let prefer = |spec: &mut ServiceSpec| {
        spec.template.placement.priority = 5;
        spec.template.container.kernel_settings.oom_score_adj = -1;
    };
    let mut cron = modify(job("job:1", 1, 1), prefer);
    cron.schedule = Some(Schedule { cron: "* * * * *".to_owned(), ..Schedule::default() });
    let mut stack = create_stack("shop", modify(create_service(|_| {}), prefer));
    stack.services.insert("cron".to_owned(), cron);
    deploy(&mut world, USER, stack);
    permit(&mut world, "shop", &["host-network"]);
    world.run_for(120_000);
    let runs = &world.service("shop/cron").executions;
    assert!(!runs.is_empty() && runs.iter().all(|run| run.state != ExecutionState::Failed), "{runs:?}");
    assert_eq!(request(&mut world, USER, Command::ScaleServices { replicas: vec![(get_name(), 2)] }), "");
}

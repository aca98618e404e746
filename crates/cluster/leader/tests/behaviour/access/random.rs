//! Random commands of a user without permits, mixed with the commands of an admin and the leader's reactions,
//! never give the user a task, route, port or volume that the user could not have requested.

use super::{
    apply,
    authors::{ROUTER, USER, request, set_proxy_port},
    bind, create_service, create_stack,
};
use crate::world::{
    World,
    spec::{update_config, volume_mount},
};
use proptest::{prelude::*, sample::select};
use wharf_leader::routing::Routing;
use wharf_model::{
    FailureAction, Mode, Order, Port, PortMode, PortRange, ServiceName, ServiceSpec, StackSpec, VolumeSpec,
};
use wharf_replicated::{
    backup::{CommandTime, find_commands},
    command::Command,
};

/// Environment variable with the writer of a template, so that the checks do not depend on what the cluster
/// records.
const WRITER: &str = "WRITER";
const VOLUMES: [&str; 4] = ["shop_data", "pgdata", "shop_{{.Service.Labels.name}}", "shop_eu_data"];

#[derive(Clone, Debug)]
enum Step {
    Apply(&'static str, Box<ServiceSpec>),
    Scale(u32),
    Restart,
    Undo(&'static str, u64),
    CreateVolumeOfAdmin(&'static str),
    MoveProxies(u16),
    Wait(u64),
}

/// Generates a spec. Most are specs that the user may write, so that the later steps have something to work
/// on.
fn generate_spec(writer: &'static str) -> impl Strategy<Value = ServiceSpec> {
    let sometimes = || prop::bool::weighted(0.3);
    let privileged = prop::bool::weighted(if writer == USER { 0.05 } else { 0.7 });
    let volume = prop::option::of(select(&VOLUMES[..if writer == USER { 4 } else { 1 }]));
    let port = prop::option::weighted(0.3, select(&[None, Some(8080), Some(30_000)][..]));
    (sometimes(), sometimes(), sometimes(), sometimes(), privileged, volume, port, 0..3_u32).prop_map(
        move |(fails, has_route, hides_route, starts_first, privileged, volume, port, replicas)| {
            let mut spec = create_service(|container| {
                container.image = if fails { "failing:1" } else { "web:1" }.to_owned();
                container.environment.insert(WRITER.to_owned(), writer.to_owned());
                container.isolation.privileged = privileged;
                container.mounts.extend(volume.map(volume_mount));
                container.mounts.extend(privileged.then(|| bind("/etc", true)));
                container.ports.extend(port.map(|first| Port {
                    target: 80,
                    published_range: first.map(|first| PortRange { first, last: first + 1 }),
                    mode: PortMode::Ingress,
                    ..Port::default()
                }));
            });
            let order = if starts_first { Order::StartFirst } else { Order::StopFirst };
            spec.mode = Mode::Replicated { replicas };
            spec.update = update_config(1, order, FailureAction::Rollback);
            spec.labels.insert("name".to_owned(), "eu_data".to_owned());
            if writer == USER {
                spec.labels.insert("wharf.backup.before".to_owned(), "true".to_owned());
                spec.labels.extend(
                    (has_route || hides_route).then(|| ("traefik.enable".to_owned(), "false".to_owned())),
                );
                spec.template
                    .container
                    .labels
                    .extend(has_route.then(|| (ROUTER.0.to_owned(), ROUTER.1.to_owned())));
            }
            spec
        },
    )
}

fn generate_step() -> impl Strategy<Value = Step> {
    let apply_as = |writer| generate_spec(writer).prop_map(move |spec| Step::Apply(writer, spec.into()));
    prop_oneof![
        6 => apply_as(USER),
        2 => apply_as("admin"),
        2 => (0..3_u32).prop_map(Step::Scale),
        1 => Just(Step::Restart),
        2 => (select(&[USER, "admin"][..]), 1..4_u64).prop_map(|(roles, to)| Step::Undo(roles, to)),
        2 => select(&["pgdata", "shop_eu_data"][..]).prop_map(Step::CreateVolumeOfAdmin),
        1 => select(&[8080, 30_000][..]).prop_map(Step::MoveProxies),
        5 => select(&[0, 1_000, 20_000][..]).prop_map(Step::Wait),
    ]
}

/// Takes a step. Many are refused, which is a correct result.
fn take_step(world: &mut World, step: &Step) {
    let service = ServiceName::new("shop", "web");
    match step {
        Step::Apply(writer, spec) => request(world, writer, apply(create_stack("shop", (**spec).clone()))),
        Step::Scale(replicas) => {
            request(world, USER, Command::ScaleServices { replicas: vec![(service, *replicas)] })
        }
        Step::Restart => request(world, USER, Command::RestartService { service }),
        Step::Undo(roles, to) => request(world, roles, Command::UndoRollout { service, to: Some(*to) }),
        // An admin who takes a name that the user already has shares it on purpose.
        Step::CreateVolumeOfAdmin(name) if world.state.volume(name).is_none() => {
            let volumes = [((*name).to_owned(), VolumeSpec::default())].into();
            let stack = if *name == "pgdata" { "db" } else { "shop_eu" };
            request(
                world,
                "admin",
                apply(StackSpec { name: stack.to_owned(), volumes, ..StackSpec::default() }),
            )
        }
        Step::CreateVolumeOfAdmin(_) => String::new(),
        Step::MoveProxies(port) => set_proxy_port(world, *port),
        Step::Wait(millis) => {
            world.run_for(*millis);
            String::new()
        }
    };
}

fn check_gains(world: &World, before: Option<u64>, step: &Step) {
    let state = &world.state;
    assert_eq!(Routing::derive(state).table.routes.len(), 0, "only the user has labels for routes");
    let Some(service) = state.service_named(&ServiceName::new("shop", "web")) else { return };
    let container = &service.spec.template.container;
    let has_labels_of_user = service.spec.labels.contains_key("wharf.backup.before");
    let is_by_admin = matches!(step, Step::Undo("admin", _) | Step::Apply("admin", _));
    if has_labels_of_user
        && !is_by_admin
        && before != Some(service.template_version)
        && !matches!(step, Step::Restart)
    {
        assert!(!container.isolation.privileged, "the user has brought back a privileged template");
    }
    let proxy_port = state.proxy_settings().options.http_port;
    let has_port = container.ports.iter().any(|port| port.published == Some(proxy_port));
    if container.environment[WRITER] == USER
        && before != Some(service.template_version)
        && matches!(step, Step::Apply(..) | Step::Undo(USER, _))
    {
        assert!(!has_port, "the user has the port of the proxies");
    }
    for task in state.tasks_of(service.id).filter(|task| task.node.is_some() && !task.is_final()) {
        let container = &state.template_of(task).unwrap().container;
        assert!(container.environment[WRITER] != USER || !container.isolation.privileged);
        for volume in state.volumes_of(task).iter().filter_map(|name| state.volume(name)) {
            assert_eq!(volume.stack.as_deref(), Some("shop"), "a task has volume {}", volume.name);
        }
    }
    for command in find_commands(state, "shop_data", CommandTime::Before) {
        let template = state.template_of(state.task(command.task).unwrap()).unwrap();
        assert!(!template.container.isolation.privileged, "the user's command runs in a privileged task");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, rng_seed: crate::random::read_seed(), ..ProptestConfig::default() })]

    #[test]
    fn a_user_gains_nothing_through_later_actions(steps in prop::collection::vec(generate_step(), 1..30)) {
        let mut world = World::at_newest_level(2);
        for step in &steps {
            let before = world.state.service_named(&ServiceName::new("shop", "web")).map(|service| service.template_version);
            take_step(&mut world, step);
            check_gains(&world, before, step);
        }
    }
}

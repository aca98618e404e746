//! Routes of standalone containers, and what routes get from the cluster's settings and from Traefik's
//! options and files.

use crate::{
    access::{permit, refuse},
    routes::{apply, change_services, create_stack, create_stack_of_user, describe_broken},
    world::{
        World,
        spec::{host_port, job, modify, replicated},
    },
};
use std::sync::Arc;
use std::time::Duration;
use wharf_leader::{
    preview::preview,
    routing::{Routing, find_drain_time},
};
use wharf_model::{
    ContainerPhase, ContainerState, FileKind, FileSpec, FileUse, Lifecycle, NetworkSpec, NetworkUse,
    ProxyRecord, ProxySettings, Run, ServiceName, ServiceSpec, TaskState, level::Level,
};
use wharf_replicated::{
    access::{Rights, SocketUpdate, record_author},
    command::{Command, TaskReport},
};
use wharf_routes::{
    labels::{Labels, Tls},
    step::Step,
    table::{Port, Reach, RouteTarget},
};

const BARE: &str = "~routers.a.rule=Host(`shop.org`)";

fn parse_labels(lines: &str) -> Labels {
    let pairs = lines.lines().filter_map(|line| line.trim().split_once('='));
    pairs.map(|(label, value)| (label.replace('~', "traefik.http."), value.to_owned())).collect()
}

fn change_settings(world: &mut World, change: impl FnOnce(&mut ProxySettings)) {
    let mut settings = world.state.proxy_settings().clone();
    change(&mut settings);
    world.propose(Command::StoreProxyRecord { record: ProxyRecord::Settings(settings.into()) }).unwrap();
}

fn set_file(world: &mut World, lines: &str) {
    change_settings(world, |settings| settings.traefik_file = parse_labels(lines));
}

fn create_container(
    world: &World,
    name: &str,
    labels: &str,
    change: impl FnOnce(&mut ServiceSpec),
) -> Command {
    let spec = modify(job("web:1", 1, 1), |spec| {
        spec.run = Some(Run::default());
        let container = &mut spec.template.container;
        container.lifecycle = Some(Lifecycle::default());
        container.joins_ingress = true;
        container.labels = parse_labels(labels);
        change(spec);
    });
    Command::Run { name: name.to_owned(), spec: spec.into(), node: Some(world.node(0)) }
}

fn set_phase(world: &mut World, name: &str, phase: ContainerPhase) {
    let task = world.tasks(&format!("run/{name}"))[0].clone();
    let report = TaskReport {
        task: task.id,
        node: task.node.unwrap(),
        state: TaskState::Running,
        at: world.now,
        message: "".into(),
        exit: None,
        pid: None,
        ports: Vec::new(),
        addresses: Vec::new(),
        paused: false,
        container: Some(Arc::new(ContainerState { phase, ..ContainerState::default() })),
        node_trouble: false,
        unhealthy: false,
        hindrances: wharf_model::Hindrances::default(),
        data: std::collections::BTreeMap::new(),
        never_started: false,
        exposed_port: None,
        image_volumes: None,
    };
    world.propose(Command::ReportTasks { reports: vec![report] }).unwrap();
}

fn start_container(
    world: &mut World,
    name: &str,
    labels: &str,
    change: impl FnOnce(&mut ServiceSpec),
) -> Routing {
    world.request(create_container(world, name, labels, change)).unwrap();
    world.run_until_idle();
    set_phase(world, name, ContainerPhase::Running);
    Routing::derive(&world.state)
}

fn list_notes(world: &World, command: &Command) -> String {
    let Command::ApplyStack { spec, .. } = command else { panic!("{command:?}") };
    let plan = preview(&world.state, spec).unwrap();
    plan.notes.into_iter().map(|note| note.text + "\n").collect()
}

/// Adds a service to the stack of a command.
fn add_service(mut command: Command, name: &str, change: impl FnOnce(&mut ServiceSpec)) -> Command {
    if let Command::ApplyStack { spec, .. } = &mut command {
        let mut service = replicated("web:1", 1);
        service.template.container.networks.insert(format!("{}_default", spec.name), NetworkUse::default());
        spec.services.insert(name.to_owned(), modify(service, change));
    }
    command
}

fn add_traefik(command: Command, options: &str) -> Command {
    add_service(command, "traefik", |spec| {
        spec.template.container.image = "docker.io/library/traefik:v3.3".to_owned();
        spec.template.container.command = Some(options.split_whitespace().map(str::to_owned).collect());
    })
}

fn derive_after(world: &mut World, command: Command) -> Routing {
    world.request(command).unwrap();
    Routing::derive(&world.state)
}

#[test]
fn running_containers_of_the_clusters_users_have_routes() {
    let mut world = World::at_newest_level(2);
    let replica = "wharf.route=shop.test\ncom.docker.compose.project=shop\ncom.docker.compose.service=web";
    start_container(&mut world, "shop-web-1", replica, |_| {});
    start_container(&mut world, "shop-web-2", replica, |_| {});
    start_container(&mut world, "once", &format!("{replica}\ncom.docker.compose.oneoff=True"), |_| {});
    let routing = start_container(&mut world, "local", "wharf.route=local.test", |spec| {
        spec.run = Some(Run { created_by_node_user: true, ..Run::default() });
    });
    let [route] = &routing.table.routes[..] else { panic!("{routing:?}") };
    let RouteTarget::Tasks(backend) = &route.target else { panic!("{route:?}") };
    assert_eq!((&*route.stack, &*route.name, backend.pool.services.len()), ("shop", "web", 2));
    assert_eq!((backend.pool.port, backend.pool.port.choose(None)), (Port::Lowest(None), 80));
    ["shop-web-1", "shop-web-2"]
        .into_iter()
        .for_each(|name| set_phase(&mut world, name, ContainerPhase::Exited));
    let of_job = change_services(create_stack("job", "wharf.route=job.test"), |spec| {
        spec.mode = job("web:1", 1, 1).mode;
    });
    assert_eq!(derive_after(&mut world, of_job).table.routes, []);
}

#[test]
fn containers_of_users_need_permits() {
    let mut world = World::at_newest_level(1);
    let labels = "wharf.route=shop.test\ncom.docker.compose.project=shop";
    let state = world.state.clone();
    let mark =
        |spec: &mut ServiceSpec| record_author(&state, &Rights::default(), None, spec, SocketUpdate::Whole);
    assert!(
        refuse(&world, &create_container(&world, "web", labels, mark))
            .contains("permit add shop host:shop.test")
    );
    assert_eq!(start_container(&mut world, "web", labels, mark).table.routes, []);
    permit(&mut world, "shop", &["host:shop.test"]);
    assert_eq!(Routing::derive(&world.state).table.routes.len(), 1);
}

#[test]
fn a_container_takes_a_port_of_the_proxies_only_on_its_node() {
    let mut world = World::at_newest_level(2);
    apply(&mut world, "shop", "wharf.route=shop.test");
    world
        .request(create_container(&world, "own", "", |spec| {
            spec.template.container.ports = vec![host_port(80)];
        }))
        .unwrap();
    world.run_until_idle();
    let routing = Routing::derive(&world.state);
    assert_eq!([0, 1].map(|index| routing.find_port_owner(80, world.node(index)).is_some()), [true, false]);
}

#[test]
fn an_upgrade_leaves_the_labels_of_containers_to_traefik() {
    let mut world = World::with_nodes(1);
    world.propose(Command::RaiseLevel { to: Level::FIFTH }).unwrap();
    start_container(&mut world, "web", BARE, |_| {});
    world.propose(Command::RaiseLevel { to: Level::SIXTH }).unwrap();
    assert_eq!(Routing::derive(&world.state).table.routes, []);
    change_settings(&mut world, |settings| settings.ignores_traefik_labels = false);
    permit(&mut world, "run", &["host:shop.org"]);
    assert_eq!(Routing::derive(&world.state).table.routes.len(), 1);
}

#[test]
fn labels_that_may_come_from_an_image_open_no_route_at_an_upgrade() {
    let mut world = World::with_nodes(1);
    world.propose(Command::RaiseLevel { to: Level::FIFTH }).unwrap();
    start_container(&mut world, "web", "wharf.route=bank.org", |_| {});
    let tasks = world.tasks("run/web");
    world.propose(Command::RaiseLevel { to: Level::SIXTH }).unwrap();
    world.run_until_idle();
    assert_eq!(Routing::derive(&world.state).table.routes, []);
    assert_eq!(world.tasks("run/web"), tasks, "the container is not restarted");
    assert_eq!(start_container(&mut world, "new", "wharf.route=shop.org", |_| {}).table.routes.len(), 1);
}

#[test]
fn a_user_changes_an_admins_route_only_with_the_permit_for_its_host() {
    let port = "~services.app.loadbalancer.server.port=80";
    let pages = "~middlewares.m.errors.status=200-599\n~middlewares.m.errors.service=pages";
    let pages_port = "~services.pages.loadbalancer.server.port=80";
    let ask = "~middlewares.m.forwardauth.address=http://auth";
    // What the admin defines, and what the service `auth` of the user adds.
    for (of_admin, of_user) in
        [("", "~middlewares.m.compress=true"), ("", port), (pages, pages_port), (ask, "")]
    {
        let mut world = World::at_newest_level(1);
        apply(&mut world, "lender", "traefik.enable=true\n~middlewares.m.addprefix.prefix=/lent");
        let labels = format!("{BARE}\n~routers.a.middlewares=m\n~routers.a.service=app\n{port}\n{of_admin}");
        let describe =
            |routing: Routing| routing.table.routes.into_iter().find(|route| route.name == "a").unwrap();
        let before = describe(apply(&mut world, "shop", &labels));
        let state = world.state.clone();
        let with_user = add_service(create_stack("shop", &labels), "auth", |spec| {
            spec.template.container.labels = parse_labels(of_user);
            record_author(&state, &Rights::default(), None, spec, SocketUpdate::Whole);
        });
        assert_eq!(describe(derive_after(&mut world, with_user)), before, "{of_user}");
        permit(&mut world, "shop", &["host:shop.org"]);
        let permitted = describe(Routing::derive(&world.state));
        assert!(permitted != before && matches!(permitted.target, RouteTarget::Tasks(_)), "{permitted:?}");
    }
}

#[test]
fn a_user_cannot_rename_an_admins_container_to_an_authorizer() {
    let mut world = World::at_newest_level(1);
    set_file(&mut world, "http.middlewares.sso.forwardAuth.address=http://auth:9091/verify");
    start_container(&mut world, "tool", "com.docker.compose.project=shop", |_| {});
    let service = world.tasks("run/tool")[0].service;
    let rename = |name: &str| refuse(&world, &Command::RenameContainer { service, name: name.to_owned() });
    assert!(rename("auth").contains("a middleware asks auth"));
    assert_eq!(rename("other"), "");
}

#[test]
fn a_users_middleware_reads_no_foreign_secret_that_an_admins_service_mounts() {
    for (owner, is_readable) in [("shop", true), ("bank", false)] {
        let mut world = World::at_newest_level(1);
        permit(&mut world, "shop", &["host:shop.org"]);
        let source = format!("{owner}_users");
        let add_secret = |mut command: Command| {
            if let Command::ApplyStack { spec, .. } = &mut command {
                let file =
                    FileSpec { version: "1".to_owned(), data: Some(vec![1].into()), ..FileSpec::default() };
                let file = if spec.name == owner {
                    file
                } else {
                    FileSpec { external: true, ..FileSpec::default() }
                };
                spec.files_mut(FileKind::Secret).insert(source.clone(), file);
            }
            command
        };
        world.request(add_secret(create_stack(owner, ""))).unwrap();
        let labels = format!("{BARE}\n~routers.a.middlewares=m\n~middlewares.m.basicauth.usersfile=/users");
        let command = add_service(create_stack_of_user("shop", &labels), "admin", |spec| {
            let source = source.clone();
            let version = String::new();
            let target = "/users".to_owned();
            let used =
                FileUse { kind: FileKind::Secret, source, version, target, uid: 0, gid: 0, mode: 0o444 };
            spec.template.container.files.push(used);
        });
        let routing = derive_after(&mut world, add_secret(command));
        assert_eq!(routing.files.len(), usize::from(is_readable), "{routing:?}");
    }
}

#[test]
fn only_new_clusters_redirect_routers_that_choose_nothing() {
    let mut world = World::with_nodes(1);
    world.propose(Command::RaiseLevel { to: Level::FIFTH }).unwrap();
    let old = derive_after(
        &mut world,
        add_traefik(create_stack("shop", BARE), "--entrypoints.web.http.middlewares=a@file"),
    );
    world.propose(Command::RaiseLevel { to: Level::SIXTH }).unwrap();
    assert_eq!(Routing::derive(&world.state).table, old.table);
    assert_eq!(
        (old.table.routes[0].steps.len(), old.sources[0].router.tls, describe_broken(&old)),
        (0, Tls::Internal, "")
    );
    let notes = list_notes(&world, &create_stack("blog", "~routers.b.rule=Host(`blog.org`)"));
    assert!(
        notes.contains("plain HTTP without a redirect") && notes.contains("--default-scheme https"),
        "{notes}"
    );

    let mut world = World::at_newest_level(1);
    world.recreate_replica();
    for (label, redirects, tls) in [
        ("priority=0", true, Tls::Public),
        ("entrypoints=web,websecure", true, Tls::Public),
        ("entrypoints=web", false, Tls::Off),
        ("tls=false", false, Tls::Internal),
    ] {
        let routing = apply(&mut world, "shop", &format!("{BARE}\n~routers.a.{label}"));
        let route = &routing.table.routes[0];
        // The route stays on port 80, so that no broader one gets its requests there.
        assert!(route.serves_http, "{label}");
        assert_eq!(
            (matches!(route.steps[..], [Step::RedirectScheme { .. }]), routing.sources[0].router.tls),
            (redirects, tls),
            "{label}"
        );
    }
    let notes = list_notes(&world, &create_stack("shop", BARE));
    assert!(
        notes.contains("route a will serve a redirect from HTTP, and HTTPS with a certificate from ACME"),
        "{notes}"
    );
    change_settings(&mut world, |settings| settings.options.https_port = 0);
    assert_eq!(apply(&mut world, "shop", BARE).table.routes[0].steps, []);
}

#[test]
fn routers_inherit_from_the_traefik_in_their_stack() {
    let both = "--entrypoints.web.address=:80 --entryPoints.public.address :443";
    let resolver = "--certificatesresolvers.le.acme.tlschallenge";
    let redirect = "--entrypoints.web.http.redirections.entryPoint.to=public";
    let labels = format!("{BARE}\n~middlewares.zip.compress=true");
    for (options, expected) in [
        ("--entrypoints.web.address=:80".to_owned(), (true, Tls::Off, 0)),
        (format!("{both} {resolver} --entrypoints.public.http.tls.certresolver=le"), (true, Tls::Public, 0)),
        (format!("{both} {resolver} {redirect} --entrypoints.public.http.tls"), (true, Tls::Public, 1)),
        (
            format!("{both} {redirect} --entrypoints.public.http.middlewares=zip@docker"),
            (true, Tls::Internal, 2),
        ),
        (
            format!("{both} {resolver} --entrypoints.public.http.tls=true --entrypoints.public.asDefault"),
            (false, Tls::Public, 0),
        ),
    ] {
        let mut world = World::at_newest_level(1);
        let command = add_traefik(create_stack("shop", &labels), &options);
        assert!(list_notes(&world, &command).contains("middlewares of its entry points"));
        let routing = derive_after(&mut world, command);
        let route = &routing.table.routes[0];
        assert_eq!(
            (route.serves_http, routing.sources[0].router.tls, route.steps.len()),
            expected,
            "{options}"
        );
        let other = apply(&mut world, "other", "~routers.a.rule=Host(`a-longer-name.org`)");
        assert!(matches!(other.table.routes[0].steps[..], [Step::RedirectScheme { .. }]));
    }
    let mut world = World::at_newest_level(1);
    let private = add_traefik(create_stack("shop", BARE), "--entrypoints.vpn.address=:8443");
    assert!(
        describe_broken(&derive_after(&mut world, private))
            .contains("an entry point that Wharf's proxy does not have")
    );
    let in_variables = add_service(create_stack("shop", BARE), "traefik", |spec| {
        spec.template.container.image = "traefik".to_owned();
        spec.template.container.environment = parse_labels(
            "TRAEFIK_ENTRYPOINTS_WEB_ADDRESS=:80\nTRAEFIK_PROVIDERS_DOCKER_EXPOSEDBYDEFAULT=false",
        );
    });
    assert_eq!(derive_after(&mut world, in_variables).table.routes, []);
}

#[test]
fn the_traefik_of_a_user_reaches_no_further_than_its_permits() {
    let mut world = World::at_newest_level(1);
    let state = world.state.clone();
    let options = "--entrypoints.websecure.http.tls.domains[0].main=bank.org --entrypoints.websecure.http.middlewares=guard@file";
    set_file(&mut world, "http.middlewares.guard.compress=true");
    permit(&mut world, "shop", &["host:shop.org"]);
    let routing = derive_after(&mut world, add_traefik(create_stack_of_user("shop", BARE), options));
    assert!(
        routing.sources[0].router.domains.is_empty() && describe_broken(&routing).contains("has no permit")
    );
    let mut world = World::at_newest_level(1);
    let beside_admin = change_services(add_traefik(create_stack("shop", BARE), options), |spec| {
        if spec.template.container.command.is_some() {
            record_author(&state, &Rights::default(), None, spec, SocketUpdate::Whole);
        }
    });
    let router = derive_after(&mut world, beside_admin).sources.remove(0).router;
    assert_eq!((router.domains.len(), router.middlewares.len()), (0, 0));
}

#[test]
fn middlewares_of_the_file_ask_only_services_of_admins() {
    let mut world = World::at_newest_level(1);
    set_file(
        &mut world,
        "http.middlewares.guard.chain.middlewares[0]=sso\nhttp.middlewares.sso.forwardAuth.address=http://auth:9091/verify",
    );
    let labels = format!("{BARE}\n~routers.a.middlewares=guard@file\n~middlewares.sso.compress=true");
    apply(&mut world, "shop", &labels);
    let state = world.state.clone();
    let of_user = add_service(create_stack("user", ""), "auth", |spec| {
        record_author(&state, &Rights::default(), None, spec, SocketUpdate::Whole);
    });
    assert!(
        describe_broken(&derive_after(&mut world, of_user)).contains("no service that an admin has applied")
    );
    let routing = derive_after(&mut world, add_service(create_stack("login", ""), "auth", |_| {}));
    assert!(matches!(routing.table.routes[0].steps[..], [_, Step::ForwardAuth(_)]), "{routing:?}");
    assert_eq!(routing.sources[0].helpers, [("login".to_owned(), ServiceName::new("login", "auth"))].into());
    let second = add_service(create_stack("second", ""), "auth", |_| {});
    assert!(describe_broken(&derive_after(&mut world, second)).contains("several stacks"));
    assert!(
        describe_broken(&apply(&mut world, "shop", &labels.replace("@file", "")))
            .contains("write guard@file")
    );
}

#[test]
fn users_get_the_middlewares_of_the_files_entry_points_without_a_choice() {
    let mut world = World::at_newest_level(1);
    set_file(
        &mut world,
        "http.middlewares.guard.addPrefix.prefix=/a\nentryPoints.websecure.http.middlewares[0]=guard@file",
    );
    permit(&mut world, "shop", &["host:shop.org"]);
    let stack = create_stack_of_user("shop", &format!("{BARE}\n~middlewares.guard.compress=true"));
    let routing = derive_after(&mut world, add_traefik(stack, "--entrypoints.web.address=:80"));
    assert_eq!(routing.table.routes[0].steps, [Step::AddPrefix("/a".to_owned())]);
    let naming = create_stack_of_user("shop", &format!("{BARE}\n~routers.a.middlewares=guard@file"));
    assert!(describe_broken(&derive_after(&mut world, naming)).contains("has no permit"));
}

#[test]
fn a_route_never_lacks_its_options_of_tls() {
    let mut world = World::at_newest_level(1);
    let route =
        |rule: &str, name: &str| format!("~routers.a.rule={rule}\n~routers.a.tls.options={name}@file");
    assert!(
        describe_broken(&apply(&mut world, "shop", &route("Host(`*.shop.org`)", "staff")))
            .contains("--traefik-file")
    );
    set_file(
        &mut world,
        "tls.options.staff.clientAuth.caFiles[0]=-----BEGIN CERTIFICATE-----\ntls.options.modern.minVersion=VersionTLS13
         tls.options.odd.clientAuth.clientAuthType=RequireAnyClientCert",
    );
    let table = Routing::derive(&world.state).table;
    assert_eq!(table.handshakes.find_name("eu.shop.org"), "staff");
    for (rule, name, reason) in [
        ("Host(`a.shop.org`)", "modern", "only one"),
        ("Path(`/`)", "modern", "limited by Host"),
        ("Host(`b.org`)", "odd", "RequireAnyClientCert"),
    ] {
        let routing = apply(&mut world, "other", &route(rule, name));
        assert!(
            matches!(&routing.table.routes[1].target, RouteTarget::Broken(found) if found.contains(reason)),
            "{routing:?}"
        );
    }
}

#[test]
fn labels_choose_the_network_and_the_time_for_last_requests() {
    let mut world = World::at_newest_level(1);
    for (labels, network, drain) in [
        ("", "shop_default", 30_000),
        ("traefik.docker.network=front\nwharf.route.drain=10m", "shop_front", 600_000),
    ] {
        let mut command = change_services(create_stack("shop", &format!("{BARE}\n{labels}")), |spec| {
            spec.template.container.networks.insert("shop_front".to_owned(), NetworkUse::default());
        });
        if let Command::ApplyStack { spec, .. } = &mut command {
            spec.networks.insert("shop_front".to_owned(), NetworkSpec::default());
        }
        let routing = derive_after(&mut world, command);
        assert!(
            routing.table.services.values().eq([&Reach::Network(world.state.network(network).unwrap().vni)])
        );
        world.run_until_idle();
        assert_eq!(find_drain_time(&world.state, &world.tasks("shop/web")[0]), Duration::from_millis(drain));
    }
}

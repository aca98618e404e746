//! Previews of branches: their rights, their names, what they cannot take from other stacks, and what they
//! leave.

use crate::{
    access::permit,
    world::{
        World,
        spec::{modify, replicated, restart_policy, volume_mount},
    },
};
use wharf_leader::{
    routing::Routing,
    sources::{
        DEFAULT_KEEP_TIME, Listing, adapt_for_preview, list_expired_previews, plan_cleanups, plan_poll,
        separate_networks,
    },
};
use wharf_model::{
    Delegate, FileSpec, Grant, Mount, MountKind, NetworkSpec, NetworkUse, Principal, RestartCondition,
    ServiceSpec, Source, SourceSpec, StackSpec, StandbyPolicy, VolumeSpec, docker_socket::CLUSTER_SOCKET,
    ids::Millis,
};
use wharf_replicated::{
    access::{Rights, SocketUpdate, record_author},
    command::{Command, DeploymentStep, Preparation, SourceChange},
    handlers::check_command,
};
use wharf_routes::table::RouteTarget;

const PREVIEW: &str = "shop-preview-f-x";
const VOLUME: &str = "shop-preview-f-x_data";
const DAY: u64 = 24 * 3_600_000;

/// Returns a cluster with an admin's source, which has seen the branch of [`PREVIEW`].
fn start(keep_preview_data: Option<Millis>) -> World {
    let mut world = World::at_newest_level(1);
    let spec = SourceSpec { previews: "*".to_owned(), max_previews: 20, ..SourceSpec::default() };
    let source = Box::new(Source { name: "shop".into(), spec, keep_preview_data, ..Source::default() });
    world.request(SourceChange::Set { source }.into()).unwrap();
    look(&mut world, "shop", &["f/x"]);
    world
}

fn read_source(world: &World) -> Source {
    Source::clone(world.state.source("shop").unwrap())
}

fn change_source(world: &mut World, change: impl FnOnce(&mut Source)) {
    let mut source = Box::new(read_source(world));
    change(&mut source);
    world.request(SourceChange::Set { source }.into()).unwrap();
}

fn look(world: &mut World, source: &str, branches: &[&str]) {
    let lines =
        branches.iter().chain(&["main"]).map(|name| format!("{}\trefs/heads/{name}\n", "1".repeat(40)));
    let listing = Listing::parse(&format!("ref: refs/heads/main\tHEAD\n{}", lines.collect::<String>()));
    if let Some(change) = plan_poll(&world.state, world.state.source(source).unwrap(), Ok(listing)) {
        world.propose(change.into()).unwrap();
    }
}

fn create_spec(name: &str, web: ServiceSpec) -> StackSpec {
    StackSpec { name: name.to_owned(), services: [("web".to_owned(), web)].into(), ..StackSpec::default() }
}

/// Takes the files of a branch to its stack, as the leader does.
fn deploy(world: &mut World, mut spec: StackSpec) -> Result<(), String> {
    let source = read_source(world);
    let rights = Rights::of_source(&world.state, &source, PREVIEW);
    adapt_for_preview("shop", &mut spec).map_err(|obstacle| obstacle.0)?;
    separate_networks(&world.state, &mut spec);
    for service in spec.services.values_mut() {
        record_author(&world.state, &rights, None, service, SocketUpdate::Whole);
    }
    let command = Box::new(Command::ApplyStack { spec, expected_version: None });
    check_command(&world.state, &rights, &command).map_err(|refusal| refusal.0)?;
    world.request(SourceChange::Request { stack: PREVIEW.to_owned(), accepts_loss: false }.into()).unwrap();
    let last = read_source(world).stacks[PREVIEW].deployments.last().unwrap().clone();
    let prepared = Preparation { commit: last.commit.clone(), ..Preparation::default() };
    let step = Box::new(DeploymentStep::Apply { prepared, command });
    world
        .propose(SourceChange::Advance { stack: PREVIEW.to_owned(), number: last.number, step }.into())
        .unwrap();
    world.run_for(1000);
    Ok(())
}

fn deploy_with_volume(world: &mut World) {
    let web =
        modify(replicated("web:1", 1), |web| web.template.container.mounts = vec![volume_mount(VOLUME)]);
    let volumes = [(VOLUME.to_owned(), VolumeSpec::default())].into();
    deploy(world, StackSpec { volumes, ..create_spec(PREVIEW, web) }).unwrap();
}

/// Lets time pass, cleans up, and returns whether the preview's data is still there.
fn has_data_after(world: &mut World, days: u64) -> bool {
    world.run_for(days * DAY);
    for change in plan_cleanups(&world.state, &read_source(world), world.now) {
        world.propose(change.into()).unwrap();
    }
    world.recreate_replica();
    world.state.volume(VOLUME).is_some_and(|volume| !volume.removing)
}

fn create_routed(name: &str, labels: &[(&str, &str)]) -> StackSpec {
    let network = format!("{name}_default");
    let web = modify(replicated("web:1", 1), |web| {
        web.labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        web.template.container.networks.insert(network.clone(), NetworkUse::default());
    });
    StackSpec { networks: [(network, NetworkSpec::default())].into(), ..create_spec(name, web) }
}

#[test]
fn the_preview_of_an_admins_source_has_no_rights_beyond_its_stack() {
    let mut world = start(None);
    assert_eq!(
        Rights::of_source(&world.state, &read_source(&world), PREVIEW).to_string(),
        format!("deploy:{PREVIEW}")
    );
    let roles =
        ["deploy:shop", "view:*", "operate:shop-preview-*"].map(|role| role.parse::<Grant>().unwrap());
    assert_eq!(Rights::from_iter(roles).confine_to(PREVIEW).to_string(), format!("operate:{PREVIEW}"));
    let secret = FileSpec { version: "a".to_owned(), data: Some(vec![1].into()), ..FileSpec::default() };
    let main = StackSpec {
        secrets: [("shop_key".to_owned(), secret.clone())].into(),
        volumes: [("shop_data".to_owned(), VolumeSpec::default())].into(),
        ..create_spec("shop", replicated("web:1", 1))
    };
    world.request(Command::ApplyStack { spec: main, expected_version: None }).unwrap();

    let plain = create_spec(PREVIEW, replicated("web:1", 1));
    let with =
        |change: &dyn Fn(&mut ServiceSpec)| create_spec(PREVIEW, modify(replicated("web:1", 1), change));
    let bind = |source: &str| {
        let kind = MountKind::Bind {
            source: source.to_owned(),
            propagation: None,
            submounts: Default::default(),
            create_host_path: false,
        };
        let mount = Mount { kind, target: "/mount".to_owned(), read_only: true };
        with(&|web| web.template.container.mounts = vec![mount.clone()])
    };
    let with_secret =
        |name: &str, file| StackSpec { secrets: [(name.to_owned(), file)].into(), ..plain.clone() };
    let with_volume = |name: &str, external| StackSpec {
        volumes: [(name.to_owned(), VolumeSpec { external, ..VolumeSpec::default() })].into(),
        ..plain.clone()
    };
    for (spec, reason) in [
        (bind(CLUSTER_SOCKET), "through Docker's socket"),
        (bind("/var/run/docker.sock"), "remove the mount"),
        (bind("/etc"), "bind-ro:/etc"),
        (with(&|web| web.template.container.isolation.privileged = true), "privileged"),
        (with_secret("shop_key", FileSpec { external: true, ..FileSpec::default() }), "secret:shop_key"),
        (with_volume("shop_data", true), "volume:shop_data"),
        // The main stack may declare these names with its next commit.
        (with_secret("key", secret), "COMPOSE_PROJECT_NAME"),
        (with_volume("data", false), "COMPOSE_PROJECT_NAME"),
    ] {
        let refusal = deploy(&mut world, spec).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    deploy(&mut world, plain).unwrap();
}

#[test]
fn a_preview_joins_a_shared_network_only_with_a_permit() {
    let mut world = start(None);
    world.request(Command::CreateNetwork { name: "edge".to_owned(), spec: NetworkSpec::default() }).unwrap();
    let fixed = NetworkUse { address: "172.22.1.250".parse().ok(), ..NetworkUse::default() };
    let web = modify(replicated("web:1", 1), |web| {
        web.template.container.networks =
            [("edge".to_owned(), NetworkUse::default()), ("back".to_owned(), fixed)].into();
    });
    let networks = [
        ("edge".to_owned(), NetworkSpec { external: true, ..NetworkSpec::default() }),
        ("back".to_owned(), NetworkSpec { subnet: "172.22.1.0/24".parse().ok(), ..NetworkSpec::default() }),
    ];
    let spec = StackSpec { networks: networks.into(), ..create_spec(PREVIEW, web) };
    deploy(&mut world, spec.clone()).unwrap();
    assert!(world.state.services_using_network("edge").is_empty());
    // The main stack still gets the name and the subnet.
    let main = StackSpec { name: "shop".to_owned(), ..spec.clone() };
    world.request(Command::ApplyStack { spec: main, expected_version: None }).unwrap();
    permit(&mut world, "shop-preview-*", &["network:edge"]);
    deploy(&mut world, spec).unwrap();
    assert_eq!(world.state.services_using_network("edge").len(), 2);
}

#[test]
fn a_preview_gets_names_below_the_main_stacks_and_changes_no_other_route() {
    let mut world = start(None);
    let middleware = ("traefik.http.middlewares.strip.stripprefix.prefixes", "/a");
    let main = create_routed("shop", &[("wharf.route", "shop.test:80"), middleware]);
    let borrower = [
        ("traefik.http.routers.blog.rule", "Host(`blog.test`)"),
        ("traefik.http.routers.blog.middlewares", "strip"),
        ("traefik.http.services.blog.loadbalancer.server.port", "80"),
    ];
    for spec in [main, create_routed("blog", &borrower)] {
        world.request(Command::ApplyStack { spec, expected_version: None }).unwrap();
    }
    let list_routes = |world: &World, is_of_preview: bool| {
        let routes = Routing::derive(&world.state).table.routes.into_iter();
        routes.filter(|route| (route.stack == PREVIEW) == is_of_preview).collect::<Vec<_>>()
    };
    let before = list_routes(&world, false);
    // The steps are the redirect to HTTPS and the borrowed middleware.
    assert!(before.iter().any(|route| route.stack == "blog" && route.steps.len() == 2), "{before:?}");

    let routed = |host: &str| create_routed(PREVIEW, &[("wharf.route", host), middleware]);
    let refusal = deploy(&mut world, routed("blog.test:80")).unwrap_err();
    assert!(refusal.contains("host:preview-f-x.blog.test"), "{refusal}");
    deploy(&mut world, routed("shop.test:80")).unwrap();
    assert_eq!(list_routes(&world, false), before);
    let own = list_routes(&world, true);
    assert!(own.iter().any(|route| matches!(route.target, RouteTarget::Tasks(_))), "{own:?}");
}

#[test]
fn the_www_of_a_preview_leads_to_the_preview() {
    let mut world = start(None);
    let labels = [("wharf.route", "shop.test:80,www.shop.test?redirect=shop.test")];
    world
        .request(Command::ApplyStack { spec: create_routed("shop", &labels), expected_version: None })
        .unwrap();
    deploy(&mut world, create_routed(PREVIEW, &labels)).unwrap();
    let routes = Routing::derive(&world.state).table.routes;
    let redirect =
        routes.iter().find(|route| route.stack == PREVIEW && route.target == RouteTarget::Nobody).unwrap();
    assert_eq!(redirect.rule.list_hosts(), ["preview-f-x.www.shop.test"]);
    assert!(format!("{:?}", redirect.steps).contains("}preview-f-x.shop.test$"), "{redirect:?}");
}

#[test]
fn a_preview_leaves_the_capacity_to_other_stacks() {
    let large = |priority| {
        modify(replicated("web:1", 1), |web| {
            web.template.resources.reservations.memory = 900;
            web.template.placement.priority = priority;
        })
    };
    let once = modify(large(0), |web| web.template.restart = restart_policy(RestartCondition::None, 0, None));
    for web in [large(5), once] {
        let mut world = start(None);
        deploy(&mut world, create_spec(PREVIEW, web)).unwrap();
        assert_eq!(world.running(&format!("{PREVIEW}/web")).len(), 1);
        world.apply("blog", vec![("web", large(-1))]).unwrap();
        world.run_for(120_000);
        assert_eq!(world.running("blog/web").len(), 1);
    }
}

#[test]
fn a_preview_has_a_standby_only_for_a_size_limit() {
    for (stack, size, has_standby) in
        [("shop", None, true), (PREVIEW, None, false), (PREVIEW, Some("2G"), true)]
    {
        let options = size.into_iter().map(|size| ("size".to_owned(), size.to_owned())).collect();
        let volume = VolumeSpec { standby: Some(StandbyPolicy::default()), options, ..VolumeSpec::default() };
        let volumes = [(VOLUME.to_owned(), volume)].into();
        let mut spec = StackSpec { volumes, ..create_spec(stack, replicated("web:1", 1)) };
        adapt_for_preview("shop", &mut spec).map_err(|obstacle| obstacle.0).unwrap();
        assert_eq!(spec.volumes[VOLUME].standby.is_some(), has_standby, "{stack}");
    }
}

#[test]
fn each_branch_gets_a_stack_and_keeps_it() {
    let mut world = start(None);
    let long = "a/".repeat(200) + "b";
    let branches = ["f/x", "f-x", "F_X", "ü", "ö", "a\u{a0}b", &long];
    look(&mut world, "shop", &branches);
    let list_stacks = |world: &World| {
        let stacks = read_source(world).stacks.into_iter();
        stacks.map(|(name, stack)| (name, stack.wanted.clone().unwrap().reference)).collect::<Vec<_>>()
    };
    let mut stacks = list_stacks(&world);
    assert_eq!(stacks.len(), 1 + branches.len(), "{:?}", read_source(&world).skipped_branches);
    look(&mut world, "shop", &branches[1..]);
    stacks.retain(|(name, _)| **name != *PREVIEW);
    assert_eq!(list_stacks(&world), stacks);

    // The names of secrets need nine more characters.
    let name = "s".repeat(40);
    let source = Source { name: name.as_str().into(), spec: read_source(&world).spec, ..Source::default() };
    world.request(SourceChange::Set { source: Box::new(source) }.into()).unwrap();
    look(&mut world, &name, &branches);
    let lengths: Vec<usize> =
        world.state.source(&name).unwrap().stacks.keys().map(|name| name.len()).collect();
    assert!(lengths.len() == 1 + branches.len() && lengths.iter().all(|length| *length <= 54), "{lengths:?}");
}

#[test]
fn the_data_of_a_preview_goes_a_week_after_its_branch() {
    let mut world = start(Some(DEFAULT_KEEP_TIME));
    deploy_with_volume(&mut world);
    assert!(has_data_after(&mut world, 8));
    look(&mut world, "shop", &[]);
    assert!(has_data_after(&mut world, 6));
    // A branch that returns gets its data, and its time begins anew.
    look(&mut world, "shop", &["f/x"]);
    assert!(has_data_after(&mut world, 8));
    look(&mut world, "shop", &[]);
    assert!(has_data_after(&mut world, 6) && list_expired_previews(&world.state).next().is_none());
    assert!(!has_data_after(&mut world, 2));
    assert_eq!(Vec::from_iter(list_expired_previews(&world.state)), [("shop", PREVIEW)]);
    has_data_after(&mut world, 31);
    assert!(read_source(&world).former_previews.is_empty());
}

#[test]
fn the_data_of_a_preview_stays_until_a_user_with_its_role_agrees() {
    let mut world = start(None);
    deploy_with_volume(&mut world);
    let stranger = Delegate {
        name: "bob".to_owned(),
        account: Principal::Account("other".into()),
        ..Delegate::default()
    };
    change_source(&mut world, |source| {
        source.author = stranger.clone();
        source.spec.previews = String::new();
    });
    look(&mut world, "shop", &["f/x"]);
    assert!(world.state.stack(PREVIEW).is_some(), "its author could not remove the stack");
    change_source(&mut world, |source| source.author = Delegate::default());
    look(&mut world, "shop", &["f/x"]);
    assert!(world.state.stack(PREVIEW).is_none() && has_data_after(&mut world, 100));
    change_source(&mut world, |source| {
        (source.author, source.keep_preview_data) = (stranger, Some(Millis(DAY)));
    });
    assert!(has_data_after(&mut world, 2));
    change_source(&mut world, |source| source.author = Delegate::default());
    assert!(!has_data_after(&mut world, 0));
}

#[test]
fn a_stack_that_takes_the_name_of_a_former_preview_keeps_the_data() {
    let mut world = start(Some(Millis(DAY)));
    deploy_with_volume(&mut world);
    look(&mut world, "shop", &[]);
    world.run_for(60_000);
    world.apply(PREVIEW, vec![("web", replicated("web:1", 1))]).unwrap();
    assert!(has_data_after(&mut world, 2) && read_source(&world).former_previews.is_empty());
}

#[test]
fn one_user_cannot_take_all_sources() {
    let mut world = World::at_newest_level(0);
    let rights = Rights::from_iter(["deploy:*".parse::<Grant>().unwrap()]);
    let add = |name: &str, account: &str| {
        let author = Delegate { account: Principal::Account(account.into()), ..Delegate::default() };
        Command::from(SourceChange::Set {
            source: Box::new(Source { name: name.into(), author, ..Source::default() }),
        })
    };
    for number in 0..50 {
        world.request(add(&format!("s{number}"), "bob")).unwrap();
    }
    let is_allowed = |name, account| check_command(&world.state, &rights, &add(name, account)).is_ok();
    assert_eq!(
        [is_allowed("more", "bob"), is_allowed("s1", "bob"), is_allowed("more", "ann")],
        [false, true, true]
    );
}

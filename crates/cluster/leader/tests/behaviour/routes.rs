//! Routes that the labels of services declare, who may declare them, and their certificates.

use crate::{
    access::{permit, refuse},
    world::{
        World,
        spec::{host_port, modify, replicated},
    },
};
use std::collections::BTreeSet;
use std::{sync::Arc, time::Duration};
use wharf_leader::routing::{
    Routing,
    certificates::{
        FALLBACK_NAME, choose_acme_settings, choose_challenge, expires_soon, is_due, is_served,
        list_entrances, list_private_hosts, list_wanted, rank_certificate, record_failure,
    },
};
use wharf_model::{
    Blob, ChallengeKind, IssuedCertificate, Issuer, LETS_ENCRYPT, LETS_ENCRYPT_STAGING, NetworkSpec,
    NetworkUse, ProxyRecord, ServiceName, ServiceSpec, SiteCertificate, StackSpec, ids::Timestamp,
    level::Level,
};
use wharf_replicated::{
    access::{Rights, SocketUpdate, record_author},
    command::Command,
    state::State,
};
use wharf_routes::{step::Step, table::RouteTarget};

/// Returns a stack with one service and its network. `labels` has one in each line, and `~` stands for
/// `traefik.http.`.
pub fn create_stack(name: &str, labels: &str) -> Command {
    let network = format!("{name}_default");
    let service = modify(replicated("web:1", 1), |spec| {
        let pairs = labels.lines().filter_map(|line| line.trim().split_once('='));
        spec.template.container.labels =
            pairs.map(|(label, value)| (label.replace('~', "traefik.http."), value.to_owned())).collect();
        spec.template.container.networks.insert(network.clone(), NetworkUse::default());
    });
    let services = [("web".to_owned(), service)].into();
    let networks = [(network, NetworkSpec::default())].into();
    Command::ApplyStack {
        spec: StackSpec { name: name.to_owned(), services, networks, ..StackSpec::default() },
        expected_version: None,
    }
}

pub fn change_services(mut command: Command, change: impl FnMut(&mut ServiceSpec)) -> Command {
    if let Command::ApplyStack { spec, .. } = &mut command {
        spec.services.values_mut().for_each(change);
    }
    command
}

pub fn create_stack_of_user(name: &str, labels: &str) -> Command {
    change_services(create_stack(name, labels), |spec| {
        record_author(&State::default(), &Rights::default(), None, spec, SocketUpdate::Whole);
    })
}

pub fn apply(world: &mut World, name: &str, labels: &str) -> Routing {
    world.request(create_stack(name, labels)).unwrap();
    world.run_until_idle();
    Routing::derive(&world.state)
}

pub fn describe_broken(routing: &Routing) -> &str {
    if let RouteTarget::Broken(reason) = &routing.table.routes[0].target { reason } else { "" }
}

#[test]
fn all_nodes_join_the_network_of_a_route() {
    let mut world = World::at_newest_level(3);
    let routing = apply(&mut world, "shop", "wharf.route=shop.test");
    assert_eq!(world.state.network("shop_default").unwrap().nodes.len(), 1);
    for command in routing.extend_networks(&world.state) {
        world.propose(command).unwrap();
    }
    assert_eq!(world.state.network("shop_default").unwrap().nodes.len(), 3);
    assert_eq!(routing.extend_networks(&world.state), []);
}

#[test]
fn a_rollback_restores_the_routes() {
    let mut world = World::at_newest_level(1);
    let first = apply(&mut world, "shop", "wharf.route=one.test");
    assert_ne!(apply(&mut world, "shop", "wharf.route=two.test").table, first.table);
    world.request(Command::UndoRollout { service: ServiceName::new("shop", "web"), to: None }).unwrap();
    assert_eq!(Routing::derive(&world.state).table, first.table);
}

#[test]
fn each_version_keeps_the_port_of_its_route() {
    let deploy = |world: &mut World, version: &str, route: &str| {
        let command = change_services(create_stack("shop", ""), |spec| {
            spec.template.container.environment.insert("VERSION".to_owned(), version.to_owned());
            spec.labels.insert("wharf.route".to_owned(), route.to_owned());
        });
        world.request(command).unwrap();
        world.run_until_idle();
    };
    let list_ports = |world: &World| {
        let routing = Routing::derive(&world.state);
        let RouteTarget::Tasks(backend) = &routing.table.routes[0].target else { panic!("{routing:?}") };
        [1, 2].map(|version| backend.pool.find_port(backend.pool.services[0], version).choose(None))
    };
    let mut world = World::at_newest_level(1);
    deploy(&mut world, "1", "shop.test:81");
    deploy(&mut world, "1", "shop.test:80");
    assert_eq!(list_ports(&world)[0], 80, "a change of only the port reaches the running tasks");
    deploy(&mut world, "2", "shop.test:8080");
    world.recreate_replica();
    assert_eq!(list_ports(&world), [80, 8080]);
    world.request(Command::UndoRollout { service: ServiceName::new("shop", "web"), to: None }).unwrap();
    world.run_until_idle();
    assert_eq!(list_ports(&world), [80, 8080]);
    deploy(&mut world, "1", "shop.test:82");
    assert_eq!(list_ports(&world), [82, 8080]);
}

#[test]
fn an_upgrade_leaves_existing_labels_to_traefik() {
    let mut world = World::with_nodes(1);
    world.propose(Command::RaiseLevel { to: Level::FOURTH }).unwrap();
    apply(&mut world, "old", "~routers.old.rule=Host(`old.test`)");
    world.propose(Command::RaiseLevel { to: Level::FIFTH }).unwrap();
    world.recreate_replica();
    let routing = apply(&mut world, "new", "wharf.route=new.test");
    assert_eq!(routing.table.routes.iter().map(|route| route.stack.as_str()).collect::<Vec<_>>(), ["new"]);
}

#[test]
fn a_middleware_of_another_stack_must_be_unique() {
    let mut world = World::at_newest_level(1);
    let user =
        "~routers.shop.rule=Host(`shop.test`)\n~routers.shop.tls=true\n~routers.shop.middlewares=guard@file";
    assert!(
        describe_broken(&apply(&mut world, "shop", user)).contains("no label defines the middleware guard")
    );
    let chain = "~middlewares.guard.chain.middlewares=inner\n~middlewares.inner.addprefix.prefix=/a";
    assert_eq!(apply(&mut world, "login", chain).table.routes[0].steps, [Step::AddPrefix("/a".to_owned())]);
    assert!(describe_broken(&apply(&mut world, "other", chain)).contains("several other stacks"));
    let own = format!("{user}\n~middlewares.guard.chain.middlewares=guard");
    assert!(describe_broken(&apply(&mut world, "shop", &own)).contains("a chain contains itself"));
    let foreign = format!("{user}\n~middlewares.guard.forwardauth.address=http://login_web");
    assert!(describe_broken(&apply(&mut world, "shop", &foreign)).contains("no service of stack shop"));
}

#[test]
fn users_need_a_permit_for_what_other_stacks_could_lose() {
    let mut world = World::at_newest_level(1);
    permit(&mut world, "shop", &["host:shop.test", "host:*.shop.test"]);
    let cases = [
        ("wharf.route=shop.test,a.b.shop.test,*.shop.test\n~middlewares.own.compress=true", ""),
        ("wharf.route=bank.test", "host:bank.test"),
        ("wharf.route=myshop.test", "host:myshop.test"),
        ("~routers.a.rule=Host(`shop.test`) || PathPrefix(`/`)", "'host:*'"),
        ("~routers.a.rule=Host(`shop.test`)\n~routers.a.tls.domains[0].main=*.test", "'host:*.test'"),
        ("~routers.a.rule=Host(`shop.test`)\n~routers.a.middlewares=guard", "middleware:guard"),
    ];
    for (labels, needed) in cases {
        let refusal = refuse(&world, &create_stack_of_user("shop", labels));
        assert_eq!(refusal.rsplit("wharf permit add shop ").next().unwrap(), needed, "{labels}");
    }
    let publishing = change_services(create_stack("shop", ""), |spec| {
        spec.template.container.ports = vec![host_port(443)];
    });
    assert!(refuse(&world, &publishing).contains("wharf permit add shop port:443"));
}

#[test]
fn routes_of_users_depend_on_their_current_permits() {
    let mut world = World::at_newest_level(1);
    let (guard, shop) = (
        "~middlewares.guard.compress=true",
        "~routers.shop.rule=Host(`shop.test`)\n~routers.shop.middlewares=guard",
    );
    world.request(create_stack_of_user("shop", shop)).unwrap();
    assert_eq!(apply(&mut world, "login", guard).table.routes, []);
    permit(&mut world, "shop", &["host:shop.test"]);
    assert!(describe_broken(&Routing::derive(&world.state)).contains("has no permit"));
    permit(&mut world, "shop", &["host:shop.test", "middleware:guard"]);
    // A user can neither make the name ambiguous, nor give its meaning.
    world.request(create_stack_of_user("other", guard)).unwrap();
    assert_eq!(describe_broken(&Routing::derive(&world.state)), "");
    assert!(describe_broken(&apply(&mut world, "login", "")).contains("no admin has defined"));
}

#[test]
fn only_public_names_that_ask_for_https_go_to_acme() {
    let mut world = World::at_newest_level(1);
    let routing = apply(
        &mut world,
        "shop",
        "wharf.route=shop.org,db.internal,*.lan,a.lan,http://plain.org\n~routers.a.rule=Host(`quiet.org`)\n~routers.a.tls=false",
    );
    let wanted: Vec<_> = list_wanted(&world.state, &routing, Timestamp(0)).into_keys().collect();
    let internal =
        ["*.lan", "db.internal", FALLBACK_NAME, "quiet.org"].map(|name| (Issuer::Cluster, name.to_owned()));
    assert_eq!(wanted, [&internal[..], &[(Issuer::Acme, "shop.org".to_owned())]].concat());
}

#[test]
fn failed_requests_stay_below_the_limit_of_lets_encrypt() {
    let mut world = World::at_newest_level(1);
    let routing = apply(&mut world, "shop", "wharf.route=shop.org");
    let entrances = list_entrances(&world.state, &routing);
    let mut attempts = Vec::new();
    for now in (0..3600).map(|second| Timestamp(second * 1000)) {
        if is_due(&world.state, Issuer::Acme, "shop.org", now) {
            attempts.push(choose_challenge(&world.state, &entrances, "shop.org").unwrap());
            let record = ProxyRecord::Certificate(Arc::new(record_failure(
                &world.state,
                Issuer::Acme,
                "shop.org",
                "no",
                None,
                now,
            )));
            world.propose(Command::StoreProxyRecord { record }).unwrap();
        }
    }
    assert_eq!(attempts, [ChallengeKind::Http, ChallengeKind::TlsAlpn].repeat(2));
}

const DAY: u64 = 86_400_000;

/// Returns a certificate that is due after 60 days, and expires after 90.
fn create_certificate(name: &str, directory: &str) -> SiteCertificate {
    let issued = IssuedCertificate {
        names: vec![name.to_owned()],
        chain: String::new(),
        key: Blob::from(vec![1]),
        fingerprint: name.to_owned(),
        expires: Timestamp(90 * DAY),
        directory: directory.to_owned(),
    };
    let issued = Some(issued);
    let due = Timestamp(60 * DAY);
    SiteCertificate {
        issuer: Issuer::Acme,
        name: name.into(),
        issued,
        due,
        failures: 0,
        postponements: 0,
        problem: String::new(),
    }
}

fn store_certificate(world: &mut World, certificate: SiteCertificate) {
    let record = ProxyRecord::Certificate(Arc::new(certificate));
    world.propose(Command::StoreProxyRecord { record }).unwrap();
}

#[test]
fn another_authority_does_not_replace_a_certificate_with_a_worse_one() {
    let private = "https://ca.internal/directory";
    for (issued_by, authority, first_due_day, renewed_by) in [
        (LETS_ENCRYPT, LETS_ENCRYPT_STAGING, 60, LETS_ENCRYPT),
        (private, LETS_ENCRYPT_STAGING, 60, private),
        (LETS_ENCRYPT, private, 60, private),
        (LETS_ENCRYPT_STAGING, LETS_ENCRYPT_STAGING, 60, LETS_ENCRYPT_STAGING),
        (LETS_ENCRYPT_STAGING, private, 0, private),
        (private, LETS_ENCRYPT, 0, LETS_ENCRYPT),
    ] {
        let mut world = World::at_newest_level(1);
        store_certificate(&mut world, create_certificate("shop.org", issued_by));
        let mut settings = wharf_model::ProxySettings::clone(world.state.proxy_settings());
        settings.acme.directory = authority.to_owned();
        world.propose(Command::StoreProxyRecord { record: ProxyRecord::Settings(settings.into()) }).unwrap();
        let due = (0..100).find(|day| is_due(&world.state, Issuer::Acme, "shop.org", Timestamp(day * DAY)));
        assert_eq!(due, Some(first_due_day), "from {issued_by} to {authority}");
        let issued = create_certificate("shop.org", issued_by).issued;
        let choose = |day: u64| choose_acme_settings(&world.state, issued.as_ref(), Timestamp(day * DAY));
        assert_eq!(choose(60).directory, renewed_by, "from {issued_by} to {authority}");
        assert_eq!(choose(90).directory, authority, "after the expiry");
    }
    let rank = |name, directory| rank_certificate(&create_certificate(name, directory));
    assert!(rank("*.shop.org", LETS_ENCRYPT_STAGING) < rank("eu.shop.org", LETS_ENCRYPT));
    let own = SiteCertificate { issuer: Issuer::Cluster, ..create_certificate("eu.shop.org", "") };
    assert!(rank_certificate(&own) < rank("*.shop.org", LETS_ENCRYPT));
}

#[test]
fn names_below_a_failing_wildcard_get_certificates_only_on_its_last_day() {
    let mut world = World::at_newest_level(1);
    let routing = apply(&mut world, "shop", "wharf.route=*.shop.org,eu.shop.org");
    store_certificate(
        &mut world,
        SiteCertificate { failures: 1, ..create_certificate("*.shop.org", LETS_ENCRYPT) },
    );
    let key = (Issuer::Acme, "eu.shop.org".to_owned());
    let first =
        (60..100).find(|day| list_wanted(&world.state, &routing, Timestamp(day * DAY)).contains_key(&key));
    assert_eq!(first, Some(89));
}

#[test]
fn only_an_adopted_certificate_gets_its_successor_before_it_expires() {
    for (name, first_day) in [("shop.org", 90), ("shop.org.adopted", 60)] {
        let mut world = World::at_newest_level(1);
        let routing = apply(&mut world, "shop", "wharf.route=shop.org");
        let upload =
            SiteCertificate { issuer: Issuer::User, name: name.into(), ..create_certificate("shop.org", "") };
        store_certificate(&mut world, upload);
        let key = (Issuer::Acme, "shop.org".to_owned());
        let first =
            (0..100).find(|day| list_wanted(&world.state, &routing, Timestamp(day * DAY)).contains_key(&key));
        assert_eq!(first, Some(first_day), "{name}");
    }
}

#[test]
fn a_busy_authority_gets_its_pause_and_the_same_challenge() {
    let mut world = World::at_newest_level(1);
    let now = Timestamp(DAY);
    let routing = apply(&mut world, "shop", "wharf.route=shop.org");
    let entrances = list_entrances(&world.state, &routing);
    for (pause, delay, next) in [
        (Some(Duration::from_secs(7200)), 7_200_000, ChallengeKind::Http),
        (Some(Duration::ZERO), 60_000, ChallengeKind::Http),
        (None, 600_000, ChallengeKind::TlsAlpn),
        (Some(Duration::MAX), 7 * DAY, ChallengeKind::TlsAlpn),
    ] {
        let failed = record_failure(&world.state, Issuer::Acme, "shop.org", "no", pause, now);
        assert_eq!(failed.due, now.plus_millis(delay), "{pause:?}");
        store_certificate(&mut world, failed);
        assert_eq!(choose_challenge(&world.state, &entrances, "shop.org"), Ok(next), "{pause:?}");
    }
}

#[test]
fn only_certificates_that_are_not_renewed_cause_a_warning() {
    let healthy = create_certificate("shop.org", LETS_ENCRYPT);
    let first_day = |known: SiteCertificate| (0..100).find(|day| expires_soon(&known, Timestamp(day * DAY)));
    assert_eq!(first_day(SiteCertificate { due: Timestamp(88 * DAY), ..healthy.clone() }), Some(89));
    assert_eq!(
        first_day(SiteCertificate { due: Timestamp(88 * DAY), failures: 1, ..healthy.clone() }),
        Some(69)
    );
    assert_eq!(
        first_day(SiteCertificate { due: Timestamp(90 * DAY), issuer: Issuer::User, ..healthy.clone() }),
        Some(69)
    );
    // Without its private authority, the cluster issues the certificate of an internal name.
    let state = World::at_newest_level(1).state;
    let none = BTreeSet::new();
    assert!(is_served(&state, &none, &healthy));
    assert!(!is_served(&state, &none, &create_certificate("db.internal", "https://ca.internal")));
}

#[test]
fn a_route_that_changes_to_the_clusters_authority_gets_no_certificate_of_acme() {
    let mut world = World::at_newest_level(1);
    let certificate = create_certificate("shop.org", LETS_ENCRYPT);
    let private = "~routers.a.rule=Host(`shop.org`)\n~routers.a.tls=false";
    for (labels, expected) in
        [(private, false), (&format!("{private}\nwharf.route=shop.org/b"), true), ("", true)]
    {
        let hosts = list_private_hosts(&apply(&mut world, "shop", labels));
        assert_eq!(is_served(&world.state, &hosts, &certificate), expected, "{labels}");
    }
}

#[test]
fn manual_renewals_do_not_delay_the_next_attempt_for_long() {
    let mut world = World::at_newest_level(1);
    let now = Timestamp(DAY);
    let routing = apply(&mut world, "shop", "wharf.route=shop.org");
    let mut challenges = Vec::new();
    for _ in 0..8 {
        let failed = record_failure(&world.state, Issuer::Acme, "shop.org", "no", None, now);
        assert!(failed.due <= now.plus_millis(600_000), "{failed:?}");
        store_certificate(&mut world, SiteCertificate { due: Timestamp(0), ..failed });
        challenges.push(
            choose_challenge(&world.state, &list_entrances(&world.state, &routing), "shop.org").unwrap(),
        );
    }
    assert!(
        challenges
            .windows(3)
            .all(|kinds| kinds.contains(&ChallengeKind::Http) && kinds.contains(&ChallengeKind::TlsAlpn))
    );
}

#[test]
fn tasks_in_the_network_of_a_lost_node_get_no_requests() {
    use wharf_model::{Mode, NetworkMode, NodeDescription};
    use wharf_routes::table::Reach;
    let mut world = World::at_newest_level(2);
    for index in 0..2 {
        let node = world.node(index);
        let known = (*world.state.node(node).unwrap().description).clone();
        let description = NodeDescription { address: format!("10.0.0.{index}"), ..known };
        world.request(Command::DescribeNode { node, description }).unwrap();
    }
    let stack = change_services(create_stack("shop", "wharf.route=shop.test:80"), |spec| {
        spec.mode = Mode::Global;
        spec.template.container.network_mode = NetworkMode::Host;
        spec.template.container.networks.clear();
    });
    world.request(stack).unwrap();
    world.run_until_idle();
    world.lose_node(world.node(0));
    let reaches: Vec<Reach> = Routing::derive(&world.state).table.services.values().cloned().collect();
    assert_eq!(reaches, [Reach::Nodes(vec![[10, 0, 0, 1].into()])]);
}

#[test]
fn a_task_in_the_network_of_its_node_keeps_the_port_of_its_route() {
    use wharf_model::{NetworkMode, NodeDescription};
    let mut world = World::at_newest_level(1);
    let node = world.node(0);
    let known = (*world.state.node(node).unwrap().description).clone();
    let description = NodeDescription { address: "10.0.0.1".to_owned(), ..known };
    world.request(Command::DescribeNode { node, description }).unwrap();
    let create = |labels: &str| {
        change_services(create_stack("shop", labels), |spec| {
            spec.template.container.network_mode = NetworkMode::Host;
            spec.template.container.networks.clear();
        })
    };
    let list_ports = |world: &World| -> Vec<u16> {
        let table = Routing::derive(&world.state).table;
        let RouteTarget::Tasks(backend) = &table.routes[0].target else { panic!("{table:?}") };
        let service = backend.pool.services[0];
        let versions = table.host_versions[&service].iter();
        versions.map(|version| backend.pool.find_port(service, *version).choose(None)).collect()
    };
    world.request(create("wharf.route=shop.test:8080")).unwrap();
    world.run_until_idle();
    world.request(create("wharf.route=shop.test:8081")).unwrap();
    assert_eq!(list_ports(&world), [8080], "the old task still runs");
    world.run_until_idle();
    assert_eq!(list_ports(&world), [8081]);
}

#[test]
fn a_route_to_the_network_of_a_node_is_plain_only_without_a_tunnel() {
    use wharf_leader::routing::find_plain_path;
    use wharf_model::NodeDescription;
    let explain = |index: usize, change: fn(&mut NodeDescription)| {
        let mut world = World::at_newest_level(2);
        for position in 0..2 {
            let node = world.node(position);
            let known = (*world.state.node(node).unwrap().description).clone();
            let address = format!("10.0.0.{}", position + 1);
            let mut description = NodeDescription { address, takes_host_routes: true, ..known };
            if position == index {
                change(&mut description);
            }
            world.request(Command::DescribeNode { node, description }).unwrap();
        }
        find_plain_path(&world.state, [world.node(1)]).map(|path| path.describe_remedy())
    };
    assert_eq!(explain(0, |_| {}), None);
    for index in 0..2 {
        assert_eq!(explain(index, |node| node.takes_host_routes = false), Some("finish the upgrade"));
    }
    let make_rootless: fn(&mut NodeDescription) =
        |node| drop(node.labels.insert("rootless".to_owned(), "true".to_owned()));
    assert_eq!(explain(1, make_rootless), Some("place the service on another node"));
    assert_eq!(explain(0, make_rootless), None, "such a node has no proxy");
}

#[test]
fn a_proxy_without_a_subnet_keeps_its_route_to_the_network_of_a_node() {
    use wharf_leader::routing::{find_plain_path, list_task_nodes};
    use wharf_model::{INGRESS_NETWORK, NetworkMode, NodeDescription};
    let mut world = World::at_newest_level(1);
    let spec = NetworkSpec { subnet: Some("10.9.0.0/24".parse().unwrap()), ..NetworkSpec::default() };
    world.request(Command::CreateNetwork { name: INGRESS_NETWORK.to_owned(), spec }).unwrap();
    let joins = |world: &mut World, index: usize| {
        let node = world.node(index);
        let known = (*world.state.node(node).unwrap().description).clone();
        let address = format!("10.0.0.{}", index + 1);
        let description = NodeDescription { address, takes_host_routes: true, ..known };
        world.request(Command::DescribeNode { node, description }).unwrap();
        world
            .request(Command::ExtendNetwork { name: INGRESS_NETWORK.to_owned(), nodes: vec![node] })
            .unwrap();
        world.state.network(INGRESS_NETWORK).unwrap().nodes.contains_key(&node)
    };
    assert!(joins(&mut world, 0));
    let stack = change_services(create_stack("shop", "wharf.route=shop.test:80"), |spec| {
        spec.template.container.network_mode = NetworkMode::Host;
        spec.template.container.networks.clear();
    });
    world.request(stack).unwrap();
    world.run_until_idle();
    let left_out = (1..100).find(|index| {
        assert!(Routing::derive(&world.state).table.direct_proxies.is_empty());
        world.add_node(1_000_000_000, 1 << 30);
        !joins(&mut world, *index)
    });
    let address = format!("10.0.0.{}", left_out.unwrap() + 1).parse().unwrap();
    let table = Routing::derive(&world.state).table;
    assert_eq!((table.direct_proxies, table.tunnelled_hosts.len()), (BTreeSet::from([address]), 1));
    let path = find_plain_path(&world.state, list_task_nodes(&world.state, world.service("shop/web")));
    assert_eq!(path.map(|path| path.describe_remedy()), Some("remove networks that nothing uses"));
}

#[test]
fn each_failure_leads_a_request_further_out_and_near_tasks_take_turns() {
    use wharf_routes::attempts::list_candidates;
    use wharf_routes::control::Proximity::{Anywhere, Node, Site};
    let ranked = [(Node, 'n'), (Site, 's'), (Site, 't'), (Anywhere, 'x'), (Anywhere, 'y')];
    let order = |failures, turn| -> String { list_candidates(&ranked, failures, turn).collect() };
    assert_eq!([order(0, 0), order(0, 1)], ["nstxy", "ntsyx"]);
    assert_eq!([order(1, 0), order(2, 1), order(3, 0)], ["stxyn", "tsyxn", "xynst"]);
    assert_eq!(list_candidates(&ranked[3..], 1, 3).collect::<String>(), "yx");
}

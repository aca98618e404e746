//! Routers that cannot be read, routes that get no requests, and labels without an effect.

use crate::{
    access::permit,
    routes::{apply, change_services, create_stack, create_stack_of_user},
    world::{World, spec::job},
};
use wharf_leader::{
    preview::preview,
    routing::{
        Routing,
        certificates::{is_due, list_wanted},
        list_closed_routes,
    },
};
use wharf_model::{IssuedCertificate, Issuer, ProxyRecord, SiteCertificate, ids::Timestamp};
use wharf_replicated::command::Command;
use wharf_routes::{rule::Rule, table::RouteTarget};

fn is_match(rule: &Rule, host: &str, path: &str) -> bool {
    match rule {
        Rule::All(rules) => rules.iter().all(|rule| is_match(rule, host, path)),
        Rule::Any(rules) => rules.iter().any(|rule| is_match(rule, host, path)),
        Rule::Not(rule) => !is_match(rule, host, path),
        Rule::Host(name) => name == host,
        Rule::PathPrefix(prefix) => path.starts_with(prefix),
        other => panic!("the tests do not use {other:?}"),
    }
}

/// Returns the addresses at which requests are refused, of some at the hosts `a`, `b` and `c`.
fn list_closed(routing: &Routing) -> String {
    let is_closed = |address: &&str| {
        let (host, path) = address.split_at(1);
        let route = routing.table.routes.iter().find(|route| is_match(&route.rule, host, path));
        route.is_some_and(|route| matches!(route.target, RouteTarget::Broken(_)))
    };
    ["a/", "a/admin", "b/", "b/admin", "c/", "c/admin"]
        .into_iter()
        .filter(is_closed)
        .collect::<Vec<_>>()
        .join(" ")
}

fn list_notes(world: &World, command: Command) -> String {
    let Command::ApplyStack { spec, .. } = command else { panic!("{command:?} has no stack") };
    let plan = preview(&world.state, &spec).unwrap();
    plan.notes.into_iter().map(|note| note.text + "\n").collect()
}

#[test]
fn only_a_route_that_works_counts_as_closed_by_a_change() {
    let mut world = World::at_newest_level(1);
    let working = "~routers.a.rule=Host(`a`)";
    apply(&mut world, "shop", working);
    let list = |world: &World, labels: &str| {
        Vec::from_iter(
            list_closed_routes(&world.state, &create_stack("shop", labels))
                .into_iter()
                .map(|route| route.name),
        )
    };
    let faulty = format!("{working}\n~routers.a.middlewares=missing");
    assert_eq!(list(&world, &faulty), ["a"]);
    assert_eq!(
        list(&world, &format!("{working}\n~routers.b.rule=Host(`b`)\n~routers.b.middlewares=missing")),
        [""; 0]
    );
    assert_eq!(list(&world, "~routers.b.rule=Host(`b`)"), [""; 0], "a removed route is the user's choice");
    apply(&mut world, "shop", &faulty);
    assert_eq!(list(&world, &format!("{faulty},other")), [""; 0]);
}

#[test]
fn a_router_that_cannot_be_read_opens_nothing() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, "other", "~routers.c.rule=Host(`c`)");
    let cases = [
        ("Host(`a`) && PathRegexp(`^/(?!public)`)", "", "a/ a/admin"),
        ("Host(`a`) && PathPrefix(`/admin`) && !Cookie(`a`)", "", "a/admin"),
        ("Host(`a`) && !(PathPrefix(`/admin`) && Cookie(`a`))", "", "a/ a/admin"),
        ("Host(`https://a:8080`) && PathPrefix(`/admin`)", "", "a/admin"),
        ("Host('a') & PathPrefix('/admin'", "", "a/ a/admin"),
        ("Host(`c`) && PathPrefix(`admin`)", "", "c/ c/admin"),
        ("HostRegexp(`(`) && PathPrefix(`/admin`)", "", "a/admin b/admin"),
        ("Host(``) && PathPrefix(`/admin`)", "", ""),
        ("Host(`a`) && PathPrefix(`admin`)", "priority=1", ""),
        ("Host(`a`) && PathPrefix(`/admin`)", "rulesyntax=v4", "a/admin"),
        ("Host(`a`) && PathPrefix(`/admin`)", "service=api@internal", "a/admin"),
        ("Host(`a`) && PathPrefix(`/admin`)", "entrypoints=outside", "a/admin"),
        ("PathPrefix(`/admin`)", "entrypoints=outside", ""),
        ("Host(`a`)", "priority=high", "a/ a/admin"),
    ];
    let broad = "~routers.a.rule=Host(`a`)\n~routers.b.rule=Host(`b`)\n~middlewares.guard.compress=true";
    for (rule, option, closed) in cases {
        let labels =
            format!("{broad}\n~routers.x.rule={rule}\n~routers.x.middlewares=guard\n~routers.x.{option}");
        assert_eq!(list_closed(&apply(&mut world, "shop", &labels)), closed, "{rule} with {option}");
    }
    let unsure = "traefik.enable=yes\n~routers.x.rule=Host(`c`) && PathPrefix(`/admin`)";
    assert!(
        list_notes(&world, create_stack("shop", unsure))
            .contains("route x will answer with 503: label traefik.enable")
    );
    assert_eq!(list_closed(&apply(&mut world, "shop", unsure)), "c/admin");
}

#[test]
fn a_router_of_a_user_closes_only_what_the_user_may_serve() {
    let mut world = World::at_newest_level(1);
    apply(&mut world, "other", "~routers.c.rule=Host(`c`)");
    permit(&mut world, "shop", &["host:a"]);
    for rest in ["", " && Cookie(`a`)"] {
        let labels = format!(
            "~routers.a.rule=Host(`a`)\n~routers.x.rule=Host(`a`, `b`, `c`) && PathPrefix(`/admin`){rest}"
        );
        world.request(create_stack_of_user("shop", &labels)).unwrap();
        let routing = Routing::derive(&world.state);
        assert_eq!(list_closed(&routing), "a/admin");
        assert!(list_wanted(&world.state, &routing, Timestamp(0)).keys().all(|(_, name)| name != "b"));
    }
}

#[test]
fn a_route_is_shadowed_if_an_earlier_one_matches_all_its_requests() {
    let mut world = World::at_newest_level(1);
    let cases = [
        ("Host(`a.test`)", "priority=1", "Host(`a.test`)", true),
        ("Host(`*.test`)", "priority=1", "Host(`a.test`, `b.test`) && Method(`GET`)", true),
        ("Host(`a`) && PathPrefix(`/a`)", "priority=1", "Path(`/a/b`) && Host(`a`)", true),
        ("PathPrefix(`/`)", "entrypoints=web", "Host(`a`)", true),
        ("Host(`a`) && PathPrefix(`/a`)", "priority=1", "Host(`a`)", false),
        ("Host(`a`)", "priority=1", "Host(`a`) || Host(`b`)", false),
    ];
    for (first, option, second, is_shadowed) in cases {
        let labels = format!(
            "~routers.a.rule={first}\n~routers.a.priority=999\n~routers.b.rule={second}\n~routers.b.{option}"
        );
        let routing = apply(&mut world, "shop", &labels);
        let shadows: Vec<_> =
            routing.find_shadows().into_iter().map(|shadow| Some(shadow?.name.as_str())).collect();
        assert_eq!(shadows, [None, is_shadowed.then_some("a")], "{first} before {second}");
    }
    apply(&mut world, "shop", "wharf.route=http://twice.test");
    assert_eq!(list_notes(&world, create_stack("second", "wharf.route=twice.test")), "");
    assert!(
        list_notes(&world, create_stack("second", "wharf.route=http://twice.test"))
            .contains("gets no requests")
    );
}

#[test]
fn the_plan_names_labels_without_an_effect() {
    let world = World::at_newest_level(1);
    let in_network = |name| create_stack("shop", &format!("wharf.route=a\ntraefik.docker.network={name}"));
    assert!(list_notes(&world, in_network("front")).contains("it is not in network front"));
    assert!(!list_notes(&world, in_network("shop_default")).contains("network"));
    let of_job = change_services(in_network("default"), |spec| spec.mode = job("web:1", 1, 1).mode);
    assert!(list_notes(&world, of_job).contains("because it is a job"));
}

#[test]
fn a_certificate_from_the_future_is_replaced() {
    let mut world = World::at_newest_level(1);
    let day = 86_400_000;
    let issued = IssuedCertificate {
        names: vec!["a.test".to_owned()],
        chain: String::new(),
        key: vec![1].into(),
        fingerprint: String::new(),
        expires: Timestamp(160 * day),
        directory: String::new(),
    };
    let known = SiteCertificate {
        issuer: Issuer::Cluster,
        name: "a.test".into(),
        issued: Some(issued),
        due: Timestamp(130 * day),
        failures: 0,
        postponements: 0,
        problem: String::new(),
    };
    world.propose(Command::StoreProxyRecord { record: ProxyRecord::Certificate(known.into()) }).unwrap();
    let is_due_at = |days: u64| is_due(&world.state, Issuer::Cluster, "a.test", Timestamp(days * day));
    assert_eq!([1, 71].map(is_due_at), [true, false]);
}

#[test]
fn the_plan_of_an_update_names_a_node_that_is_down() {
    let mut world = World::at_newest_level(2);
    let labels = "wharf.route=shop.test:80";
    let update = || {
        change_services(create_stack("shop", labels), |spec| {
            spec.template.container.labels.insert("release".to_owned(), "2".to_owned());
        })
    };
    apply(&mut world, "shop", labels);
    let warning = "will not learn of the new tasks";
    assert!(!list_notes(&world, update()).contains(warning));
    let other = usize::from(world.running("shop/web")[0].node == Some(world.node(0)));
    world.lose_node(world.node(other));
    let notes = list_notes(&world, update());
    assert!(notes.contains(warning), "{notes}");
    assert!(!list_notes(&world, create_stack("shop", labels)).contains(warning));
}

#[test]
fn the_plan_warns_of_a_new_port_in_the_network_of_another_service() {
    use wharf_model::{Condition, Dependency, NetworkMode};
    let create = |port: u16, release: u8| {
        let mut command = create_stack("shop", &format!("wharf.route=shop.test:{port}\nrelease={release}"));
        let Command::ApplyStack { spec, .. } = &mut command else { panic!("the command has no stack") };
        let mut vpn = spec.services["web"].clone();
        vpn.template.container.labels.clear();
        spec.services.insert("vpn".to_owned(), vpn);
        let web = spec.services.get_mut("web").unwrap();
        web.template.container.networks.clear();
        web.template.container.network_mode = NetworkMode::None;
        web.template.container.shared_namespaces.network = Some("vpn".to_owned());
        let started = Dependency { condition: Condition::Started, required: true, restart: false };
        web.depends_on.insert("vpn".to_owned(), started);
        command
    };
    let mut world = World::at_newest_level(1);
    world.request(create(8080, 1)).unwrap();
    world.run_until_idle();
    for (port, warns) in [(8080, false), (8081, true)] {
        let notes = list_notes(&world, create(port, 2));
        assert_eq!(notes.contains("listens at both ports"), warns, "{notes}");
    }
}

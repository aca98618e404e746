//! The tables of Traefik's labels in the manual: labels that work, labels that close a route, and those
//! without an effect.

use crate::{
    route_settings::change_settings,
    routes::{apply, describe_broken},
    world::World,
};
use wharf_leader::routing::{Routing, read_declarations};
use wharf_model::ServiceName;
use wharf_routes::{step::Step, table::RouteTarget, tls::TlsVersion};

const ROUTER: &str = "~routers.a.rule=Host(`shop.test`)";

/// Applies a router with further labels. Returns the routes, and the labels about which `wharf apply` warns.
fn apply_router(labels: &str) -> (Routing, Vec<String>) {
    let mut world = World::at_newest_level(1);
    let routing = apply(&mut world, "shop", &format!("{ROUTER}\n~routers.a.entrypoints=web\n{labels}"));
    let found = read_declarations("web", &world.service("shop/web").spec, true).unwrap();
    (routing, found.problems.into_iter().map(|problem| problem.label).collect())
}

/// Returns the labels of a middleware of the router.
fn add_middleware(option: &str) -> String {
    format!("~routers.a.middlewares=m\n~middlewares.m.{option}")
}

fn add_bcrypt_user(cost: u32) -> String {
    add_middleware(&format!("basicauth.users=ann:$2y${cost}${}", "a".repeat(53)))
}

#[test]
fn each_name_of_an_entry_point_selects_its_port() {
    let http = "web http insecure webinsecure unsecure plain";
    let https = "websecure https secure websecured ssl webssl tls webtls";
    for name in http.split(' ').chain(https.split(' ')) {
        let labels = format!("{ROUTER}\n~routers.a.entrypoints={name}");
        let routing = apply(&mut World::at_newest_level(1), "shop", &labels);
        let is_secure = https.split(' ').any(|known| known == name);
        assert_eq!(
            (routing.table.routes[0].serves_https, describe_broken(&routing)),
            (is_secure, ""),
            "{name}"
        );
    }
}

#[test]
fn rare_middlewares_are_accepted() {
    let read_steps = |labels: &str| {
        let (mut routing, named) = apply_router(labels);
        assert!(describe_broken(&routing).is_empty() && named.is_empty(), "{labels}: {named:?}");
        routing.table.routes.remove(0).steps
    };
    let old_name = read_steps(&add_middleware("ipwhitelist.sourcerange=192.0.2.1"));
    assert!(matches!(old_name[..], [Step::AllowAddresses { .. }]));
    assert!(matches!(read_steps(&add_bcrypt_user(14))[..], [Step::BasicAuth(_)]));
    assert_eq!(read_steps(&add_middleware("retry.attempts=3")), []);
}

#[test]
fn unsupported_labels_that_may_protect_a_route_close_it() {
    for labels in [
        add_middleware("circuitbreaker.expression=NetworkErrorRatio() > 0.5"),
        add_middleware(
            "basicauth.users=ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n~middlewares.m.basicauth.other=1",
        ),
        add_middleware("forwardauth.address=http://web\n~middlewares.m.forwardauth.forwardbody=true"),
        add_bcrypt_user(15),
        "~services.a.weighted.services[0].name=b".to_owned(),
        "~services.a.mirroring.service=b".to_owned(),
        "~services.a.loadbalancer.server.url=http://other".to_owned(),
    ] {
        let (routing, named) = apply_router(&labels);
        assert!(!describe_broken(&routing).is_empty() && !named.is_empty(), "{labels}: {named:?}");
    }
}

#[test]
fn other_unsupported_labels_are_named_and_leave_the_route_open() {
    let limit = add_middleware("ratelimit.average=1");
    for label in [
        "~middlewares.m.ratelimit.sourcecriterion.requestheadername",
        "~services.a.loadbalancer.healthcheck.path",
        "traefik.udp.routers.dns.entrypoints",
        "traefik.port",
    ] {
        let (routing, named) = apply_router(&format!("{limit}\n{label}=1"));
        assert_eq!(describe_broken(&routing), "", "{label}");
        assert_eq!(named, [label.replace('~', "traefik.http.")]);
    }
}

#[test]
fn a_file_chooses_the_stack_of_forward_auth_and_the_default_version_of_tls() {
    let mut world = World::at_newest_level(1);
    change_settings(&mut world, |settings| {
        let pairs = [
            ("http.middlewares.sso.forwardAuth.address", "http://web.login/verify"),
            ("tls.options.default.maxVersion", "VersionTLS12"),
        ];
        settings.traefik_file = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    });
    apply(&mut world, "login", "");
    let routing = apply(&mut world, "shop", &format!("{ROUTER}\n~routers.a.middlewares=sso@file"));
    assert_eq!(routing.sources[0].helpers, [("login".to_owned(), ServiceName::new("login", "web"))].into());
    let handshakes = &routing.table.handshakes;
    assert_eq!(handshakes.options[handshakes.find_name("shop.test")].only_version, Some(TlsVersion::Tls12));
}

#[test]
fn a_short_route_whose_password_is_missing_or_misspelt_stays_closed() {
    for (option, cause) in [
        ("pasword-file=/run/secrets/door", "only ?password-file=PATH or ?redirect=HOST"),
        ("password-file=/run/secrets/door", "no service of stack shop has a secret at this path"),
    ] {
        let labels = format!("wharf.route=shop.test:80,shop.test:80/admin?{option}");
        let routing = apply(&mut World::at_newest_level(1), "shop", &labels);
        let targets: Vec<_> = routing.table.routes.iter().map(|route| &route.target).collect();
        assert!(
            matches!(targets[..], [RouteTarget::Broken(reason), RouteTarget::Tasks(_)] if reason.contains(cause)),
            "{targets:?}"
        );
    }
}

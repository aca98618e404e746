//! Tests the declarations in labels, and the reports of their problems.

#![allow(clippy::unwrap_used, reason = "the whole crate is a test; clippy only sees that of test functions")]

use std::time::Duration;
use wharf_routes::{
    host::is_internal,
    labels::{Declarations, Labels, Middleware, Receiver, Tls, read_labels},
    rule::{Rule, Syntax, parse_rule},
    step::Step,
    table::Port,
};

/// Reads labels, one in each line. `~` stands for `traefik.http.`.
fn read(lines: &str) -> Declarations {
    let pairs = lines.lines().filter_map(|line| line.trim().split_once('='));
    let labels: Labels =
        pairs.map(|(name, value)| (name.replace('~', "traefik.http."), value.to_owned())).collect();
    read_labels("web", [&labels, &Labels::new()], true)
}

fn read_router(options: &str) -> Declarations {
    read(&format!(
        "~routers.a.rule=Host(`a.test`)\n{}",
        options.split(' ').map(|option| format!("~routers.a.{option}\n")).collect::<String>()
    ))
}

fn parse(text: &str) -> Rule {
    parse_rule(text, Syntax::Detected).unwrap()
}

#[test]
fn rules_of_both_versions_mean_the_same() {
    let pairs = [
        ("Host(`a`, `B.`)", "Host(`a`) || host(\"b\")"),
        ("HostRegexp(`{sub:[a-z]{1,3}}.a.test`)", r"HostRegexp(`(?i)^(?:[a-z]{1,3})\.a\.test$`)"),
        ("Path(`/users/{id}`)", "PathRegexp(`^/users/(?:[^/]+)$`)"),
        ("Headers(`X-A`, `b`)", "Header(`x-a`, `b`)"),
        ("Query(`a=1`, `b=2`)", "Query(`a`, `1`) && Query(`b`, `2`)"),
        ("Path(`/a`) || Path(`/b`) && !Method(`get`)", "Path(`/a`) || (Path(`/b`) && (!Method(`GET`)))"),
    ];
    pairs.into_iter().for_each(|(second, third)| assert_eq!(parse(second), parse(third), "{second}"));
    assert_eq!(parse("HostRegexp(`^a{2,3}$`)"), Rule::HostRegex("^a{2,3}$".to_owned()));
}

#[test]
fn errors_in_rules_name_their_cause() {
    let deep = format!("{}Host(`a`)", "!".repeat(5000));
    let cases = [
        ("Host('a')", "expected a value in backticks (`) before \"'a')\""),
        ("Host(`a`) & Path(`/`)", "expected && or ||"),
        ("Host(`a`", ") is missing at the end"),
        ("Host(``)", "is no host name"),
        ("Host(`https://a`)", "is no host name"),
        ("Host(`bücher.test`)", "xn--"),
        ("PathPrefix(`api`)", "does not begin with /"),
        ("PathRegexp(`(`)", "is no regular expression"),
        ("HostSNI(`*`)", "HostSNI is no known matcher"),
        (&deep, "nested"),
    ];
    for (text, cause) in cases {
        let error = parse_rule(text, Syntax::Detected).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn only_some_rules_are_limited_to_hosts() {
    assert_eq!(parse("Path(`/`) && (Host(`a`) || Host(`b`))").find_host_limit().unwrap(), ["a", "b"]);
    for text in ["Host(`a`) || Path(`/`)", "!Host(`a`)", "HostRegexp(`a`)"] {
        assert_eq!(parse(text).find_host_limit(), None, "{text}");
    }
}

#[test]
fn entry_points_and_tls_choose_the_ports() {
    let cases = [
        ("priority=0", true, Tls::Internal),
        ("entrypoints=web", true, Tls::Off),
        ("entryPoints=http,https", true, Tls::Public),
        ("entrypoints=web-secure", false, Tls::Public),
        ("tls=true", false, Tls::Public),
        ("entrypoints=web,websecure tls.certResolver=le", false, Tls::Public),
        ("tls.certresolver=internal", false, Tls::Internal),
    ];
    for (options, serves_http, tls) in cases {
        let found = read_router(options);
        assert_eq!(
            (found.routers[0].serves_http, found.routers[0].tls, found.problems.len()),
            (serves_http, tls, 0),
            "{options}"
        );
    }
    assert!(
        ["a", "a.localhost", "nas.home.arpa", "10.0.0.1", "www.example.com"].into_iter().all(is_internal)
    );
    assert!(!["contest.org", "a.notexample.com"].into_iter().any(is_internal));
}

#[test]
fn a_label_that_may_protect_a_route_is_never_ignored() {
    assert!(read_router("entrypoints=vpn").routers.is_empty());
    for option in ["tls.passthrough=true", "priority=high", "tls=yes", "tls.domains[0].main=a/b"] {
        assert!(matches!(read_router(option).routers[0].receiver, Receiver::Broken(_)), "{option}");
    }
    assert!(read("traefik.enable=no\n~routers.a.rule=Host(`a`)").routers.is_empty());
    assert_eq!(read("traefik.enable=False\n~routers.a.rule=Host(`a`)"), Declarations::default());
    let middlewares = [
        "plugin.crowdsec.enabled=true",
        "digestauth.users=a:b:c",
        "headers.allowedhosts=shop.test",
        "inflightreq.amount=0",
        "errors.status=5xx",
        "basicauth.users=",
        "basicauth.users=anna:password",
        "ipallowlist.sourcerange=10.0.0.0/33",
        "ipallowlist.sourcerange=10.0.0.0/8\n~middlewares.m.ipallowlist.ipstrategy.excludedips=10.0.0.1",
        "forwardauth.address=http://user:password@auth",
    ];
    for label in middlewares {
        let found = read(&format!("~middlewares.m.{label}"));
        assert!(found.middlewares["m"].is_err() && found.problems.len() == 1, "{label}: {found:?}");
        assert!(!found.problems[0].to_string().contains("password"), "{}", found.problems[0]);
    }
}

#[test]
fn other_unsupported_labels_are_named() {
    let labels = [
        "traefik.frontend.rule",
        "traefik.http.middlewares.h.headers.isDevelopment",
        "traefik.tcp.routers.db.rule",
    ];
    let found = read(&labels.map(|label| format!("{label}=true")).join("\n"));
    let mut named: Vec<&str> = found.problems.iter().map(|problem| problem.label.as_str()).collect();
    named.sort_unstable();
    assert_eq!(named, labels);
    assert_eq!(found.middlewares["h"], Ok(Middleware::Steps(Vec::new())));
}

#[test]
fn no_label_is_ignored_silently() {
    let labels = [
        "wharf.route.drian=1m",
        "traefik.docker.allownonrunning=true",
        "~routers.a.tls.domains[0].mian=a.test",
        "~services.a.loadbalancer.server.weight=2",
        "~middlewares.m.headers.forcestsheader=true",
        "~middlewares.m.headers.sslproxyheaders.X-Secure=1",
        "~middlewares.m.buffering.retryexpression=IsNetworkError()",
        "~middlewares.m.contenttype=true",
        "~middlewares.m.forwardauth.tls.insecureskipverify=false\n~middlewares.m.forwardauth.address=https://auth",
    ];
    for label in labels {
        let found = read(&format!("~routers.a.rule=Host(`a`)\n{label}"));
        let [problem] = &found.problems[..] else { panic!("{label}: {found:?}") };
        assert!(label.replace('~', "traefik.http.").starts_with(&problem.label), "{problem}");
        assert!(found.middlewares.values().all(Result::is_ok) && found.backends.values().all(Result::is_ok));
    }
    let without_router = "traefik.enable=true\n~services.a.loadbalancer.server.port=80";
    assert_eq!(read(without_router).problems[0].message, "creates no route without a router");
    assert_eq!(read("traefik.enable=true\n~middlewares.m.compress=true").problems, []);
}

#[test]
fn an_unknown_hash_locks_out_only_its_user() {
    let found =
        read("~middlewares.m.basicauth.users=anna:$6$salt$hash,ben:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=");
    let Ok(Middleware::Steps(steps)) = &found.middlewares["m"] else { panic!("{found:?}") };
    assert!(
        matches!(&steps[..], [Step::BasicAuth(auth)] if auth.users.len() == 1 && auth.users[0].0 == "ben")
    );
    assert!(found.problems[0].message.contains("anna"));
}

#[test]
fn labels_of_the_service_replace_those_of_its_containers() {
    let create = |label: &str, value: &str| Labels::from([(label.to_owned(), value.to_owned())]);
    let labels = [
        create("traefik.http.services.a.loadbalancer.server.port", "1"),
        create("Traefik.HTTP.services.A.loadBalancer.server.port", "2"),
    ];
    assert_eq!(
        read_labels("web", labels.each_ref(), true).backends["a"].as_ref().unwrap().pool.port,
        Port::Fixed(2)
    );
    assert_eq!(read_labels("web", labels.each_ref(), false), Declarations::default());
}

#[test]
fn numbered_values_keep_their_order() {
    let lines: String =
        (0..11).map(|index| format!("~middlewares.m.stripprefix.prefixes[{index}]=/{index}\n")).collect();
    let expected = Step::StripPrefix((0..11).map(|index| format!("/{index}")).collect());
    assert_eq!(read(&lines).middlewares["m"], Ok(Middleware::Steps(vec![expected])));
}

#[test]
fn a_rule_selects_the_requests_of_monitors() {
    let found = read("wharf.route=shop.test\nwharf.route.monitor=Path(`/health`)");
    assert_eq!((found.monitor, found.problems), (Some(parse("Path(`/health`)")), Vec::new()));
    let found = read("wharf.route=shop.test\nwharf.route.monitor=/health");
    assert_eq!((found.routers.len(), &*found.problems[0].label), (1, "wharf.route.monitor"));
}

#[test]
fn the_short_form_has_a_host_and_may_have_a_port_and_a_path() {
    let found =
        read("wharf.route=Shop.test:8080, http://shop.test/api/, shop.test:http\nwharf.route.drain=1m30s");
    let [shop, api] = &found.routers[..] else { panic!("{found:?}") };
    assert_eq!(
        (&shop.rule, &shop.receiver, shop.serves_http, shop.tls),
        (&parse("Host(`shop.test`)"), &Receiver::Own(Some(8080)), false, Tls::Public)
    );
    assert_eq!(
        (&api.rule, api.tls),
        (&parse("Host(`shop.test`) && (Path(`/api`) || PathPrefix(`/api/`))"), Tls::Off)
    );
    assert!(api.priority > shop.priority && found.problems[0].message.contains("\"http\" is no port"));
    assert_eq!(found.drain, Some(Duration::from_secs(90)));
}

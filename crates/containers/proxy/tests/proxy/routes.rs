//! Rules, middlewares and counters.

use regex::Regex;
use wharf_routes::{
    control::{Request, RouteCounters},
    rule::check_regex,
    table::{Scheme, Table},
};

use crate::bench::{Bench, echo};

#[test]
fn the_health_check_fails_without_routes_and_during_a_drain() {
    let bench = Bench::start(Scheme::Http, echo);
    let check = || bench.exchange(b"GET /.well-known/wharf/health HTTP/1.0\r\n\r\n");
    bench.set_tasks(&[]);
    assert!(check().contains(" 200 OK") && check().ends_with("ok\n"), "{}", check());
    for (is_draining, reason) in [(true, "draining\n"), (false, "no routes\n")] {
        bench.call(&Request::SetTable(Table { is_draining, ..Table::default() }), &[]);
        assert!(check().contains(" 503 ") && check().ends_with(reason), "{}", check());
    }
}

#[test]
fn the_health_check_fails_while_the_agent_and_the_tasks_are_gone() {
    let [healthy, outdated] = [Scheme::Http; 2].map(|scheme| Bench::start(scheme, echo));
    let check = |bench: &Bench| bench.exchange(b"GET /.well-known/wharf/health HTTP/1.0\r\n\r\n");
    healthy.set_tasks(&[[127, 0, 0, 1].into()]);
    // The task listens only at the first address.
    outdated.set_tasks(&[[127, 0, 0, 2].into()]);
    assert!(outdated.get("/", "").contains(" 502 "));
    crate::bench::wait_until("the check fails", || check(&outdated).contains(" 503 "));
    assert!(healthy.get("/", "").contains(" 200 OK"));
    assert!(check(&healthy).contains(" 200 OK"), "the loss of the agent alone is no reason");
    outdated.call(&Request::GetCounters, &[]);
    assert!(outdated.get("/", "").contains(" 502 "));
    assert!(check(&outdated).contains(" 200 OK"), "a broken service alone is no reason");
}

#[test]
fn regular_expressions_mean_what_they_mean_in_go() {
    // Each has a text that it matches, and one that it does not.
    let cases = [
        (r"^[\w-.]+$", "a-b.c", "a/b"),
        (r"^/(admin|{x})", "/{x}", "/x"),
        (r"^a{,2}b{02}c{1,2}$", "a{,2}b{02}cc", "abbc"),
        (r"^\Qa.+\E+$", "a.++", "ab"),
        (r"^\d\w\s$", "1a ", "١é\u{a0}"),
        (r"^[^\W\d]\D\S$", "aé\u{b}", "éé1"),
        (r"\bb\B", "ébc", "bé"),
        (r"^\<a\>$", "<a>", "a"),
        (r"^[[a&&b~~]$", "&", "c"),
        (r"^[]a-c-e+--]+$", "]b-e,", "d"),
        (r"^[[:alpha:]-_]+$", "a-_", "1"),
        (r"^\101\0\x41[\x30-\x{39}]$", "A\0A5", "101"),
        (r"^\p{^Greek}\pL[\p{Greek}-a]$", "aé-", "αé-"),
        (r"^(?P<a>x)(?P<a>y)(?<1>z)$", "xyz", "xy"),
    ];
    for (text, matching, other) in cases {
        let regex = Regex::new(&check_regex(text).unwrap()).unwrap();
        assert!(regex.is_match(matching) && !regex.is_match(other), "{text} as {regex}");
    }
    for text in ["(?!a)", "(?<=a>)", r"(a)\1", "[a", "[]", "[z-a]", "a\\", r"[a-\d]"] {
        assert!(check_regex(text).is_err(), "{text}");
    }
}

#[test]
fn middlewares_act_as_in_traefik() {
    let bench = Bench::start(Scheme::Http, echo);
    bench.set_labels(
        r"~routers.a.rule=PathRegexp(`^/(admin|{x})`)
        ~routers.a.middlewares=hide
        ~routers.b.rule=Host(`*`)
        ~routers.b.middlewares=move,strip,ask
        ~middlewares.hide.ipallowlist.sourcerange=192.0.2.1
        ~middlewares.hide.ipallowlist.rejectstatuscode=404
        ~middlewares.move.redirectregex.regex=^http://([\w-.]+)/old
        ~middlewares.move.redirectregex.replacement=http://$1/new
        ~middlewares.strip.stripprefix.prefixes=/api/
        ~middlewares.ask.forwardauth.address=http://web/verify",
    );
    assert!(bench.get("/admin", "").starts_with("HTTP/1.1 404"));
    assert!(bench.get("/old", "").contains("Location: http://a.test/new\r\n"));
    let answer = bench.get("/api/a", "Proxy-Authorization: Basic YTpi\r\n");
    assert!(answer.contains("X-Forwarded-Prefix: /api/\r\n") && !answer.contains("YTpi"), "{answer}");
}

#[test]
fn forward_auth_gets_the_credentials_for_proxies() {
    let bench = Bench::start(Scheme::Http, |mut stream| {
        let status = if crate::bench::read_head(&mut stream).contains("Basic YTpi") { 418 } else { 401 };
        std::io::Write::write_all(&mut stream, format!("HTTP/1.0 {status} No\r\n\r\n").as_bytes()).unwrap();
    });
    bench.set_labels(
        "~routers.a.rule=Path(`/`)\n~routers.a.middlewares=m\n~middlewares.m.forwardauth.address=http://web",
    );
    assert!(bench.get("/", "Proxy-Authorization: Basic YTpi\r\n").starts_with("HTTP/1.1 418"));
}

#[test]
fn forward_auth_does_not_wait_forever() {
    let bench = Bench::start(Scheme::Http, echo);
    bench.set_labels("~routers.a.rule=Path(`/`)\n~routers.a.middlewares=m\n~middlewares.m.forwardauth.address=http://web/silent");
    assert!(bench.get("/", "").starts_with("HTTP/1.1 504"));
}

#[test]
fn counters_do_not_fall_when_routes_change() {
    let bench = Bench::start(Scheme::Http, echo);
    let request = |path, total| {
        bench.get(path, "");
        bench.read_problems(total);
    };
    // Returns the requests of the stack, of its backend, and of the routes a and b.
    let count = || {
        let routes = bench.call(&Request::GetCounters, &[]).counters.routes;
        let selections: [fn(&RouteCounters) -> bool; 4] =
            [|of| of.stack == "shop", |of| of.backend == "web", |of| of.route == "a", |of| of.route == "b"];
        selections.map(|is_selected| {
            let requests = routes.iter().filter(|route| is_selected(route)).flat_map(|route| &route.requests);
            requests.map(|(_, counts)| counts.count).sum::<u64>()
        })
    };
    bench.set_labels("~routers.a.rule=Path(`/a`)\n~routers.b.rule=Path(`/b`)");
    request("/a", 1);
    request("/b", 2);
    bench.set_labels("~routers.a.rule=Path(`/c`)");
    request("/c", 3);
    assert_eq!(count(), [3, 3, 2, 0]);
    bench.set_labels("");
    assert_eq!(count(), [3, 0, 0, 0]);
}

//! The console under a host name: through a node's proxy, with links and OpenID Connect. `console/logins.py`
//! has the steps in Chromium.

use serde_json::json;
use wharf_tests::{Cluster, Options, import_busybox, wait_for, wait_until};

use crate::logins::{find_script, set_next_token, start_provider};

const URL: &str = "https://wharf.team.test";

/// Returns the status and the whole response.
fn request(cluster: &Cluster, path: &str, args: &[&str]) -> (u16, String) {
    let args = [&["--insecure", "--include", "--no-fail"], args].concat();
    let response = cluster.fetch_route(0, &format!("{URL}{path}"), &args).unwrap_or_else(|error| error);
    (response.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0), response)
}

fn redeem(cluster: &Cluster, link: &str, origin: &str) -> (u16, String) {
    let (_, secret) = link.trim().split_once('#').expect("a link has its secret at the end");
    request(cluster, "/login", &["-H", &format!("Origin: {origin}"), "-d", &format!("link={secret}")])
}

/// Returns the header with the cookie that a response sets.
fn find_cookie(response: &str) -> String {
    let line = response.lines().find_map(|line| line.strip_prefix("set-cookie: ")).expect("it sets a cookie");
    assert!(line.starts_with("__Host-") && line.contains("; Secure; HttpOnly; SameSite=Lax"), "{line}");
    format!("Cookie: {}", line.split(';').next().unwrap_or_default())
}

#[test]
fn people_log_in_at_the_host_name_of_the_console() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let provider = start_provider(&cluster, "strict", &[&find_script("provider.py"), &cluster.path("")]);
    no_route_gets_its_requests(&cluster);
    let cookie = a_link_logs_one_browser_in(&cluster);

    set_next_token(&cluster, "ES256", &json!({"sub": "1", "preferred_username": "bob", "groups": ["dev"]}));
    wait_for("the provider listens", 120, || provider.output().contains("running on").then_some(()));
    let authority = cluster.path("ca.pem");
    cluster.run_line(&format!(
        "auth provider add team --issuer https://127.0.0.1:9443 --client-id wharf --ca-file {authority}"
    ));
    cluster.run_line("auth rule add team --claim groups=dev --role operate:shop");
    let attempt = find_cookie(&request(&cluster, "/login?provider=team", &[]).1);
    for args in [&["-H", attempt.as_str()][..], &[]] {
        let (status, page) = request(&cluster, "/login-callback?code=a&state=b", args);
        assert!(status == 403 && !page.contains("wharf-session"), "{page}");
    }
    // Each address has a few attempts in a second. They come back one by one, so no login from this address
    // may follow.
    let many = request(&cluster, "/login?provider=none[1-200]", &["--parallel"]).1;
    assert!(many.contains("too many logins come from your address"), "{many:.2000}");
    wait_for("the address has a turn again", 60, || {
        (request(&cluster, "/login?provider=none", &[]).0 == 404).then_some(())
    });
    // The browser runs beside the controller, because the provider has only a loopback address.
    let mut script =
        cluster.python_command_on(cluster.controller_host(0), "tests/clusters/console/logins.py");
    assert!(script.status().expect("nsenter can be run").success(), "a step of console/logins.py has failed");
    let audit = cluster.run_line("audit -n 200");
    for entry in ["console.link", "link at the console", "provider team at the console", "logout"] {
        assert!(audit.contains(entry), "{entry} is missing in {audit}");
    }
    let restart = audit.lines().find(|line| line.contains("service.restart")).unwrap_or_default();
    assert!(restart.contains("team:bob") && restart.contains(&cluster.controller_host(0).address), "{audit}");

    // The login outlasts the leader and the agent.
    cluster.add_controller(0);
    cluster.add_controller(0);
    let count_voters =
        || cluster.controllers().iter().filter(|controller| controller.role != "learner").count();
    wait_until("three controllers vote", 120, count_voters, |voters| *voters == 3);
    cluster.kill_controller(cluster.leader());
    cluster.kill_agent(0);
    cluster.start_agent(0);
    let read_page = || request(&cluster, "/stacks", &["-H", &cookie]);
    wait_until("another controller serves the page", 120, read_page, |(status, page)| {
        *status == 200 && page.contains("ann")
    });
    cluster.run_line("user rm ann");
    assert_eq!(read_page().0, 403);
}

fn no_route_gets_its_requests(cluster: &Cluster) {
    let image = import_busybox(cluster, "1");
    let create_stack = |route: &str| {
        format!(
            "name: shop\nservices:\n  web: {{image: {image}, command: [httpd, -f, -h, /etc], stop_signal: SIGKILL, x-wharf-route: '{route}'}}\n"
        )
    };
    cluster.apply(&create_stack("shop.team.test:80"));
    cluster.expect_refusal("console --link", "wharf proxy set --console-host");
    cluster.expect_refusal("proxy set --console-host shop.team.test", "route shop/web has shop.team.test");
    cluster.expect_refusal("proxy set --console-host *.team.test", "must be one host name");
    cluster.run_line("proxy set --console-host wharf.team.test");
    let plan = cluster.apply(&create_stack("wharf.team.test:80/version"));
    assert!(plan.contains("the console has this host name"), "{plan}");
    let read_page = || request(cluster, "/version", &[]);
    let (_, page) = wait_until("the proxy serves the console", 120, read_page, |(status, _)| *status == 403);
    assert!(page.contains("Log in to Wharf") && page.contains("strict-transport-security"), "{page}");
    let plain = cluster.fetch_route(0, "http://wharf.team.test/version", &["--include"]);
    assert!(
        plain.as_ref().is_ok_and(|response| response.contains("https://wharf.team.test/version")),
        "{plain:?}"
    );
}

/// Returns the header with the cookie of ann.
fn a_link_logs_one_browser_in(cluster: &Cluster) -> String {
    let context = cluster.path("ann.json");
    cluster.run_line(&format!("user add ann --role view:shop --context-file {context}"));
    let link = cluster.run_line("console --link --user ann");
    let secret = link.trim().strip_prefix(&format!("{URL}/login#")).expect("the link has the host name");
    assert_eq!(
        request(cluster, "/stacks", &["-H", &format!("Cookie: __Host-wharf-session={secret}")]).0,
        403
    );
    assert_eq!(redeem(cluster, &link, "https://shop.team.test").0, 403);
    let (status, response) = redeem(cluster, &link, URL);
    assert_eq!(status, 303, "{response}");
    assert!(redeem(cluster, &link, URL).1.contains("was used or has expired"));

    assert!(response.contains("; Max-Age=43200;"), "a login lasts for 12 hours: {response}");
    let cookie = find_cookie(&response);
    assert_eq!(["/stacks", "/users"].map(|path| request(cluster, path, &["-H", &cookie]).0), [200, 403]);
    let socket =
        ["--http1.1", "-H", "Connection: Upgrade", "-H", "Upgrade: websocket", "-H", "Sec-WebSocket-Key: a"];
    for origin in ["Origin: https://shop.team.test", "Origin: http://wharf.team.test", "Origin:"] {
        for (path, args) in [("/logout", &["-d", ""][..]), ("/stacks", &socket[..])] {
            let (_, page) = request(cluster, path, &[&["-H", cookie.as_str(), "-H", origin], args].concat());
            assert!(
                page.contains("only the pages of the console may send this request"),
                "{origin} {path}: {page}"
            );
        }
    }

    let run_as_ann = |args: &[&str]| {
        let output = cluster.client_command(args).env("WHARF_CONFIG_DIR", cluster.path("ann")).output();
        let output = output.expect("nsenter can be run");
        String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned()
    };
    run_as_ann(&["context", "add", &context]);
    assert!(run_as_ann(&["console", "--link", "--user", "ann"]).contains("that needs the role admin"));
    assert!(run_as_ann(&["console", "--link"]).contains("logs one browser in as ann"));
    cookie
}

//! The recipes of `docs/no-downtime.md` fail no request, and a node without its agent keeps serving.

use crate::routes::start_cluster;
use std::fs;
use wharf_tests::{Cluster, import_busybox, wait_until};

const NGINX: &str = "daemon off; user root; pid /tmp/pid; error_log /dev/stderr; events {}
http {
    access_log off;
    client_body_temp_path /tmp/1; proxy_temp_path /tmp/2; fastcgi_temp_path /tmp/3;
    uwsgi_temp_path /tmp/4; scgi_temp_path /tmp/5;
    server { listen 8080; location /media/ { root /srv; } location / { proxy_pass http://web:8000; } }
}
";

const ON_FIRST_NODE: &str = "placement: {constraints: [node.hostname == a1]}";

#[test]
fn the_recipes_fail_no_request() {
    let mut cluster = start_cluster(2, Vec::new());
    let image = import_busybox(&cluster, "1");
    check_media(&cluster, &image);
    check_shared_network(&cluster, &image);
    check_new_port(&cluster, &image);
    check_node_without_agent(&mut cluster, &image);
}

/// Returns the service `web`, which needs a second to listen. `deploy` and `keys` add settings.
fn describe_web(image: &str, version: u32, port: u16, deploy: &str, keys: &str) -> String {
    format!(
        "  web:
    image: {image}
    init: true
    command: [sh, -c, 'echo {version} >/tmp/index.html; touch /media/{version}; sleep 1; exec httpd -f -h /tmp -p {port}']
    healthcheck: {{test: [CMD, wget, -qO-, 'http://127.0.0.1:{port}/'], interval: 1m, start_period: 5m, start_interval: 300ms}}
    deploy: {{{deploy}}}
    {keys}
"
    )
}

/// Applies a file while a visitor asks for the URLs at the second node. No request may fail, and the first
/// URL has to show `version` afterwards.
fn update_under_load(cluster: &Cluster, yaml: &str, urls: &[&str], version: u32) {
    for url in urls {
        cluster.wait_for_route(1, url, &[]);
    }
    let file = cluster.write_file("stack.yaml", yaml);
    let mut apply =
        cluster.client_command(&["apply", "--yes", "-f", &file]).spawn().expect("wharf can be run");
    let mut answers = Vec::new();
    while apply.try_wait().expect("wharf can be awaited").is_none() {
        answers.extend(
            urls.iter()
                .map(|url| cluster.fetch_route(1, url, &[]).map_err(|error| format!("{url}: {error}"))),
        );
    }
    assert!(apply.wait().expect("wharf can be awaited").success(), "{yaml}");
    let failures: Vec<_> = answers.iter().filter(|answer| answer.is_err()).collect();
    assert!(
        !answers.is_empty() && failures.is_empty(),
        "of {} requests: {failures:?}\n{yaml}",
        answers.len()
    );
    wait_for_version(cluster, urls[0], version);
}

fn wait_for_version(cluster: &Cluster, url: &str, version: u32) {
    let fetch = || cluster.fetch_route(1, url, &["--max-time", "5"]).unwrap_or_else(|error| error);
    wait_until(&format!("{url} shows version {version}"), 30, fetch, |page| {
        page.trim() == version.to_string()
    });
}

/// Both recipes for an application that writes `./media`.
fn check_media(cluster: &Cluster, image: &str) {
    let nginx = cluster.import_server("web");
    fs::create_dir(cluster.path("media")).expect("a directory can be created");
    cluster.write_file("media/logo", "logo");
    cluster.write_file("nginx.conf", NGINX);
    // nginx has two routes: for the files beside the application's own route, and for all of another host.
    let describe = |version, replicas: u32| {
        let deploy = format!("replicas: {replicas}, update_config: {{monitor: 1s}}, {ON_FIRST_NODE}");
        let keys = "volumes: ['./media:/media']\n    x-wharf-route: http://direct.test:8000";
        format!(
            "name: shop
services:
{}  nginx:
    image: {nginx}
    command: [nginx, -c, /nginx.conf]
    volumes: ['./media:/srv/media:ro', './nginx.conf:/nginx.conf:ro']
    depends_on: [web]
    x-wharf-route: ['http://direct.test:8080/media', 'http://behind.test:8080']
    deploy: {{{ON_FIRST_NODE}}}
",
            describe_web(image, version, 8000, &deploy, keys)
        )
    };
    cluster.apply(&describe(1, 1));
    update_under_load(cluster, &describe(2, 1), &["http://direct.test/", "http://direct.test/media/logo"], 2);
    cluster.apply(&describe(2, 2));
    update_under_load(cluster, &describe(3, 2), &["http://behind.test/", "http://behind.test/media/logo"], 3);
}

/// The requests for a server in the network of another service wait for its successor.
fn check_shared_network(cluster: &Cluster, image: &str) {
    let describe = |version| {
        let keys = "network_mode: service:vpn\n    x-wharf-route: http://shared.test:8000";
        let web = describe_web(image, version, 8000, "update_config: {monitor: 1s}", keys);
        format!(
            "name: shared\nservices:\n{web}  vpn: {{image: {image}, init: true, command: [sleep, '1000000']}}\n"
        )
    };
    cluster.apply(&describe(1));
    update_under_load(cluster, &describe(2), &["http://shared.test/"], 2);
}

const MOVE_URLS: [&str; 2] = ["http://move.test/", "http://move.test:18084/"];

fn describe_move(image: &str, version: u32, port: u16, route_port: u16) -> String {
    let deploy = format!("replicas: 2, update_config: {{order: start-first, monitor: 1s}}, {ON_FIRST_NODE}");
    let keys = format!("ports: ['18084:{port}']\n    x-wharf-route: http://move.test:{route_port}");
    format!("name: move\nservices:\n{}", describe_web(image, version, port, &deploy, &keys))
}

/// The route and the published port follow the program to another port, and back with an undo.
fn check_new_port(cluster: &Cluster, image: &str) {
    // A change of only the route's port reaches the running tasks.
    cluster.apply(&describe_move(image, 1, 80, 81));
    cluster.apply(&describe_move(image, 1, 80, 80));
    update_under_load(cluster, &describe_move(image, 2, 8080, 8080), &MOVE_URLS, 2);
    cluster.run_line("rollout undo move/web");
    for url in MOVE_URLS {
        wait_for_version(cluster, url, 1);
    }
}

fn check_node_without_agent(cluster: &mut Cluster, image: &str) {
    update_under_load(cluster, &describe_move(image, 3, 8080, 8080), &MOVE_URLS, 3);
    cluster.wait_for_running("move/web", 2, 60);
    cluster.kill_agent(1);
    cluster.apply(&describe_move(image, 4, 8080, 8080));
    for url in MOVE_URLS {
        wait_for_version(cluster, url, 4);
    }
}

//! Does what a person does after a remedy has shown the cause, and sees the problems end.

use std::{fs, path::Path};

use wharf_tests::{Cluster, GitRepository, GitServer, Process, wait_until};

use super::{
    BROKEN, HEALTHY, apply_detached,
    remedies::{Operator, expect_end},
};

/// Server that accepts each message at the address of the target `gone`.
const RECEIVER: &str = "
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Handler(BaseHTTPRequestHandler):
    timeout = 5
    def do_POST(self):
        self.rfile.read(int(self.headers['Content-Length']))
        self.send_response(200)
        self.send_header('Content-Length', '2')
        self.end_headers()
        self.wfile.write(b'{}')
ThreadingHTTPServer(('', 9), Handler).serve_forever()
";

/// Faults in `BROKEN`, each with its correction.
const CORRECTIONS: [(&str, &str); 5] = [
    ("    healthcheck: { test: [CMD, \"false\"], interval: 1h }\n", ""),
    ("echo no input; exit 1", "true"),
    ("echo not listening; exec sleep 1000000", "exec httpd -f -p 80"),
    (
        "traefik.http.routers.locked.middlewares: missing",
        "traefik.http.services.locked.loadbalancer.server.port: '80'",
    ),
    ("grep -q 1.0 /etc/version && ", ""),
];

pub(super) fn correct_causes(
    cluster: &Cluster,
    operator: &Operator,
    image: &str,
    (server, refused): (&GitServer, &GitRepository),
) {
    let retry = operator.find_command(cluster, "image-update-failing:bad/follower", "wharf update");
    let test = operator.find_command(cluster, "target-failing:gone", "wharf notify test");
    let mut python = cluster.client_host().command("python3");
    python.args(["-c", RECEIVER]);
    let _receiver = Process::spawn(python, Path::new(&cluster.path("receiver.log")));
    let corrected = CORRECTIONS.iter().fold(BROKEN.to_owned(), |text, (fault, correction)| {
        assert!(text.contains(fault), "{fault}");
        text.replace(fault, correction)
    });
    apply_detached(cluster, &corrected, image);
    apply_detached(cluster, &HEALTHY.replace("node.hostname == a3", ""), image);
    let file = format!("services: {{web: {{image: '{image}', init: true, command: [sleep, 1h]}}}}");
    for (name, repository) in [("unread", &server.create("unread")), ("refused", refused)] {
        repository.commit(&[("compose.yaml", &file)]);
        cluster.run_ok(&["source", "deploy", name, "--detach"]);
    }
    cluster.docker().run_ok(&["start", "blog-web-1"]);
    fs::write(cluster.agent_dirs(0).1.join("volumes/late_data/_data/go"), "").expect("the volume exists");

    operator.repair(cluster, "job-failed:bad/job", "wharf restart");
    expect_end(cluster, "image-update-failing:bad/follower", &retry);
    cluster.wait_for_output("get services bad/follower -o json", &["busybox:1.1"]);
    expect_end(cluster, "target-failing:gone", &test);
    let visit = || cluster.fetch_route(0, "http://errors.test/etc/version", &[]).err();
    wait_until("the route works", 90, visit, Option::is_none);
    operator.expect_ends(
        cluster,
        &[
            "slow-start:bad/slow",
            "route-unusable:bad/locked",
            "route-errors:bad/errors",
            "container-failing:run/blog-web-1",
            "source-failing:unread",
            "commit-failed:refused",
            "backup-overdue:late_data",
            "node-needed:a3",
        ],
    );
}

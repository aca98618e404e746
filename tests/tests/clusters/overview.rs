//! One short look at each view of a cluster. The thorough tests of these features need a browser or minutes,
//! so they are not in the core.

use std::path::Path;
use wharf_tests::{Cluster, Options, Process, import_busybox, stack::sleeper, wait_for, wait_until};

/// Collector for traces that prints the bytes of each request.
const COLLECTOR: &str = "
import http.server, socketserver
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.path, self.rfile.read(int(self.headers['Content-Length'])))
        self.send_response(200)
        self.end_headers()
server = socketserver.TCPServer(('', 4318), Handler)
print('listening')
server.serve_forever()
";
const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://10.88.0.2:4318");

#[test]
fn status_console_doctor_history_and_traces_show_a_stack() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let mut python = cluster.client_host().command("python3");
    python.args(["-u", "-c", COLLECTOR]);
    let collector = Process::spawn(python, Path::new(&cluster.path("collector.log")));
    wait_until("the collector listens", 60, || collector.output(), |output| output.contains("listening"));
    cluster.stop_controller(0);
    cluster.start_controller_with_env(0, &[ENDPOINT]);
    cluster.wait_until_nodes_are_ready();

    let image = import_busybox(&cluster, "1");
    cluster.run_line("node cordon a2");
    cluster.apply(&sleeper(&image, 2));
    cluster.run_line("node activate a2");
    wait_until("the trace arrives", 60, || collector.output(), |spans| spans.contains("deploy idle/sleeper"));
    cluster.wait_for_output("status", &["everything is all right"]);
    cluster.wait_for_output("doctor", &["ok: controllers (1) and nodes (2) are healthy"]);
    cluster.wait_for_output("stats --since 1h idle", &["idle/sleeper was deployed"]);

    cluster.wait_for_output("rebalance --dry-run", &["spreads its service more evenly"]);
    let printed = cluster.run_line("rebalance --yes");
    assert!(printed.contains(" is now on a2\n"), "{printed}");

    let broken = format!(
        "name: bad\nservices:\n  crash: {{image: '{image}', command: [sh, -c, 'echo no settings; exit 3'], \
         deploy: {{restart_policy: {{condition: none}}}}}}\n"
    );
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &cluster.write_file("bad.yaml", &broken)]);
    cluster.wait_for_exit("status", 1, &["bad/crash", "no settings"]);
    check_console(&cluster);
}

/// Logs in as a browser does, and reads the main pages.
fn check_console(cluster: &Cluster) {
    let command = cluster.client_command(&["console", "--no-browser"]);
    let console = Process::spawn(command, Path::new(&cluster.path("console.log")));
    let find_link = || console.output().lines().find(|line| line.starts_with("http://")).map(str::to_owned);
    let link = wait_for("the console prints its link", 60, find_link);
    let cookies = cluster.path("cookies");
    let fetch = |url: &str| {
        let mut curl = cluster.client_host().command("curl");
        curl.args([
            "-sSfL",
            "--noproxy",
            "*",
            "-b",
            &cookies,
            "-c",
            &cookies,
            "-w",
            "\n%{url_effective}",
            url,
        ]);
        let output = curl.output().expect("curl can be run");
        assert!(output.status.success(), "{url}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let overview = fetch(&link);
    assert!(overview.contains("bad/crash"), "{overview}");
    let base = overview.lines().last().expect("curl prints the address");
    for (page, text) in [("stacks", ">idle<"), ("stack?name=idle", "sleeper"), ("nodes", ">a2<")] {
        let html = fetch(&format!("{base}{page}"));
        assert!(html.contains(text), "{page} lacks {text}: {html}");
    }
}

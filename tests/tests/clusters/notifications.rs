//! Messages of a real cluster to ntfy, to mail servers and to webhooks. All servers run on hosts of the test.

#![allow(clippy::unwrap_used, reason = "the whole file is a test; clippy only sees that of test functions")]

use serde_json::Value;
use std::{
    path::Path,
    process::Command,
    time::{Duration, Instant},
};
use wharf_tests::{
    Cluster, Console, Host, Ntfy, Options, Process, directory_contains, find_message_tool, import_busybox,
    wait_for, wait_until,
};

const SERVER: &str = "10.88.0.61";
/// Second address of the same host. It is reserved for examples, and counts as public.
const PUBLIC_SERVER: &str = "198.51.100.7";
const PASSWORD: &str = "correct-horse";
const SIGNING_KEY: &str = "whsec_c2lnbmluZyBrZXkgb2YgdGhlIHRlc3Qh";

/// Mail servers and a receiver of webhooks.
struct Servers {
    process: Process,
    host: Host,
    authority: String,
}

impl Servers {
    fn start(cluster: &Cluster) -> Self {
        let host = cluster.add_host("servers", 61);
        let authority = cluster.path("mail.pem");
        let key = cluster.path("mail.key");
        let options = format!(
            "req -x509 -nodes -days 2 -subj /CN=mail -newkey ec -pkeyopt ec_paramgen_curve:P-256 -addext subjectAltName=IP:{SERVER} \
             -addext basicConstraints=critical,CA:FALSE -out {authority} -keyout {key}"
        );
        assert!(Command::new("openssl").args(options.split(' ')).output().unwrap().status.success());
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/notifications/servers.py");
        let args = ["-B", "-u", script, &authority, &key, PASSWORD, SIGNING_KEY].map(str::to_owned);
        let python = find_message_tool("python/bin/python");
        let process = Process::start(&host, &python, &args, &[], Path::new(&cluster.path("servers.log")));
        let servers = Servers { process, host, authority };
        servers.wait_for("ready", 1);
        servers
    }

    /// Returns what has arrived at a path, or for a mail address.
    fn list(&self, at: &str) -> Vec<Value> {
        let output = self.process.output();
        output
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok())
            .filter(|entry| entry["at"] == at)
            .collect()
    }

    fn wait_for(&self, at: &str, count: usize) -> Vec<Value> {
        let read = || (self.list(at), self.process.output());
        wait_until(&format!("{count} arrive at {at}"), 90, read, |(found, _)| found.len() >= count).0
    }
}

fn create_webhook_url(host: &str, path: &str) -> String {
    format!("generic+http://{host}{path}?signingkey={SIGNING_KEY}")
}

fn read_target(cluster: &Cluster, name: &str) -> Value {
    let targets = cluster.read_json(&["notify", "ls"]);
    targets.as_array().unwrap().iter().find(|target| target["name"] == name).unwrap().clone()
}

/// Expects that a target is not stored, and that the error has no secret.
#[track_caller]
fn expect_failure(cluster: &Cluster, arguments: &str, expected: &str) {
    let (_, error) = cluster.run_err(&Vec::from_iter(format!("notify add bad {arguments}").split(' ')));
    let has_secret = [PASSWORD, SIGNING_KEY, "example.org"].iter().any(|secret| error.contains(secret));
    assert!(error.contains(expected) && !has_secret, "{arguments}: {error}");
}

fn add_mail_targets(cluster: &Cluster, servers: &Servers) {
    let authority = &servers.authority;
    let create_url = |password: &str, port: u16, to: &str| {
        format!(
            "smtp://wharf:{password}@{SERVER}:{port}/?from=wharf@example.org&to={to}&subject=Pr%C3%BCfung"
        )
    };
    let url = create_url(PASSWORD, 587, "ops@example.org");
    expect_failure(cluster, &url, "TLS with the mail server fails");
    expect_failure(cluster, &create_url(PASSWORD, 25, "ops@example.org"), "offers no encryption");
    let wrong = create_url("wrong", 587, "ops@example.org");
    expect_failure(
        cluster,
        &format!("{wrong} --ca-file {authority}"),
        "refuses the user or the password (535)",
    );
    let added = cluster.run_with_input(
        &["notify", "add", "mail", "-", "--ca-file", authority],
        format!("{url}\n").as_bytes(),
    );
    assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
    assert_eq!(servers.wait_for("ops@example.org", 1)[0]["title"], "Prüfung: Test message from Wharf");

    let console = Console::open(cluster);
    let add_in_console = |url: &str| console.post("add-target", &["name=desk", &format!("url={url}")]);
    let refusal = add_in_console(&url);
    assert!(refusal.contains("TLS with the mail server fails") && !refusal.contains(PASSWORD), "{refusal}");
    let answer = add_in_console(&format!("smtp://{SERVER}:25/?from=wharf@example.org&to=desk@example.org"));
    assert!(answer.contains("has accepted a test message"), "{answer}");
    assert_eq!(servers.wait_for("desk@example.org", 1)[0]["title"], "Test message from Wharf");
    assert!(console.post("remove-target", &["name=desk"]).contains("is removed"));

    // A test needs all recipients. Later messages go to the recipients that exist.
    let file = cluster.write_file("url.txt", &create_url(PASSWORD, 465, "gone@example.org,boss@example.org"));
    let arguments = format!("--url-file {file} --ca-file {authority} --severity critical");
    expect_failure(cluster, &arguments, "refuses recipient 1: 550 5.1.1 is unknown");
    cluster.run_line(&format!("notify add boss {arguments} --no-test"));
}

/// A user reaches only what an admin has allowed, and only while it is allowed.
fn check_permits(cluster: &Cluster, servers: &Servers) {
    let file = cluster.path("ann.json");
    cluster.run_line(&format!("user add ann --role deploy:shop --context-file {file}"));
    cluster.run_line(&format!("context add {file} --name ann"));
    let add = |host: &str, path: &str| {
        format!("--context ann notify add ann {} --replace", create_webhook_url(host, path))
    };
    let advice = format!("wharf permit add shop connect:{SERVER}:80");
    cluster.expect_refusal(&format!("{} --no-test", add(SERVER, "/refused")), &advice);

    cluster.run_line("permit add shop connect:*");
    cluster.expect_refusal(&add(SERVER, "/refused"), &advice);
    cluster.run_line(&format!("{} --no-test", add(SERVER, "/refused")));
    cluster.expect_refusal("--context ann notify test ann", "without a star");
    servers.host.run_ip(&format!("addr add {PUBLIC_SERVER}/32 dev eth0"));
    (0..3).for_each(|index| {
        cluster.controller_host(index).run_ip(&format!("route add {PUBLIC_SERVER} via {SERVER}"));
    });
    cluster.run_line(&add(PUBLIC_SERVER, "/public"));
    cluster.expect_refusal(&add(PUBLIC_SERVER, "/moved"), "redirects are not followed");

    cluster.run_line(&format!("permit add shop connect:{SERVER}:80"));
    cluster.run_line(&add(SERVER, "/ann"));
    assert_eq!(cluster.run_line("--context ann notify ls -o name"), "ann\n");
    let targets = cluster.run_line("notify ls");
    assert!(targets.contains("admins (added by "), "{targets}");
    cluster.expect_refusal("--context ann notify test ops", "there is no target ops");
    cluster.expect_refusal("--context ann notify silence --all", "--stack");
    cluster.run_line("permit rm shop");
}

#[test]
fn messages_arrive_once_although_the_leader_and_the_target_fail() {
    let mut cluster = Cluster::start_with(Options { agents: 2, ..Options::with_real_timeouts() });
    let mut ntfy = Ntfy::start(&cluster);
    let servers = Servers::start(&cluster);
    // The nodes use the disk of this machine, which may really be filling up.
    cluster.run_line("notify silence disk-filling");
    add_targets(&cluster, &ntfy, &servers);
    check_permits(&cluster, &servers);

    check_retries(&cluster, &servers);

    let lost = Instant::now();
    cluster.cut_power(1);
    servers.wait_for("boss@example.org", 1);
    let message = ntfy.wait_for_problem("ops", "node-lost:a2");
    println!(
        "from a lost node to its message: {:.1?}\n{}\n{}",
        lost.elapsed(),
        message.title,
        message.message
    );
    assert!(
        message.title.starts_with("Critical: Node a2") && message.message.contains("wharf node"),
        "{message:?}"
    );
    let mail = &servers.wait_for("ops@example.org", 2)[1];
    assert_eq!(mail["message"].as_str().unwrap().replace('\r', "").trim_end(), message.message);
    // The target of the stack gets the consequences instead.
    assert!(servers.wait_for("/busy", 4)[3]["problems"][0].as_str().unwrap().contains(":shop/"));
    assert!(servers.wait_for("!ops", 2)[1]["body"].as_str().unwrap().contains(":shop/"));
    assert_eq!(servers.list("login").len(), 1);
    assert!(read_target(&cluster, "rooms")["failure"].as_str().unwrap().starts_with("room 2 of 2"));
    let is_refused = |target: &Value| target["failure"].as_str().unwrap().contains("no permit");
    wait_until("the user's message is held back", 60, || read_target(&cluster, "ann"), is_refused);

    // The end has to wait for ntfy, and outlives the leader that has written it.
    ntfy.stop();
    cluster.restore_power(1);
    let is_waiting = |target: &Value| target["waiting"] == 1 && target["failure"] != "";
    wait_until("the end waits for ntfy", 90, || read_target(&cluster, "ops"), is_waiting);
    cluster.run_line("notify silence controller-unreachable --for 1h");
    let leader = cluster.leader();
    cluster.kill_controller(leader);
    ntfy.resume();
    ntfy.wait_for_end("ops", "node-lost:a2");

    let read_status = || cluster.read_status("-o json");
    wait_until("the lost controller is listed", 60, read_status, |list| {
        list.contains("controller-unreachable")
    });
    // Two calls of the new leader are longer apart than a message takes.
    servers.wait_for("/alive", servers.list("/alive").len() + 2);
    let titles: Vec<String> = ntfy.messages("ops").into_iter().map(|message| message.title).collect();
    assert_eq!(titles[1..], [message.title.clone(), message.title.replace("Critical", "Resolved")]);
    assert!(cluster.run_line("notify silences").contains("controller-unreachable"));
    cluster.run_line("notify unsilence controller-unreachable");
    assert!(ntfy.wait_for_problem("ops", "controller-unreachable:").title.starts_with("Warning"));

    for (path, count) in [("/refused", 0), ("/elsewhere", 0), ("/public", 1), ("/ann", 1)] {
        assert_eq!(servers.list(path).len(), count, "{path}");
    }
    for name in ["c1", "c2", "c3"] {
        let directory = cluster.path(name);
        let log = cluster.read_log(name);
        let is_stored =
            |secret: &&str| directory_contains(Path::new(&directory), secret) || log.contains(secret);
        assert_eq!([PASSWORD, SIGNING_KEY].into_iter().find(is_stored), None, "{name}");
    }

    lose_majority(&mut cluster, &servers);
}

fn add_targets(cluster: &Cluster, ntfy: &Ntfy, servers: &Servers) {
    cluster.run_ok(&["notify", "add", "ops", &ntfy.url("ops")]);
    assert_eq!(ntfy.messages("ops")[0].title, "Test message from Wharf");
    let hint = "no TLS at this port; check the port, or ask for plain HTTP in the URL: ?scheme=http";
    expect_failure(cluster, &ntfy.url("ops").replace("/ops?scheme=http", ":80/ops"), hint);
    let (_, error) = cluster.run_err(&["notify", "add", &ntfy.url(PASSWORD), "ops"]);
    assert!(error.contains("looks like a URL") && !error.contains(PASSWORD), "{error}");
    add_mail_targets(cluster, servers);
    for name in ["busy", "picky", "paused"] {
        let url = create_webhook_url(SERVER, &format!("/{name}"));
        cluster.run_line(&format!("notify add {name} {url} --deployments --stack shop"));
    }
    expect_failure(cluster, &format!("http://{SERVER}:81/{PASSWORD} --every 5s"), "cannot reach the server");
    expect_failure(cluster, &format!("http://{SERVER}/{PASSWORD} --every 1m"), "no such check");
    // The user has left the second room.
    let rooms = format!("matrix://wharf:{PASSWORD}@{SERVER}/?rooms=!ops,!left&disabletls=yes");
    cluster.run_line(&format!("notify add rooms {rooms} --deployments --stack shop --no-test"));
    cluster.run_line("notify silence target-failing");
    cluster.run_line(&format!("notify add alive http://{SERVER}/alive --every 5s"));
}

fn check_retries(cluster: &Cluster, servers: &Servers) {
    // One webhook asks for a pause, and the other refuses the content of the message.
    let service = format!(
        "{{image: {}, command: [sleep, 1h], stop_signal: SIGKILL, deploy: {{placement: {{constraints: [node.hostname == a2]}}}}}}",
        import_busybox(cluster, "1")
    );
    cluster.apply(&format!("name: shop\nservices:\n  web: {service}\n  db: {service}\n"));
    let attempts = servers.wait_for("/busy", 3);
    assert_eq!(
        (&attempts[2]["title"], &attempts[2]["id"]),
        (&Value::from("Deployed: stack shop"), &attempts[1]["id"])
    );
    assert!(
        attempts[2]["time"].as_f64().unwrap() - attempts[1]["time"].as_f64().unwrap() >= 4.0,
        "{attempts:?}"
    );
    assert_eq!(servers.wait_for("/picky", 3)[2]["title"], "Message from Wharf (deployment)");
    // A successful test ends a long delay.
    wait_until("the message waits", 60, || read_target(cluster, "paused"), |target| target["failure"] != "");
    cluster.run_line("notify test paused");
    assert_eq!(servers.wait_for("/paused", 4)[3]["title"], "Deployed: stack shop");
}

fn lose_majority(cluster: &mut Cluster, servers: &Servers) {
    // A leader without a majority stops calling.
    let leader = cluster.leader();
    (0..3).filter(|index| *index != leader).for_each(|index| cluster.kill_controller(index));
    let mut last = (0, Instant::now());
    wait_for("the calls end", 60, || {
        let count = servers.list("/alive").len();
        last = if count == last.0 { last } else { (count, Instant::now()) };
        (last.1.elapsed() > Duration::from_secs(8)).then_some(())
    });
}

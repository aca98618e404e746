//! Tests rootless agents: containers with user namespaces, published ports, networks, restarts, unsupported
//! settings and the reset.

use crate::limited_ports::{probe_port, start_echo};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    process::Command,
};
use wharf_tests::{
    Cluster, Host, NodeView, Options, Process, TestUser, fetch, import_busybox, import_hello, stack,
    wait_for, wait_until,
};

/// Service that responds with the id of its user on port 8088 of the node.
const STACK: &str = r#"name: shop
services:
  web:
    image: IMAGE
    user: "65534:65534"
    command: ["/bin/sh", "-c", "mkdir -p /tmp/www && id -u > /tmp/www/index.html && echo up; exec httpd -f -p 8080 -h /tmp/www"]
    ports: [{ target: 8080, published: 8088, mode: host }]
    stop_grace_period: 1s
    deploy: { restart_policy: { condition: any, delay: 500ms } }
"#;

/// Service with a memory limit, which a rootless agent without a cgroup cannot enforce.
const MEMORY_LIMIT: &str = r#"name: greedy
services:
  limited:
    image: IMAGE
    command: ["sleep", "1000"]
    deploy: { resources: { limits: { memory: 32M } }, restart_policy: { condition: none } }
"#;

/// Services on a rootless and on another node. One network between them is encrypted.
const TIERS: &str = r#"name: shop
services:
  web:
    image: IMAGE
    networks: [plain, safe]
    ports: ["8080:80"]
    deploy: { placement: { constraints: ["engine.labels.rootless == true"] } }
  api:
    image: IMAGE
    networks: [plain]
    deploy: { placement: { constraints: ["engine.labels.rootless != true"] } }
  db:
    image: IMAGE
    networks: [safe]
    ports: ["8081:80"]
    deploy: { placement: { constraints: ["engine.labels.rootless != true"] } }
networks:
  plain: {}
  safe: { driver_opts: { encrypted: "" } }
"#;

/// Agent of an ordinary user, on the host of the cluster's client.
struct Agent<'a> {
    cluster: &'a Cluster,
    user: TestUser,
    process: Option<Process>,
}

impl<'a> Agent<'a> {
    /// Creates a user with the programs. Adds a default route to the host, which `pasta` needs.
    fn new(cluster: &'a Cluster) -> Self {
        let route = cluster
            .client_host()
            .command("ip")
            .args(["route", "add", "default", "via", "10.88.0.1"])
            .status();
        assert!(route.expect("run ip").success());
        let user = TestUser::new();
        for program in ["wharf-agent", "wharf-shim"] {
            user.copy_program(&cluster.program_path(program));
        }
        Agent { cluster, user, process: None }
    }

    fn command(&self) -> Command {
        let mut command = self.user.command(self.cluster.client_host(), "./wharf-agent");
        command.args(["--rootless", "--data-dir", "data", "--run-dir", "run"]);
        command
    }

    /// Starts the agent. `token` is its join token, or empty if it has joined before.
    fn start(&mut self, token: &str) {
        let mut command = self.command();
        command.args(["--name", "home", "--join", &self.cluster.controller_addresses().join(",")]);
        if !token.is_empty() {
            command.env("WHARF_TOKEN", token);
        }
        self.process = Some(Process::spawn(command, &self.log()));
    }

    fn log(&self) -> std::path::PathBuf {
        self.cluster.path("home.log").into()
    }

    /// Stops the agent and deletes its containers and data. Returns the messages of the reset.
    fn reset(&mut self) -> String {
        self.process = None;
        let output =
            self.command().args(["reset", "--yes", "--delete-volumes"]).output().expect("run the agent");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "reset: {stderr}");
        stderr
    }
}

impl Drop for Agent<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- home\n{}", fs::read_to_string(self.log()).unwrap_or_default());
            self.process = None;
            // The containers have other user ids than the user, so only a reset can stop them.
            let reset = self.command().args(["reset", "--yes", "--delete-volumes"]).output();
            eprintln!("reset: {reset:?}");
        }
    }
}

/// Requests the page of the published port from another host.
fn fetch_page(from: &Host, address: &str) -> Option<String> {
    let output =
        from.command("curl").args(["-s", "--max-time", "3", &format!("http://{address}:8088/")]).output();
    let output = output.expect("run curl");
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Gives all users access to `/dev/net/tun`, as udev does. Restores the mode at the end.
struct TunAccess {
    before: Permissions,
    /// Keeps other tests waiting, because the first one that ends would take the access from them.
    _turn: fs::File,
}

impl TunAccess {
    const PATH: &str = "/dev/net/tun";

    fn for_all_users() -> Self {
        let turn = fs::File::open("/dev/net").expect("the kernel has tun devices");
        turn.lock().expect("a directory can be locked");
        let before = fs::metadata(Self::PATH).expect("the kernel has tun devices").permissions();
        fs::set_permissions(Self::PATH, Permissions::from_mode(0o666)).expect("set the mode");
        TunAccess { before, _turn: turn }
    }
}

impl Drop for TunAccess {
    fn drop(&mut self) {
        fs::set_permissions(Self::PATH, self.before.clone()).expect("set the mode");
    }
}

fn wait_until_ready(cluster: &Cluster) {
    let is_ready =
        |nodes: &Vec<NodeView>| nodes.iter().any(|node| node.name == "home" && node.state == "ready");
    wait_until("the agent is ready", 60, || cluster.nodes(), is_ready);
}

#[test]
fn an_ordinary_user_can_run_an_agent() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 0, ..Options::with_real_disk() });
    // The image's tag has no meaning in these tests.
    let image = import_busybox(&cluster, "1");
    let host = cluster.client_host();
    let _tun = TunAccess::for_all_users();
    let mut agent = Agent::new(&cluster);
    agent.start(cluster.run_ok(&["token", "show", "--role", "agent"]).trim());
    wait_until_ready(&cluster);

    // The container runs as another user, and other hosts can reach its published port.
    cluster.apply(&STACK.replace("IMAGE", &image));
    let before = cluster.wait_for_running("shop/web", 1, 60).remove(0);
    let fetch_from_outside = || fetch_page(cluster.controller_host(0), &host.address);
    assert_eq!(wait_for("the published port responds", 10, fetch_from_outside), "65534");
    assert_eq!(cluster.run_ok(&["exec", &before.name, "id", "-u"]).trim(), "65534");
    cluster.wait_for_output("logs shop/web", &["up"]);

    // A memory limit needs a cgroup, so the task is rejected with this reason.
    let file = cluster.write_file("greedy.yaml", &MEMORY_LIMIT.replace("IMAGE", &image));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    wait_until(
        "the task is rejected",
        30,
        || cluster.all_tasks("greedy/limited"),
        |tasks| {
            tasks.iter().any(|task| task.state == "rejected" && task.message.contains("cannot limit memory"))
        },
    );

    // Containers and published ports keep working without the agent.
    agent.process.take().expect("the agent is running").kill();
    assert_eq!(fetch_from_outside().as_deref(), Some("65534"));
    agent.start("");
    wait_until_ready(&cluster);
    let after = cluster.wait_for_running("shop/web", 1, 30).remove(0);
    assert_eq!((&after.id, after.pid), (&before.id, before.pid));
    assert_eq!(cluster.run_ok(&["exec", &after.name, "id", "-u"]).trim(), "65534");

    // If a shim is killed, the agent stops its container, although there is no cgroup with the processes.
    let shims = agent.user.processes().into_iter().filter(|(_, line)| line.contains("wharf-shim run"));
    for (pid, _) in shims {
        kill(Pid::from_raw(pid), Signal::SIGKILL).expect("kill the shim");
    }
    wait_until(
        "the task is replaced",
        30,
        || cluster.running_tasks("shop/web"),
        |tasks| tasks.len() == 1 && tasks[0].id != before.id,
    );
    let pid = before.pid.expect("a running task has a process");
    // A zombie process has no command line.
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    assert!(line.is_empty(), "the previous container is still running: {}", String::from_utf8_lossy(&line));
    assert_eq!(wait_for("the published port responds", 10, fetch_from_outside), "65534");

    agent.reset();
    wait_until("no process is left", 10, || agent.user.processes(), Vec::is_empty);
    for directory in ["data", "run"] {
        assert!(!agent.user.home.join(directory).exists(), "{directory} was not deleted");
    }
}

#[test]
fn tasks_can_be_paused_with_a_delegated_cgroup() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 0, ..Options::with_real_disk() });
    let image = import_busybox(&cluster, "1");
    let _tun = TunAccess::for_all_users();
    let mut agent = Agent::new(&cluster);
    agent.user.create_cgroup();
    agent.start(cluster.run_ok(&["token", "show", "--role", "agent"]).trim());
    wait_until_ready(&cluster);
    cluster.apply(&stack::sleeper(&image, 1));
    let before = cluster.wait_for_running("idle/sleeper", 1, 60).remove(0);
    cluster.run_ok(&["pause", &before.name]);
    let shown = || cluster.run_ok(&["get", "tasks", "--service", "idle/sleeper"]);
    wait_until("the task is paused", 10, shown, |table| table.contains("paused"));

    // The restarted agent can use the cgroups of existing containers.
    agent.process.take().expect("the agent is running").kill();
    agent.start("");
    wait_until_ready(&cluster);
    cluster.run_ok(&["unpause", &before.name]);
    let after = cluster.wait_for_running("idle/sleeper", 1, 30).remove(0);
    assert_eq!((after.id, after.pid), (before.id, before.pid));
    cluster.run_ok(&["scale", "idle/sleeper=2"]);
    cluster.wait_for_running("idle/sleeper", 2, 30);
    agent.reset();
}

#[test]
fn containers_of_rootless_and_other_nodes_are_connected() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::with_real_disk() });
    let image = import_hello(&cluster, "1");
    let _tun = TunAccess::for_all_users();
    let mut agent = Agent::new(&cluster);
    agent.start(cluster.run_ok(&["token", "show", "--role", "agent"]).trim());
    wait_until_ready(&cluster);
    cluster.apply(&TIERS.replace("IMAGE", &image));
    for (task, name) in
        [("shop/api.1", "web"), ("shop/web.1", "api"), ("shop/db.1", "web"), ("shop/web.1", "db")]
    {
        // The image's web server responds with its host name and the address of the client.
        let response = wait_for("a response", 30, || cluster.fetch_from_task(task, name));
        assert!(response.starts_with(&format!("{name}-")), "{task} -> {name}: {response}");
    }
    // Published ports respond on both nodes. Tasks see the address of the client if it connects to the other
    // node, 10.88.0.31, but not if it connects to the rootless node, 10.88.0.2.
    let outside = cluster.controller_host(0);
    let fetch_from_outside = |address: &str| wait_for(address, 30, || fetch(outside, address).ok());
    for (port, task) in [(8080, "web-1"), (8081, "db-1")] {
        assert_eq!(
            fetch_from_outside(&format!("10.88.0.31:{port}")).trim(),
            format!("{task} {}", outside.address)
        );
        let response = fetch_from_outside(&format!("10.88.0.2:{port}"));
        assert!(response.starts_with(task), "{response}");
    }
    check_limited_ports(&cluster, &image);
    cluster.apply(&stack::sleeper(&image, 2));
    let at_home = cluster.running_tasks("idle/sleeper").into_iter().find(|task| task.node == "home").unwrap();
    cluster.expect_refusal(&format!("move {} --to a1", at_home.name), "a rootless agent cannot save");
    cluster.run_ok(&["rm", "stack", "shop", "--yes"]);
    agent.reset();
}

/// Checks that the listeners of the rootless node, 10.88.0.2, enforce `x-wharf-allow` and follow its changes.
fn check_limited_ports(cluster: &Cluster, image: &str) {
    let hosts = [cluster.add_host("office", 70), cluster.add_host("cafe", 90)];
    let mut echo = None;
    for (allowed, refused) in [(&hosts[0], &hosts[1]), (&hosts[1], &hosts[0])] {
        cluster.apply(&format!(
            "name: private
services:
  db:
    image: {image}
    ports: ['8090:80', '8090:7001/udp', {{target: 80, published: 8091, mode: host}}]
    x-wharf-allow: {}
    deploy: {{placement: {{constraints: [engine.labels.rootless == true]}}, update_config: {{monitor: 1s}}}}
",
            allowed.address
        ));
        echo.get_or_insert_with(|| start_echo(cluster, "private/db"));
        // A listener accepts a refused connection, and closes it at once.
        for address in ["10.88.0.2:8090", "10.88.0.2:8091"] {
            wait_for(address, 30, || fetch(allowed, address).ok());
            fetch(refused, address).expect_err(address);
        }
        let is_answered = |from| probe_port(from, "10.88.0.2:8090/udp").join().expect("no panic");
        wait_for("an answer by UDP", 30, || is_answered(allowed).then_some(()));
        assert!(!is_answered(refused));
    }
}

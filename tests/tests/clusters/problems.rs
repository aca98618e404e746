//! Causes each kind of problem, finds it in `wharf status`, on the console's first page and in ntfy, and then sees its end.
//! Some kinds need over a minute, so they begin first, and the faults of machines happen meanwhile.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use nix::sys::statvfs::statvfs;
use serde_json::Value;
use wharf_problems::Kind;
use wharf_tests::{
    ALL_PACKETS, Cluster, Direction, GitServer, Ntfy, NtfyMessage, Options, Process, import_busybox,
    wait_for, wait_until,
};

/// Services that are broken from the start. `break_services` does the rest.
const BROKEN: &str = r#"name: bad
x-base: &base
  image: IMAGE
  init: true
  command: [sleep, "1000000"]
  deploy: &deploy
    placement: { constraints: [node.hostname == a1] }
services:
  crash:
    <<: *base
    command: [sh, -c, "echo no settings; exit 3"]
    deploy: { <<: *deploy, restart_policy: { condition: none } }
  huge:
    <<: *base
    deploy: { <<: *deploy, resources: { reservations: { memory: 4000G } } }
  slow:
    <<: *base
    healthcheck: { test: [CMD, "false"], interval: 1h }
  waiting:
    <<: *base
    depends_on: { endless: { condition: service_completed_successfully } }
  endless: *base
  job:
    <<: *base
    command: ["false"]
    deploy: { <<: *deploy, mode: replicated-job, restart_policy: { condition: none }, x-wharf-schedule: "@yearly" }
  stuck:
    <<: *base
    deploy: { <<: *deploy, mode: replicated-job, restart_policy: { condition: none }, x-wharf-schedule: "@every 10s" }
  ended:
    <<: *base
    command: ["true"]
    deploy: { <<: *deploy, restart_policy: { condition: on-failure } }
    x-wharf-route: http://ended.test:80
  errors:
    <<: *base
    x-wharf-route: [http://errors.test:80, errors.test:80/secure]
    ports: ["8099:80"]
    labels:
      traefik.http.routers.locked.rule: Host(`locked.test`)
      traefik.http.routers.locked.middlewares: missing
  paused:
    <<: *base
    command: [sh, -c, 'test -z "$$BAD" && sleep 1000000']
    deploy: { <<: *deploy, update_config: { failure_action: pause } }
  undone:
    <<: *base
    command: [sh, -c, 'test -z "$$BAD" && sleep 1000000']
    volumes: [lost:/data]
    deploy: { <<: *deploy, update_config: { failure_action: rollback } }
  follower:
    <<: *base
    command: [sh, -c, "grep -q 1.0 /etc/version && sleep 1000000"]
    x-wharf-update: { follow: "^1", interval: 5s }
volumes:
  lost:
    x-wharf-backup: { repository: /proc/missing/backups, secrets: { password: key } }
secrets:
  key: { file: ./key.txt }
"#;

/// Backups that hang. They would delay those of other volumes in their stack.
const HANGING: &str = r#"name: late
services:
  db:
    image: IMAGE
    init: true
    command: [sleep, "1000000"]
    volumes: [data:/data]
    labels: { wharf.backup.before: "while ! test -e /data/go; do sleep 1; done" }
    deploy: { placement: { constraints: [node.hostname == a1] } }
volumes:
  data:
    x-wharf-backup: { repository: REPOSITORY, secrets: { password: key }, schedule: "@every 5s" }
secrets:
  key: { file: ./key.txt }
"#;

/// Healthy tasks that only a3 can run, and one on each node, so that the nodes test their paths.
const HEALTHY: &str = r#"name: shop
services:
  db:
    image: IMAGE
    init: true
    command: [sleep, "1000000"]
    x-wharf-route: http://shop.test:80
    deploy: { replicas: 3, placement: { constraints: [node.hostname == a3] } }
  probe:
    image: IMAGE
    init: true
    command: [sleep, "1000000"]
    deploy: { mode: global }
"#;

/// Services with paths that `split_paths` gives two places.
const SPLIT: &str = r#"name: split
x-base: &base { image: IMAGE, init: true, command: [sleep, "1000000"] }
services:
  one:
    <<: *base
    volumes: [./files:/files, REPOSITORY-split:/data]
    deploy: { placement: { constraints: [node.hostname == a1] } }
  two:
    <<: *base
    volumes: [REPOSITORY-split:/data]
    deploy: { placement: { constraints: [node.hostname == a2] } }
"#;

/// The first repository does not exist.
const SOURCES: [&str; 3] = ["unread", "refused", "held"];

/// The three places that show problems.
struct Observer {
    ntfy: Ntfy,
    /// `wharf console`, the address of its first page, and the file with its cookie.
    _console: Process,
    page: String,
    cookies: String,
    /// Ids of the problems that were found so far.
    seen: RefCell<BTreeSet<String>>,
}

impl Observer {
    fn start(cluster: &Cluster) -> Self {
        let ntfy = Ntfy::start(cluster);
        cluster.run_ok(&["notify", "add", "ops", &ntfy.url("ops")]);
        let command = cluster.client_command(&["console", "--no-browser"]);
        let console = Process::spawn(command, Path::new(&cluster.path("console.log")));
        let link = wait_for("the console prints its link", 60, || {
            console.output().lines().find(|line| line.starts_with("http://")).map(str::to_owned)
        });
        let cookies = cluster.path("cookies");
        let page = run_curl(cluster, &["-c", &cookies, "-o", "/dev/null", "-w", "%{redirect_url}", &link]);
        Observer { ntfy, _console: console, page, cookies, seen: RefCell::default() }
    }

    fn read_page(&self, cluster: &Cluster) -> String {
        run_curl(cluster, &["-b", &self.cookies, &self.page])
    }

    /// Waits until `wharf status` and the page have these problems.
    fn expect_listed(&self, cluster: &Cluster, ids: &[&str]) {
        let lacks = |text: &str| {
            Vec::from_iter(ids.iter().copied().filter(|id| !text.contains(&format!("\"{id}\""))))
        };
        let read_status = || {
            let output = cluster.run(&["status", "-o", "json"]);
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            (lacks(&text), output.status.code(), list_reasons(&text))
        };
        wait_until("wharf status lists them", 150, read_status, |(missing, code, _)| {
            missing.is_empty() && *code == Some(1)
        });
        wait_until("the page has them", 60, || lacks(&self.read_page(cluster)), Vec::is_empty);
        self.seen.borrow_mut().extend(ids.iter().map(|id| (*id).to_owned()));
    }

    fn expect(&self, cluster: &Cluster, ids: &[&str]) {
        self.expect_listed(cluster, ids);
        for id in ids {
            self.ntfy.wait_for_problem("ops", id);
        }
    }
}

fn run_curl(cluster: &Cluster, args: &[&str]) -> String {
    let mut curl = cluster.client_host().command("curl");
    let output =
        curl.args(["-s", "--noproxy", "*", "--max-time", "60"]).args(args).output().expect("curl can be run");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn list_problems(json: &str) -> Vec<Value> {
    let list: Value = serde_json::from_str(json).unwrap_or_default();
    list["problems"].as_array().cloned().unwrap_or_default()
}

fn list_reasons(json: &str) -> Vec<String> {
    list_problems(json).iter().map(|problem| format!("{} {}", problem["id"], problem["reason"])).collect()
}

fn list_ids(json: &str) -> Vec<String> {
    list_problems(json).iter().filter_map(|problem| problem["id"].as_str().map(str::to_owned)).collect()
}

/// Returns what `wharf` prints, whatever its exit code is.
fn read_output(cluster: &Cluster, line: &str) -> String {
    String::from_utf8_lossy(&cluster.run(&Vec::from_iter(line.split(' '))).stdout).into_owned()
}

/// Fills the disk of a member until this share of it is free, in percent. Returns the file that does it.
fn fill_until(cluster: &Cluster, member: &str, percent: u64) -> PathBuf {
    let directory = PathBuf::from(cluster.path(member));
    let disk = statvfs(&directory).expect("the disk exists");
    let bytes = (disk.blocks_available() - disk.blocks() * percent / 100) * disk.fragment_size();
    let file = directory.join(format!("filler-{percent}"));
    fs::write(&file, vec![7; usize::try_from(bytes).expect("the disk is small")]).expect("the disk has room");
    file
}

/// Starts a program of a node's machine that has a port.
fn take_port(cluster: &Cluster, agent: usize, port: &str) -> Process {
    let mut command = cluster.agent_host(agent).command("busybox");
    command.args(["httpd", "-f", "-p", port, "-h", &cluster.path("")]);
    Process::spawn(command, Path::new(&cluster.path(&format!("port-{port}.log"))))
}

fn apply_detached(cluster: &Cluster, text: &str, image: &str) {
    let text = text.replace("IMAGE", image).replace("REPOSITORY", &cluster.path("backups"));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &cluster.write_file("stack.yaml", &text)]);
}

#[test]
fn each_kind_of_problem_is_listed_and_reported_and_ends() {
    // The leader needs room for checkouts.
    let (agent_disk_size, controller_disk_size) = (Some(96 << 20), Some(1 << 30));
    let mut cluster =
        Cluster::start_with(Options { agent_disk_size, controller_disk_size, ..Options::default() });
    let (image, observer) = (import_busybox(&cluster, "1.0"), Observer::start(&cluster));
    let is_well = |text: &String| text == "everything is all right\n";
    wait_until("the list is complete", 60, || read_output(&cluster, "status"), is_well);
    let watch =
        Process::spawn(cluster.client_command(&["status", "-w"]), Path::new(&cluster.path("watch.log")));

    let programs = [take_port(&cluster, 1, "80"), take_port(&cluster, 1, "8099")];
    break_services(&cluster, &image);
    let _server = break_sources(&cluster, &image);
    observer.expect(&cluster, &["port-taken:a2", "proxy-failing:a2"]);
    drop(programs);
    lose_node(&cluster, &observer);
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let project = "com.docker.compose.project=blog";
    cluster.docker().run_ok(&["run", "-d", "--name", "blog-web-1", "--label", project, &image, "false"]);
    break_machines(&mut cluster, &observer);
    cluster.run_line("node check-loss on");
    request_errors(&cluster);
    observer.expect(&cluster, STACK_PROBLEMS);
    check_tables(&cluster);
    check_other_readers(&cluster, &observer);
    observer.expect(&cluster, &["node-needed:a3"]);
    cluster.run_line("node check-loss off");
    split_paths(&cluster, &observer, &image);

    // Problems end with their stacks, and the others with their causes.
    for name in SOURCES {
        cluster.run_ok(&["source", "rm", name]);
    }
    cluster.run_line("notify rm gone");
    cluster.docker().run_ok(&["rm", "blog-web-1"]);
    fs::write(cluster.agent_dirs(0).1.join("volumes/late_data/_data/go"), "").expect("the volume exists");
    cluster.run_line("down bad late split --yes --detach");
    wait_until("all problems end", 120, || read_output(&cluster, "status"), is_well);
    assert!(
        cluster.run(&["status"]).status.success()
            && !observer.read_page(&cluster).contains("id=\"problems\"")
    );
    for id in observer.seen.borrow().iter() {
        observer.ntfy.wait_for_end("ops", id);
    }
    let is_about_shop =
        |found: &&NtfyMessage| found.message.contains("shop/db") && !found.message.contains("node-lost:a3");
    assert_eq!(
        observer.ntfy.messages("ops").iter().filter(is_about_shop).count(),
        0,
        "a lost node is one message"
    );
    let printed = watch.output();
    assert!(
        printed.contains(" critical: Node a3 is down") && printed.contains(" ended: Node a3 "),
        "{printed}"
    );

    lose_leader(&mut cluster, &observer);
    let seen = observer.seen.borrow();
    // All hosts share one clock, and `lose_node` has seen the route. The test with a name server causes `DnsFailing`.
    // The modules `state_backups`, `removed_nodes` and `lost_registry` cause the last three.
    let others = [
        Kind::DnsFailing,
        Kind::ClusterTimeWrong,
        Kind::NodeClockWrong,
        Kind::RouteDown,
        Kind::StateBackupFailing,
        Kind::NodeRemoved,
        Kind::RegistryUnreachable,
    ];
    let is_untested = |kind: &&Kind| {
        !others.contains(kind) && !seen.iter().any(|id| id.starts_with(&format!("{}:", kind.name())))
    };
    assert_eq!(Kind::ALL.iter().find(is_untested), None);
}

/// Problems that `break_services` and `break_sources` cause.
const STACK_PROBLEMS: &[&str] = &[
    "service-failing:bad/crash",
    "no-node:bad/huge",
    "slow-start:bad/slow",
    "service-waiting:bad/waiting",
    "job-failed:bad/job",
    "job-overdue:bad/stuck",
    "update-stopped:bad/paused",
    "update-rolled-back:bad/undone",
    "image-update-failing:bad/follower",
    "container-failing:run/blog-web-1",
    "service-failing:bad/ended",
    "route-errors:bad/errors",
    "route-unusable:bad/locked",
    "certificate-failing:bad/errors.test",
    "backup-failing:bad_lost",
    "backup-overdue:late_data",
    "target-failing:gone",
    "source-failing:unread",
    "commit-failed:refused",
    "commit-delayed:held",
];

fn break_services(cluster: &Cluster, image: &str) {
    // Nothing listens at this port of the client's host.
    let (authority, nobody) = (cluster.path("c1/identity/ca.pem"), &cluster.client_host().address);
    cluster.run_line(&format!("proxy set --acme https://{nobody}:9/directory --acme-ca-file {authority}"));
    cluster.run_line(&format!("notify add gone ntfy://{nobody}:9/gone?scheme=http --no-test"));
    cluster.write_file("key.txt", "secret");
    fs::create_dir(cluster.path("backups")).expect("a directory can be created");
    for stack in [BROKEN, HANGING, HEALTHY] {
        apply_detached(cluster, stack, image);
    }
    for service in ["bad/paused", "bad/undone"] {
        cluster.wait_for_running(service, 1, 90);
        cluster.run_line(&format!("update {service} --env BAD=1 --yes --detach"));
    }
    cluster.run_line("restart bad/job --detach");
    cluster.wait_for_running("bad/follower", 1, 90);
    import_busybox(cluster, "1.1");
    cluster.run_err(&["volume", "backup", "bad_lost"]);
    request_errors(cluster);
}

/// Tables say what the list of problems says.
fn check_tables(cluster: &Cluster) {
    for (args, expected) in
        [(["get", "routes", "bad/errors"], "requests"), (["get", "jobs", "bad/stuck"], "overdue")]
    {
        let read = || {
            let output =
                cluster.client_command(&args).env("COLUMNS", "80").output().expect("wharf can be run");
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        let table = wait_until("the table has the problem", 60, read, |table| table.contains(expected));
        assert!(table.lines().all(|line| line.chars().count() <= 80), "{table}");
    }
}

/// The task of this route runs, but does not listen.
fn request_errors(cluster: &Cluster) {
    let fetch = || cluster.fetch_route(0, "http://errors.test/", &[]).err().unwrap_or_default();
    for _ in 0..5 {
        wait_until("the route fails", 90, fetch, |error| error.contains("502"));
    }
}

fn break_sources(cluster: &Cluster, image: &str) -> GitServer {
    let server = GitServer::start(cluster);
    server.create("refused").commit(&[("compose.yaml", "services: {web: {imgae: typo}}")]);
    server.create("held").commit(&[("compose.yaml", &format!("services: {{web: {{image: '{image}'}}}}"))]);
    for name in SOURCES {
        let (url, token) = (server.http_url(name), server.token_file());
        cluster.run_line(&format!("source add {name} {url} --token-file {token} --needs-approval --detach"));
    }
    server
}

fn lose_node(cluster: &Cluster, observer: &Observer) {
    cluster.wait_for_running("shop/db", 3, 90);
    let start = Instant::now();
    cluster.agent_host(2).disconnect();
    let first = observer.ntfy.wait_for_problem("ops", "node-lost:a3");
    println!("from the loss of a node to the message: {:.1?}", start.elapsed());
    assert!(first.message.contains("4 tasks") && first.message.contains("wharf node rm a3"), "{first:?}");
    let read_status = || read_output(cluster, "status shop");
    let printed = wait_until("the node has consequences", 60, read_status, |text| {
        text.matches("causes: ").count() == 2
    });
    assert!(
        printed.starts_with("critical: Node a3 is down") && printed.ends_with("1 problem needs attention\n"),
        "{printed}"
    );
    observer.expect_listed(cluster, &["node-lost:a3", "no-node:shop/db", "route-down:shop/db"]);
    // Consequences have no messages of their own.
    observer.seen.borrow_mut().retain(|id| !id.ends_with(":shop/db"));
    cluster.agent_host(2).reconnect();
}

/// Gives two nodes data for the same paths, and lets a container and the project change the same file.
fn split_paths(cluster: &Cluster, observer: &Observer, image: &str) {
    apply_detached(cluster, SPLIT, image);
    for service in ["split/one", "split/two"] {
        cluster.wait_for_running(service, 1, 120);
    }
    cluster.run_line("exec split/one.1 -- cp /etc/version /files/page");
    fs::create_dir_all(cluster.path("files")).expect("a directory can be created");
    cluster.write_file("files/page", "page");
    apply_detached(cluster, &SPLIT.replace("node.hostname == a2", ""), image);
    let copy = cluster.agent_dirs(1).1.join("volumes/split_dir.files/_data/content");
    fs::create_dir_all(copy).expect("a directory can be created");
    observer.expect(
        cluster,
        &["data-split:split_dir.files", "file-conflict:split_dir.files", "path-split:split/two"],
    );
}

/// A network avoids the subnet that a node routes elsewhere. A later route to addresses of containers is a problem.
fn overlap_route(cluster: &Cluster, observer: &Observer) {
    let change_route = |verb: &str, subnet: &str| {
        let mut ip = cluster.agent_host(0).command("ip");
        ip.args(["route", verb, subnet, "via", &cluster.client_host().address, "table", "52"]);
        assert!(ip.status().expect("ip can be run").success());
    };
    assert_eq!(cluster.run_line("network pool").trim(), "10.64.0.0/10");
    cluster.run_line("network pool 172.20.0.0/14");
    change_route("add", "172.20.0.0/16");
    let read_node = || cluster.run_line("get nodes a1 -o json");
    wait_until("a1 reports its route", 60, read_node, |node| node.contains("172.20.0.0/16"));
    cluster.run_line("network create pooled");
    assert!(cluster.run_line("network inspect pooled").contains("172.21.0.0/18"));
    // Every node has the subnet of its bridge.
    change_route("add", "10.201.15.0/24");
    observer.expect(cluster, &["node-limited:a1"]);
    change_route("delete", "10.201.15.0/24");
}

fn break_machines(cluster: &mut Cluster, observer: &Observer) {
    overlap_route(cluster, observer);
    let follower = (cluster.leader() + 1) % 3;
    let name = format!("c{}", follower + 1);
    let shrunk = Command::new("mount").args(["-o", "remount,size=96m", &cluster.path(&name)]).status();
    assert!(shrunk.expect("mount can be run").success());
    let [volume, cache] =
        ["volumes/large/_data", "build/mounts/cache"].map(|path| cluster.agent_dirs(1).1.join(path));
    for (directory, bytes) in [(&volume, 1 << 20), (&cache, 1)] {
        fs::create_dir_all(directory)
            .and_then(|()| fs::write(directory.join("file"), vec![7; bytes]))
            .expect("the disk has room");
    }
    let mut files = vec![fill_until(cluster, &name, 3), fill_until(cluster, "a2", 8)];
    let others = [0, 2].map(|index| cluster.agent_host(index).address.as_str());
    cluster.agent_host(1).drop_packets(Direction::Both, &others, ALL_PACKETS);
    observer
        .expect(cluster, &[&format!("controller-troubled:{name}"), "disk-filling:a2", "nodes-unreached:a2"]);
    cluster.agent_host(1).accept_packets();
    wait_until(
        "the volume is named",
        60,
        || read_output(cluster, "status"),
        |text| text.contains("> volume large has"),
    );
    wait_for("the node deletes the caches of builds", 90, || (!cache.exists()).then_some(()));
    files.push(fill_until(cluster, "a2", 1));
    cluster.kill_controller(follower);
    observer.expect(cluster, &[&format!("controller-unreachable:{name}"), "node-troubled:a2"]);
    files.iter().for_each(|file| fs::remove_file(file).expect("the file exists"));
    cluster.start_controller(follower);
}

/// Checks silences, the remedies that name a log, and what a user of one stack sees.
fn check_other_readers(cluster: &Cluster, observer: &Observer) {
    cluster.run_line("notify silence no-node:bad/huge --for 1h");
    let printed = read_output(cluster, "status bad");
    assert_eq!(printed.matches("silence ends in").count(), 1, "{printed}");
    assert!(observer.read_page(cluster).contains("silenced</a> until"));
    let crash = printed.split("\n\n").find(|problem| problem.contains("bad/crash")).unwrap_or_default();
    let command = crash.lines().find_map(|line| line.split_once("last log: wharf ")).unwrap_or_default().1;
    assert!(cluster.run_line(command).contains("no settings"), "{printed}");
    assert!(printed.contains("The proxy says: cannot connect to the task"), "{printed}");
    assert_eq!(cluster.run_err(&["status", "misspelled"]).0, 4);
    let kill = printed.lines().find_map(|line| line.split_once("end it: wharf ")).unwrap_or_default().1;
    let before = cluster.running_tasks("bad/stuck").remove(0).id;
    cluster.run_line(kill);
    let read_tasks = || cluster.running_tasks("bad/stuck");
    wait_until("the next run starts", 90, read_tasks, |tasks| tasks.iter().any(|task| task.id != before));

    let token = cluster.run_line("auth token add reader --role view:late");
    let mut status = cluster.client_command(&["status", "-o", "json"]);
    let output = status.env("WHARF_TOKEN", token.trim()).output().expect("nsenter can be run");
    let ids = list_ids(&String::from_utf8_lossy(&output.stdout));
    let is_foreign = |id: &String| id.contains("bad") || id.starts_with("target-");
    assert!(
        ids.contains(&"backup-overdue:late_data".to_owned()) && !ids.iter().any(is_foreign),
        "{output:?}"
    );
    let (_, metrics) = cluster.read_metrics_port(cluster.leader(), "/metrics", token.trim());
    let series = Vec::from_iter(metrics.lines().filter(|line| line.starts_with("wharf_problems{")));
    let own = r#"wharf_problems{severity="warning",kind="backup-overdue",stack="late",state="active"} 1"#;
    assert!(series.contains(&own) && !series.iter().any(|line| line.contains("bad")), "{series:#?}");
}

/// Nobody can send a message about this until it is over.
fn lose_leader(cluster: &mut Cluster, observer: &Observer) {
    let leader = cluster.leader();
    cluster.kill_controller(leader);
    cluster.kill_controller((leader + 1) % 3);
    let lost = Instant::now();
    observer.expect_listed(cluster, &["no-leader:cluster"]);
    // A shorter outage is not reported.
    wait_for("the outage is long enough", 60, || (lost.elapsed() > Duration::from_secs(40)).then_some(()));
    cluster.start_controller(leader);
    let read_ids = || read_output(cluster, "status -o name");
    wait_until("there is a leader again", 90, read_ids, |ids| {
        !ids.contains("no-leader") && cluster.find_leader("5s").is_some()
    });
    observer.expect(cluster, &["quorum-lost:cluster"]);
}

//! Causes each kind of problem, finds it in `wharf status`, on the console's first page and in ntfy, runs a
//! remedy, and sees its end. Some kinds need over a minute, so they begin first, and the faults of machines
//! happen meanwhile.

mod corrections;
mod observer;
mod proofs;
mod remedies;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use nix::sys::statvfs::statvfs;
use observer::Observer;
use remedies::expect_end;
pub(crate) use remedies::run_command;
use serde_json::Value;
use wharf_problems::Kind;
use wharf_tests::{
    ALL_PACKETS, Cluster, Direction, GitRepository, GitServer, NtfyMessage, Options, Process, import_busybox,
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
    command: [sh, -c, "echo warming up; exec sleep 1000000"]
    healthcheck: { test: [CMD, "false"], interval: 1h }
  waiting:
    <<: *base
    depends_on: { endless: { condition: service_completed_successfully } }
  endless: *base
  job:
    <<: *base
    command: [sh, -c, "echo no input; exit 1"]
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
    command: [sh, -c, "echo not listening; exec sleep 1000000"]
    x-wharf-route: [http://errors.test:80, errors.test:80/secure]
    ports: ["8099:80"]
    labels:
      traefik.http.routers.locked.rule: Host(`locked.test`)
      traefik.http.routers.locked.middlewares: missing
  paused:
    <<: *base
    restart: always
    command: [sh, -c, 'test -z "$$BAD" && sleep 1000000']
    deploy: { <<: *deploy, update_config: { failure_action: pause } }
  undone:
    <<: *base
    restart: always
    command: [sh, -c, 'test -z "$$BAD" && sleep 1000000; echo bad version; exit 1']
    volumes: [lost:/data]
    deploy: { <<: *deploy, update_config: { failure_action: rollback } }
  follower:
    <<: *base
    restart: always
    command: [sh, -c, "grep -q 1.0 /etc/version && sleep 1000000"]
    x-wharf-update: { follow: "^1", interval: 5s }
volumes:
  lost:
    x-wharf-backup: { repository: REPOSITORY-blocked, secrets: { password: key } }
secrets:
  key: { file: ./key.txt }
"#;

/// Backups that hang. They would delay the backups of other volumes in their stack.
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

fn list_problems(json: &str) -> Vec<Value> {
    let list: Value = serde_json::from_str(json).unwrap_or_else(|error| panic!("{error}: {json}"));
    list["problems"].as_array().expect("the status has a list").clone()
}

fn list_ids(json: &str) -> Vec<String> {
    list_problems(json).iter().filter_map(|problem| problem["id"].as_str().map(str::to_owned)).collect()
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

/// Returns the path of the file.
fn write_stack(cluster: &Cluster, text: &str, image: &str) -> String {
    cluster.write_file(
        "stack.yaml",
        &text.replace("IMAGE", image).replace("REPOSITORY", &cluster.path("backups")),
    )
}

fn apply_detached(cluster: &Cluster, text: &str, image: &str) {
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &write_stack(cluster, text, image)]);
}

#[test]
fn each_kind_of_problem_is_listed_and_reported_and_ends() {
    // The leader needs room for checkouts.
    let agent_disk_size = Some(96 << 20);
    let controller_disk_size = Some(1 << 30);
    let mut cluster = Cluster::start_with(Options {
        agent_disk_size,
        controller_disk_size,
        ..Options::with_real_timeouts()
    });
    cluster.allow_error("this node takes no new tasks");
    let image = import_busybox(&cluster, "1.0");
    let observer = Observer::start(&cluster);
    let is_well = |text: &String| text == "everything is all right for now, but backups are missing\n";
    wait_until("the list is complete", 60, || cluster.read_status(""), is_well);
    let watch =
        Process::spawn(cluster.client_command(&["status", "-w"]), Path::new(&cluster.path("watch.log")));

    let programs = [take_port(&cluster, 1, "80"), take_port(&cluster, 1, "8099")];
    break_services(&cluster, &image);
    let (server, refused) = break_sources(&cluster, &image);
    observer.expect(&cluster, &["port-taken:a2", "proxy-failing:a2"]);
    find_programs(&cluster, &observer);
    drop(programs);
    lose_node(&cluster, &observer);
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--cache"]);
    let project = "com.docker.compose.project=blog";
    // Only its first start fails.
    let crash = "test -e /theme && exec sleep 1000000; touch /theme; echo no theme; exit 1";
    cluster.docker().run_ok(&[
        "run",
        "-d",
        "--name",
        "blog-web-1",
        "--label",
        project,
        &image,
        "sh",
        "-c",
        crash,
    ]);
    break_machines(&mut cluster, &observer);
    cluster.run_line("node check-loss on");
    request_errors(&cluster);
    observer.expect(&cluster, STACK_PROBLEMS);
    check_tables(&cluster);
    check_other_readers(&cluster, &observer);
    observer.expect(&cluster, &["node-needed:a3"]);
    follow_remedies(&cluster, &observer, &image);
    observer.operator.expect_ends(&cluster, MACHINE_PROBLEMS);
    corrections::correct_causes(&cluster, &observer.operator, &image, (&server, &refused));
    cluster.run_line("node check-loss off");
    split_paths(&cluster, &observer, &image);

    // Problems end with their stacks, and the others with their causes.
    for name in SOURCES {
        cluster.run_ok(&["source", "rm", name]);
    }
    cluster.run_line("notify rm gone");
    cluster.docker().run_ok(&["rm", "--force", "blog-web-1"]);
    cluster.run_line("down bad held late split --yes --detach");
    wait_until("all problems end", 120, || cluster.read_status(""), is_well);
    assert!(
        cluster.run(&["status"]).status.success()
            && !observer.read_page(&cluster).expect("the console answers").contains("id=\"problems\"")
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

    cluster.run_line("down shop --yes");
    cluster.kill_agent(2);
    observer.operator.repair(&cluster, "node-lost:a3", "wharf node rm");
    lose_leader(&mut cluster, &observer);
    observer.operator.check_all_kinds();
    check_all_kinds_are_seen(&observer);
}

fn check_all_kinds_are_seen(observer: &Observer) {
    let seen = observer.seen.borrow();
    // All hosts share one clock, and `lose_node` has seen the route. The test with a name server causes
    // `DnsFailing`. The modules `state_backups`, `removed_nodes` and `lost_registry` cause the last three.
    // The module `standbys` causes the kinds of standbys, and `compose_placement` those of split stacks.
    let others = [
        Kind::StandbyBehind,
        Kind::StandbyLimited,
        Kind::FailedOver,
        Kind::FailoverWaiting,
        // A script causes it.
        Kind::DataMissing,
        // The module `node_faults` causes it.
        Kind::OutOfMemory,
        // The module `stores` causes it.
        Kind::SecretOutdated,
        // It needs an upgrade or an adoption.
        Kind::DatabaseOpen,
        // The module `nightly_backups` causes it.
        Kind::NotSaved,
        // It needs the stored data of an earlier version.
        Kind::NightlyBackupsOff,
        Kind::NoTrustedNode,
        Kind::DnsFailing,
        Kind::ClusterTimeWrong,
        Kind::NodeClockWrong,
        Kind::RouteDown,
        Kind::NetworkSplit,
        Kind::PortsSplit,
        // These three need a dockerd.
        Kind::AdoptionIncomplete,
        Kind::AdoptionStalled,
        Kind::DockerRevived,
        // `state_backups` causes this one, too.
        Kind::ClusterSilent,
        Kind::StateBackupFailing,
        Kind::RepositoryUnusable,
        Kind::NodeRemoved,
        Kind::NodeCopied,
        Kind::TrafficUnencrypted,
        Kind::RouteUnencrypted,
        Kind::RegistryUnreachable,
        Kind::RegistryUnreplicated,
        Kind::RegistryDiverged,
    ];
    let is_untested = |kind: &&Kind| {
        !others.contains(kind) && !seen.iter().any(|id| id.starts_with(&format!("{}:", kind.name())))
    };
    assert_eq!(Kind::ALL.iter().find(is_untested), None);
}

/// Problems whose causes on the machines last only for a while.
const MACHINE_PROBLEMS: &[&str] = &[
    "port-taken:a2",
    "proxy-failing:a2",
    "node-limited:a1",
    "disk-filling:a2",
    "node-troubled:a2",
    "nodes-unreached:a2",
    "controller-troubled:c",
];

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
    let authority = cluster.path("c1/identity/ca.pem");
    let nobody = &cluster.client_host().address;
    cluster.run_line(&format!("proxy set --acme https://{nobody}:9/directory --acme-ca-file {authority}"));
    cluster.run_line(&format!("notify add gone ntfy://{nobody}:9/gone?scheme=http --no-test"));
    cluster.write_file("key.txt", "secret");
    fs::create_dir(cluster.path("backups")).expect("a directory can be created");
    cluster.write_file("backups-blocked", "");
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

fn find_programs(cluster: &Cluster, Observer { operator, .. }: &Observer) {
    operator.look_up(cluster, "proxy-failing:a2", "wharf proxy show", "port 80");
    let command = operator.find_command(cluster, "port-taken:a2", "ss ");
    let output = cluster.agent_host(1).command("sh").args(["-c", &command]).output().expect("sh can be run");
    let sockets = String::from_utf8_lossy(&output.stdout);
    assert!(sockets.lines().any(|line| line.contains(":8099") && line.contains("busybox")), "{output:?}");
}

/// Runs the remedies of `STACK_PROBLEMS`.
fn follow_remedies(cluster: &Cluster, Observer { operator, .. }: &Observer, image: &str) {
    for (id, start, cause) in [
        ("service-failing:bad/crash", "wharf logs", "no settings"),
        ("job-failed:bad/job", "wharf logs", "no input"),
        ("container-failing:run/blog-web-1", "wharf logs", "no theme"),
        ("route-errors:bad/errors", "wharf logs", "not listening"),
        ("update-rolled-back:bad/undone", "wharf logs", "bad version"),
        ("no-node:bad/huge", "wharf get nodes", "MEMORY"),
        ("slow-start:bad/slow", "wharf logs", "warming up"),
        ("service-waiting:bad/waiting", "wharf describe", "endless"),
        ("image-update-failing:bad/follower", "wharf describe", "busybox:1.1"),
        ("route-unusable:bad/locked", "wharf get routes", "missing"),
        ("backup-overdue:late_data", "wharf volume jobs", "late_data"),
        ("source-failing:unread", "wharf source show", "/unread"),
        ("commit-failed:refused", "wharf source show", "imgae"),
        ("target-failing:gone", "wharf notify test", "refused"),
        ("node-needed:a3", "wharf plan", "shop/db.1"),
    ] {
        operator.look_up(cluster, id, start, cause);
    }
    operator.repair(cluster, "job-overdue:bad/stuck", "wharf kill");
    operator.repair(cluster, "commit-delayed:held", "wharf source approve");
    let repository = cluster.path("backups-blocked");
    fs::remove_file(&repository)
        .and_then(|()| fs::create_dir(&repository))
        .expect("the file can be replaced");
    operator.repair(cluster, "backup-failing:bad_lost", "wharf volume backup");
    operator.repair(cluster, "update-stopped:bad/paused", "wharf rollout undo");
    // The file has the version that runs again. Its other services never will.
    let id = "update-rolled-back:bad/undone";
    let apply = operator.find_command(cluster, id, "wharf apply");
    expect_end(cluster, id, &format!("{apply} --detach -f {}", write_stack(cluster, BROKEN, image)));
    cluster.wait_for_output("get services bad/ended", &["0/1, 1 ended"]);
    assert!(cluster.run_line("controller reset-time").contains("is not ahead"));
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

/// Returns the server, and the repository whose commit is refused.
fn break_sources(cluster: &Cluster, image: &str) -> (GitServer, GitRepository) {
    let server = GitServer::start(cluster);
    let refused = server.create("refused");
    refused.commit(&[("compose.yaml", "services: {web: {imgae: typo}}")]);
    let held = format!("services: {{web: {{image: '{image}', init: true, command: [sleep, 1h]}}}}");
    server.create("held").commit(&[("compose.yaml", &held)]);
    for name in SOURCES {
        let url = server.http_url(name);
        let token = server.token_file();
        cluster.run_line(&format!("source add {name} {url} --token-file {token} --needs-approval --detach"));
    }
    (server, refused)
}

fn lose_node(cluster: &Cluster, observer: &Observer) {
    cluster.wait_for_running("shop/db", 3, 90);
    let start = Instant::now();
    cluster.agent_host(2).disconnect();
    let first = observer.ntfy.wait_for_problem("ops", "node-lost:a3");
    println!("from the loss of a node to the message: {:.1?}", start.elapsed());
    assert!(first.message.contains("4 tasks") && first.message.contains("wharf node rm a3"), "{first:?}");
    let read_status = || cluster.read_status("shop");
    let printed = wait_until("the node has consequences", 60, read_status, |text| {
        text.matches("leads to: ").count() == 2
    });
    assert!(
        printed.starts_with("critical: Node a3 is down") && printed.ends_with("1 problem needs attention\n"),
        "{printed}"
    );
    observer.expect_listed(cluster, &["node-lost:a3", "no-node:shop/db", "route-down:shop/db"]);
    observer.operator.look_up(cluster, "route-down:shop/db", "wharf describe", "constraint");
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
    // The apply stops at the conflict, so the other change comes without the file.
    let file = write_stack(cluster, &SPLIT.replace("node.hostname == a2", ""), image);
    let apply = format!("apply --yes --detach -f {file}");
    cluster.run_line(&apply);
    cluster.write_file("files/page", "page");
    cluster.expect_refusal(&apply, "have changed ./files/page");
    let copy = cluster.agent_dirs(1).1.join("volumes/split_dir.files/_data/content");
    fs::create_dir_all(copy).expect("a directory can be created");
    observer.expect(
        cluster,
        &["data-split:split_dir.files", "file-conflict:split_dir.files", "path-split:split/two"],
    );
    let operator = &observer.operator;
    operator.repair(cluster, "data-split:split_dir.files", "wharf volume rm");
    cluster.run_line("exec split/one.1 -- chown -R 991:991 /files");
    operator.repair(
        cluster,
        "file-conflict:split_dir.files",
        "wharf volume resolve split_dir.files --keep project",
    );
    cluster.run_line(&apply);
    let read_page = || cluster.run(&["exec", "split/one.1", "--", "cat", "/files/page"]).stdout;
    wait_until("the project's version arrives", 60, read_page, |text| text == b"page");
    assert_eq!(cluster.run_line("exec split/one.1 -- stat -c %u /files /files/page"), "991\n991\n");
    cluster.expect_refusal("volume resolve split_dir.files --keep container", "has no file that");
    let command = operator.find_command(cluster, "path-split:split/two", "wharf volume use");
    cluster.run_line("scale split/two=0");
    expect_end(cluster, "path-split:split/two", &command);
    cluster.run_line("scale split/two=1");
    assert_eq!(cluster.wait_for_running("split/two", 1, 120)[0].node, "a1");
}

/// A network avoids the subnet that a node routes elsewhere. A later route to addresses of containers is a
/// problem.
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
    run_command(cluster, &observer.operator.find_command(cluster, "node-limited:a1", "wharf notify silence"));
    assert!(cluster.read_status("").contains("silence ends in"));
    cluster.run_line("notify unsilence node-limited:a1");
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
    observer.operator.look_up(cluster, "nodes-unreached:a2", "wharf doctor", "reach");
    observer.operator.find_full_disk(cluster, &format!("controller-troubled:{name}"), &cluster.path(&name));
    cluster.agent_host(1).accept_packets();
    wait_until(
        "the volume is named",
        60,
        || cluster.read_status(""),
        |text| text.contains("> volume large has"),
    );
    wait_for("the node deletes the caches of builds", 90, || (!cache.exists()).then_some(()));
    observer.operator.look_up(cluster, "disk-filling:a2", "wharf volume ls", "large");
    files.push(fill_until(cluster, "a2", 1));
    cluster.kill_controller(follower);
    observer.expect(cluster, &[&format!("controller-unreachable:{name}"), "node-troubled:a2"]);
    let prune = observer.operator.find_command(cluster, "node-troubled:a2", "wharf image prune");
    fs::create_dir_all(&cache).expect("the disk has room");
    let pruned = run_command(cluster, &prune);
    assert!(pruned.status.success() && !cache.exists(), "{pruned:?}");
    files.iter().for_each(|file| fs::remove_file(file).expect("the file exists"));
    cluster.start_controller(follower);
}

/// Checks silences, and what a user of one stack sees.
fn check_other_readers(cluster: &Cluster, observer: &Observer) {
    cluster.run_line("notify silence no-node:bad/huge --for 1h");
    let printed = cluster.read_status("bad");
    assert_eq!(printed.matches("silence ends in").count(), 1, "{printed}");
    assert!(observer.read_page(cluster).expect("the console answers").contains("silenced</a> until"));
    assert!(printed.contains("is not healthy yet"), "{printed}");
    assert!(printed.contains("The proxy says: cannot connect to the task"), "{printed}");
    assert_eq!(cluster.run_err(&["status", "misspelled"]).0, 4);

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
    let read_ids = || cluster.read_status("-o name");
    wait_until("there is a leader again", 90, read_ids, |ids| {
        !ids.contains("no-leader") && cluster.find_leader("5s").is_some()
    });
    observer.operator.expect_ends(cluster, &["no-leader:cluster"]);
    observer.expect(cluster, &["quorum-lost:cluster"]);
    let id = format!("controller-unreachable:c{}", (leader + 1) % 3 + 1);
    observer.operator.repair(cluster, &id, "wharf controller rm");
}

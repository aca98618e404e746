//! Tests how somebody with the roles for one stack looks into its tasks and their connections.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, Stdio},
    sync::mpsc,
    time::Duration,
};
use wharf_tests::{Cluster, Options, import_busybox, wait_for};

/// Runs a command as the user `ann`, and checks its exit code and its output, which is returned.
#[track_caller]
fn expect(cluster: &Cluster, line: &str, code: i32, expected: &[&str]) -> String {
    cluster.wait_for_exit(&format!("--context ann {line}"), code, expected)
}

fn check_connections(cluster: &Cluster, image: &str) {
    expect(cluster, "doctor shop/web db:5432", 0, &["shared with shop/db: shop_back", "connected"]);
    expect(cluster, "doctor shop/web db:5433", 1, &["no program of shop/db.1 listens on port 5433"]);
    expect(cluster, "doctor shop/web db:8001", 1, &["listens only at 127.0.0.1:8001"]);
    expect(cluster, "doctor shop/web localhost:5432", 1, &["is shop/web.1 itself"]);
    expect(cluster, "doctor shop/web far:5432", 1, &["share no network", "shop_other"]);
    expect(cluster, "doctor shop/web off:5432", 1, &["shop/off has no running task"]);
    expect(cluster, "doctor shop/web db", 2, &["with its TCP port"]);
    let node = cluster.run_line("get nodes --no-headers -o custom-columns=ADDRESS:.description.address");
    let rule = ["admits: 203.0.113.7", "x-wharf-allow of shop/gate does not admit"];
    expect(cluster, &format!("doctor shop/far {}:8080", node.trim()), 1, &rule);
    // The name of another stack's service gets the same answer as a name that does not exist.
    let [hidden, unknown] = ["wiki", "typo"].map(|host| {
        expect(cluster, &format!("doctor shop/web {host}:5432"), 1, &["internal: true"]).replace(host, "HOST")
    });
    assert_eq!(hidden, unknown);
    cluster.expect_refusal("--context ann doctor blog/wiki wiki:5432", "blog");
    cluster.expect_refusal("--context vic doctor shop/web db:5432", "operate");
    cluster
        .expect_refusal(&format!("--context vic run --rm --network shop_back {image} true"), "deploy:shop");

    expect(
        cluster,
        &format!("run --rm --network shop_back {image} ping -c 1 db.1"),
        0,
        &["1 packets received"],
    );
    cluster.expect_refusal(
        &format!("--context ann run --rm --network blog_default {image} true"),
        "blog_default",
    );
}

/// Starts a tool that sleeps, and returns its client once the tool runs.
fn start_sleeper(cluster: &Cluster, tool: &str) -> Child {
    let args = ["exec", "--image", tool, "shop/web", "sh", "-c", "echo started; exec sleep 4711"];
    let mut client = cluster.client_command(&args).stdout(Stdio::piped()).spawn().expect("start the client");
    let mut line = String::new();
    BufReader::new(client.stdout.as_mut().expect("it is piped"))
        .read_line(&mut line)
        .expect("read its output");
    assert_eq!(line, "started\n");
    client
}

fn wait_until_tools_are_gone(cluster: &Cluster) {
    wait_for("the end of the tools", 60, || {
        let output = cluster.run(&["exec", "shop/web", "ps"]);
        (output.status.success() && !String::from_utf8_lossy(&output.stdout).contains("4711")).then_some(())
    });
}

fn check_tools(cluster: &mut Cluster, tool: &str) {
    let exec = format!("exec --image {tool} shop/web");
    expect(cluster, &format!("{exec} cat /etc/version /proc/1/root/etc/version"), 0, &["tool\napp\n"]);
    expect(cluster, &format!("{exec} no-such-program"), 127, &["no-such-program"]);
    let script = "for kind in pid net ipc uts; do readlink /proc/self/ns/$kind; done; \
                  grep -E '^(Uid|Gid|CapEff|CapBnd|Seccomp):' /proc/self/status; \
                  cat /sys/fs/cgroup/pids.max /sys/fs/cgroup/pids/pids.max 2>/dev/null; true";
    let in_task = cluster.run_ok(&["exec", "shop/web", "sh", "-c", script]);
    assert!(in_task.contains("Uid:\t65534"), "{in_task}");
    assert_eq!(cluster.run_ok(&["exec", "--image", tool, "shop/web", "sh", "-c", script]), in_task);
    let args = ["exec", "-i", "--image", tool, "shop/web", "sh", "-c", "cat; exit 2"];
    let output = cluster.run_with_input(&args, b"typed");
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(2), b"typed".as_slice()));

    cluster.expect_refusal(&format!("--context vic {exec} true"), "operate");
    let foreign = format!("{}/blog/app:1", cluster.registry_address());
    cluster.expect_refusal(
        &format!("--context ann exec --image {foreign} shop/web true"),
        "may not use the image",
    );

    let clients = Vec::from_iter((0..4).map(|_| start_sleeper(cluster, tool)));
    cluster.expect_refusal(&format!("{exec} true"), "4 tools already");
    for mut client in clients {
        client.kill().expect("kill the client");
        client.wait().expect("wait for the client");
    }
    wait_until_tools_are_gone(cluster);
    expect(cluster, &format!("{exec} true"), 0, &[]);

    let mut client = start_sleeper(cluster, tool);
    cluster.kill_agent(0);
    assert!(!client.wait().expect("wait for the client").success());
    cluster.start_agent(0);
    wait_until_tools_are_gone(cluster);
}

/// Checks that a tool, which can write to the task's volumes, neither runs while the task is paused nor
/// outlives it.
fn check_tool_follows_task(cluster: &Cluster, tool: &str) {
    let mut command = cluster.client_command(&["exec", "-i", "--image", tool, "shop/db.1", "cat"]);
    let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("start the client");
    let mut input = client.stdin.take().expect("it is piped");
    let output = BufReader::new(client.stdout.take().expect("it is piped"));
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let read = |seconds| lines.recv_timeout(Duration::from_secs(seconds)).ok();

    writeln!(input, "before").expect("write to the tool");
    assert_eq!(read(60).as_deref(), Some("before"));
    cluster.run_line("pause shop/db.1");
    writeln!(input, "during").expect("write to the tool");
    assert_eq!(read(2), None, "the tool runs beside a paused task");
    cluster.run_line("unpause shop/db.1");
    assert_eq!(read(60).as_deref(), Some("during"));

    cluster.run_line("pause shop/db.1");
    cluster.run_line("kill shop/db.1");
    wait_for("the end of the tool", 60, || client.try_wait().expect("poll the client"));
    assert!(!client.wait().expect("wait for the client").success());
}

fn check_advice_names_files(cluster: &Cluster, image: &str) {
    let text = format!("services:\n  api: {{image: '{image}', command: [$PROGRAM], restart: always}}\n");
    let (file, variables) =
        (cluster.write_file("pay.yaml", &text), cluster.write_file("pay.env", "PROGRAM=false"));
    cluster.run_ok(&["apply", "--yes", "--detach", "-p", "pay", "-f", &file, "--env-file", &variables]);
    cluster.wait_for_exit("status", 1, &["wharf apply -p pay -f pay.yaml --env-file pay.env"]);
}

#[test]
fn a_team_looks_into_its_own_stack() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "app");
    let tool = import_busybox(&cluster, "tool");
    cluster.run_line(&format!("registry set {} --default", cluster.registry_address()));
    let common = format!("image: '{image}', stop_signal: SIGKILL, restart: always");
    let server = "command: [sh, -c, 'httpd -p 127.0.0.1:8001; exec httpd -f -p 5432']";
    cluster.apply(&format!("name: shop\nservices:\n  former: {{{common}, {server}}}\n"));
    cluster.run_line("rm shop --yes");
    cluster.apply(&format!(
        "name: shop
services:
  web: {{{common}, command: [sleep, 1d], user: nobody, cap_drop: [CHOWN], pids_limit: 77, networks: [back]}}
  db: {{{common}, {server}, networks: [back]}}
  far: {{{common}, {server}, networks: [other]}}
  gate: {{{common}, {server}, ports: ['8080:5432'], x-wharf-allow: [203.0.113.7]}}
  'off': {{{common}, {server}, networks: [back], deploy: {{replicas: 0}}}}
networks: {{back: {{internal: true}}, other: {{}}}}
"
    ));
    cluster.apply(&format!("name: blog\nservices:\n  wiki: {{{common}, {server}}}\n"));
    let directory = tempfile::tempdir().unwrap();
    for (user, role) in [("ann", "deploy:shop"), ("vic", "view:shop")] {
        let file = directory.path().join(user);
        cluster.run_line(&format!("user add {user} --role {role} --context-file {}", file.display()));
        cluster.run_line(&format!("context add {} --name {user}", file.display()));
    }
    // The events of an earlier stack with the same name may be those of another team.
    assert!(cluster.run_line("get events").contains("shop/former"));
    let events = expect(&cluster, "get events", 0, &["shop/web"]);
    assert!(!events.contains("shop/former") && !events.contains("blog"), "{events}");
    check_connections(&cluster, &image);
    check_tools(&mut cluster, &tool);
    check_tool_follows_task(&cluster, &tool);
    expect(&cluster, "image ls -o name", 0, &[&image]);
    check_advice_names_files(&cluster, &image);
}

//! Tests that services go on as under Docker Compose, where Swarm would replace their tasks.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use wharf_tests::{Cluster, Options, TaskView, import_busybox, wait_until};

/// The check of `app` passes while `/tmp/ready` exists, and adds a line to `/tmp/checks` each time.
const SLOW: &str = r#"name: slow
x-base: &base {image: "IMAGE", init: true, command: [sleep, 1h]}
services:
  app:
    <<: *base
    healthcheck:
      test: "echo run >>/tmp/checks; test -e /tmp/ready || wget -q -O /dev/null http://localhost:81/"
      interval: 500ms
      retries: 1
  late:
    <<: *base
    depends_on: {app: {condition: service_healthy}}
"#;

#[test]
fn services_go_on_as_under_docker_compose() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    check_unhealthy_start(&mut cluster, &image);
    check_restart_policies(&cluster, &image);
    check_data_images(&cluster, &image);
}

/// Waits until the only task of `slow/app` is another one than `previous`, and fails its check.
fn wait_for_unhealthy_start(cluster: &Cluster, previous: &str) -> TaskView {
    let is_unhealthy = |tasks: &Vec<TaskView>| {
        matches!(&tasks[..], [task] if task.id != previous
            && task.state == "starting"
            && task.message.starts_with("unhealthy: "))
    };
    wait_until("app fails its check", 60, || cluster.tasks("slow/app"), is_unhealthy).remove(0)
}

fn check_unhealthy_start(cluster: &mut Cluster, image: &str) {
    let file = cluster.write_file("slow.yaml", &SLOW.replace("IMAGE", image));
    let mut command = cluster.client_command(&["apply", "--yes", "--timeout", "180s", "-f", &file]);
    let mut apply = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("start wharf");
    let mut lines =
        BufReader::new(apply.stderr.take().expect("stderr is a pipe")).lines().map_while(Result::ok);
    let mut printed = Vec::new();
    let warning = lines.find(|line| {
        printed.push(line.clone());
        line.contains("slow/app.1 fails its health check")
    });
    assert!(warning.is_some_and(|line| line.contains("try 127.0.0.1")), "{printed:#?}");
    let first = wait_for_unhealthy_start(cluster, /* previous */ "");
    cluster.wait_for_exit("status", 1, &["slow/app runs, but fails its health check", "refused"]);

    cluster.restart_agent(0);
    let count_checks = || {
        let output = cluster.run(&["exec", &first.id, "--", "cat", "/tmp/checks"]);
        String::from_utf8_lossy(&output.stdout).lines().count()
    };
    let before = wait_until("the agent is back", 60, count_checks, |count| *count > 0);
    wait_until("further checks have failed", 60, count_checks, |count| *count > before + 2);
    assert_eq!(wait_for_unhealthy_start(cluster, /* previous */ "").id, first.id);
    assert!(cluster.running_tasks("slow/late").is_empty(), "it waits for app");

    cluster.run_ok(&["exec", &first.id, "--", "touch", "/tmp/ready"]);
    printed.extend(lines);
    assert!(apply.wait().expect("wait for wharf").success(), "{printed:#?}");
    assert_eq!(cluster.wait_for_running("slow/app", 1, 60)[0].id, first.id);

    // The task was healthy, so it is replaced now. Its stop may end the command early.
    cluster.run(&["exec", &first.id, "--", "rm", "/tmp/ready"]);
    let second = wait_for_unhealthy_start(cluster, &first.id);
    // Neither an update nor a removal waits for a task that was never healthy.
    cluster.run_line("update slow/app --env COLOUR=teal --yes --detach");
    wait_for_unhealthy_start(cluster, &second.id);
    cluster.run_line("rm stack slow --yes");
}

/// Each service writes a row and ends. Only the servers do that again.
fn check_restart_policies(cluster: &Cluster, image: &str) {
    let service = |name: &str, code: u8, keys: &str| {
        let command = format!("[sh, -c, 'echo row >>/data/{name}; exit {code}']");
        format!(
            "  {name}: {{image: '{image}', command: {command}, volumes: ['rows:/data'], {keys}}}
"
        )
    };
    let one_node = "deploy: {replicas: 1, placement: {constraints: [node.hostname == a1]}}";
    let services = [
        service("failed", 1, one_node),
        service("done", 0, one_node),
        service("server", 0, &format!("ports: ['18470:80'], {one_node}")),
        format!("  db: {{image: '{image}', command: [sleep, 1h], init: true, volumes: ['rows:/data'], {one_node}}}
"),
    ];
    let yaml = format!(
        "name: seeded
volumes: {{rows: }}
services:
{}",
        services.concat()
    );
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &cluster.write_file("seeded.yaml", &yaml)]);
    cluster.wait_for_output("exec seeded/db -- wc -l /data/server", &["3 /data/server"]);
    assert_eq!(
        cluster.run_line("exec seeded/db -- cat /data/failed /data/done"),
        "row
row
"
    );
    cluster.wait_for_exit("status seeded", 1, &["seeded/failed has failed", "wharf restart seeded/failed"]);
    cluster.run_line("rm stack seeded --yes");
}

fn check_data_images(cluster: &Cluster, first: &str) {
    const SERVICES: [&str; 4] = ["db", "worker", "web", "eager"];
    let registry = cluster.registry_address();
    let publish = |image: &str| {
        for tag in ["db", "web", "eager"] {
            cluster.run_line(&format!("image tag {image} {registry}/busybox:{tag}"));
        }
    };
    let apply = |title: &str, options: &str| {
        let yaml = format!(
            "name: moving
x-base: &base {{init: true, command: [sleep, 1h]}}
x-writer: &writer {{init: true, command: [sh, -c, 'date >>/data/rows; exec sleep 1h']}}
services:
  db: {{<<: *writer, image: '{registry}/busybox:db', volumes: ['data:/data']}}
  worker: {{<<: *base, image: '{registry}/busybox:db'}}
  web: {{<<: *base, image: '{registry}/busybox:web', environment: [TITLE={title}]}}
  eager: {{<<: *writer, image: '{registry}/busybox:eager', volumes: ['cache:/data'], pull_policy: always}}
volumes: {{data: {{}}, cache: {{}}}}
"
        );
        cluster.run_line(&format!("apply --yes{options} -f {}", cluster.write_file("moving.yaml", &yaml)))
    };
    let read_versions = || {
        SERVICES.map(|name| {
            cluster.run_line(&format!("exec moving/{name} -- cat /etc/version")).trim().to_owned()
        })
    };
    publish(first);
    apply("a", "");
    let db = cluster.wait_for_running("moving/db", 1, 60).remove(0);

    // The registry is neither the cache nor the default, so it does not count as the cluster's own.
    publish(&import_busybox(cluster, "2"));
    let file = cluster.path("moving.yaml");
    cluster.wait_for_output(&format!("plan -f {file}"), &["Warning on moving/db: the newest image"]);
    let plan = apply("b", "");
    assert_eq!(read_versions(), ["1", "1", "2", "2"], "{plan}");
    assert_eq!(cluster.wait_for_running("moving/db", 1, 60)[0].id, db.id);

    let plan = apply("b", "");
    assert!(plan.contains("Nothing is deployed") && !plan.contains("Nothing changes"), "{plan}");

    let plan = apply("b", " --resolve-image always");
    assert_eq!(read_versions(), ["2", "2", "2", "2"], "{plan}");

    cluster.run_line(&format!("registry set {registry} --default"));
    publish(&import_busybox(cluster, "3"));
    // The registry counts as the cluster's own as soon as it has reported itself.
    cluster.wait_for_output(&format!("plan -f {file}"), &["update     moving/db"]);
    let plan = apply("b", "");
    assert_eq!(read_versions(), ["3", "3", "3", "3"], "{plan}");
}

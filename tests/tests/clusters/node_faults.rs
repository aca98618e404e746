//! Faults of a single node: it reboots, a container fills its disk, or a worker runs out of memory.

use serde_json::Value;
use wharf_client::{Client, contexts::Contexts, request_id, v1::RestartTasksRequest};
use wharf_tests::{Cluster, Options, import_busybox, wait_for, wait_until};

use crate::problems::run_command;

fn one_node() -> Options {
    Options { controllers: 1, agents: 1, ..Options::default() }
}

fn apply_detached(cluster: &Cluster, yaml: &str) {
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &cluster.write_file("compose.yaml", yaml)]);
}

/// Waits for a problem with a remedy that begins like this, and returns the problem and the command.
fn wait_for_remedy(cluster: &Cluster, id: &str, start: &str) -> (Value, String) {
    let find = |problems: &Vec<Value>| {
        let problem = problems.iter().find(|problem| problem["id"] == id)?;
        let mut commands =
            problem["remedies"].as_array()?.iter().filter_map(|remedy| remedy["command"].as_str());
        Some((problem.clone(), commands.find(|command| command.starts_with(start))?.to_owned()))
    };
    let what = format!("{id} offers {start}");
    let problems = wait_until(&what, 60, || cluster.list_problems(), |all| find(all).is_some());
    find(&problems).expect("it was found")
}

fn follow(cluster: &Cluster, command: &str) -> String {
    let output = run_command(cluster, command);
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn wait_until_all_is_well(cluster: &Cluster) {
    wait_until("no problem is left", 60, || cluster.list_problems(), Vec::is_empty);
}

#[test]
fn services_start_in_their_order_after_each_reboot() {
    let mut cluster = Cluster::start_with(one_node());
    let image = import_busybox(&cluster, "1");
    let yaml = format!(
        "name: shop
services:
  db:
    image: {image}
    restart: always
    command: [sleep, 1d]
    init: true
    healthcheck: {{test: [CMD, test, -e, /dev/shm/up], interval: 500ms, retries: 1000}}
  app:
    image: {image}
    restart: on-failure:1
    command: [sleep, 1d]
    init: true
    depends_on: {{db: {{condition: service_healthy}}}}
"
    );
    apply_detached(&cluster, &yaml);
    let finish_recovery = |cluster: &Cluster| {
        wait_for("db gets healthy", 60, || {
            cluster.run(&["exec", "shop/db", "--", "touch", "/dev/shm/up"]).status.success().then_some(())
        });
        cluster.wait_for_running("shop/app", 1, 60);
    };
    finish_recovery(&cluster);
    for _ in 0..2 {
        cluster.cut_power(0);
        cluster.restore_power(0);
        cluster.wait_for_output("get tasks shop/app", &["waiting for shop/db to be healthy"]);
        finish_recovery(&cluster);
    }
    assert_eq!(cluster.list_problems(), Vec::<Value>::new());
}

#[test]
fn the_only_node_starts_its_services_after_a_reboot_without_its_controller() {
    let mut cluster = Cluster::start_with(one_node());
    let image = import_busybox(&cluster, "1");
    let (marks, password) = (cluster.path("marks"), cluster.write_file("password", "word"));
    std::fs::create_dir(&marks).unwrap();
    let common = format!("image: {image}, init: true, restart: always, volumes: ['{marks}:/marks']");
    cluster.apply(&format!(
        "name: shop
services:
  db: {{{common}, command: [sh, -c, 'sleep 2; echo row >/tmp/index.html; exec httpd -f -h /tmp'],
    healthcheck: {{test: [CMD, wget, -qO-, 'http://127.0.0.1'], interval: 500ms, retries: 100}}}}
  app: {{{common}, command: [sh, -c, 'wget -qO- http://db >>/marks/app || echo early >>/marks/app; exec sleep 1d'],
    depends_on: {{db: {{condition: service_healthy}}}}}}
  mail: {{{common}, command: [sh, -c, 'echo mail >>/marks/mail; exec sleep 1d'], secrets: [password]}}
secrets: {{password: {{file: {password}}}}}
"
    ));
    let read = |name: &str| std::fs::read_to_string(format!("{marks}/{name}")).ok();
    let wait_for_rows = |rows: usize| {
        wait_until("app reaches db", 120, || read("app"), |text| *text == Some("row\n".repeat(rows)));
    };
    wait_for_rows(1);
    let networks = cluster.agent_dirs(0).1.join("lasting-networks.json");
    wait_for("the node stores the addresses of all tasks", 30, || {
        let view: Value = serde_json::from_slice(&std::fs::read(&networks).ok()?).ok()?;
        (view["tasks"].as_object()?.len() == 3).then_some(())
    });
    cluster.kill_controller(0);
    cluster.cut_power(0);
    cluster.restore_power(0);
    wait_for_rows(2);
    assert_eq!(read("mail").as_deref(), Some("mail\n"));

    cluster.start_controller(0);
    wait_until("mail gets its secret", 60, || read("mail"), |text| text.as_deref() == Some("mail\nmail\n"));
    wait_until_all_is_well(&cluster);
    assert_eq!(read("app").as_deref(), Some("row\nrow\n"), "the controller restarts nothing that runs");
}

/// Requests the restart of a task, as a program does that asks for no plan.
fn restart_without_plan(cluster: &Cluster, task: &str) -> Result<(), String> {
    let contexts = Contexts::in_directory(cluster.path("client").into());
    let context = contexts.load(&contexts.select(None).expect("a name")).expect("a context");
    let client = Client::new(context.addresses.clone(), context.credentials().expect("credentials"));
    let request = RestartTasksRequest { request_id: request_id(), tasks: vec![task.to_owned()] };
    let restarting = cluster.client_host().spawn(async move {
        let written =
            client.write(request, |mut api, request| async move { api.restart_tasks(request).await });
        written.await.map(drop).map_err(|error| format!("{error:?}"))
    });
    restarting.join().expect("the request ends")
}

#[test]
fn a_container_that_fills_the_disk_is_named_and_can_be_restarted() {
    let cluster = Cluster::start_with(Options { agent_disk_size: Some(96 << 20), ..one_node() });
    cluster.allow_error("this node takes no new tasks");
    cluster.allow_error("No space left on device");
    let image = import_busybox(&cluster, "1");
    cluster.run_ok(&["secret", "create", "key", &cluster.write_file("key", "first")]);
    cluster.apply(&format!(
        "name: shop
services:
  leaky: {{image: {image}, init: true, restart: always, command: [sleep, 1d], secrets: [key]}}
secrets: {{key: {{external: true}}}}
"
    ));
    let fill = "mkdir -p /var/spool && cat /dev/zero >/var/spool/junk; test -s /var/spool/junk";
    cluster.run_ok(&["exec", "shop/leaky", "--", "sh", "-c", fill]);
    let (problem, look) = wait_for_remedy(&cluster, "node-troubled:a1", "wharf exec shop/leaky.1");
    let culprit = problem["details"][0].as_str().unwrap_or_default();
    assert!(culprit.contains("shop/leaky.1") && culprit.ends_with("/var/spool"), "{problem}");
    let (_, refusal) = cluster.run_err(&["restart", "shop/leaky"]);
    assert!(refusal.contains("wharf restart shop/leaky --accept-loss"), "{refusal}");
    // With a replaced secret, the restart of the only task is that of its service.
    cluster.run_ok(&["secret", "create", "key", &cluster.write_file("key", "second"), "--replace"]);
    cluster.expect_refusal("restart shop/leaky.1", "--accept-loss");
    let refusal = restart_without_plan(&cluster, "shop/leaky.1").expect_err("the restart is refused");
    assert!(refusal.contains("has a full disk"), "{refusal}");
    assert!(follow(&cluster, &look).contains("junk"));
    let (_, restart) = wait_for_remedy(&cluster, "node-troubled:a1", "wharf restart shop/leaky");
    follow(&cluster, &restart);
    wait_until_all_is_well(&cluster);
}

#[test]
fn workers_that_are_killed_for_memory_cause_events_and_a_problem() {
    let cluster = Cluster::start_with(one_node());
    let image = import_busybox(&cluster, "1");
    let create_stack = |limit: &str| {
        format!(
            "name: shop\nservices:\n  web: {{image: {image}, init: true, restart: always, command: [sleep, 1d], \
             mem_limit: {limit}, memswap_limit: {limit}}}\n"
        )
    };
    cluster.apply(&create_stack("32m"));
    let before = cluster.wait_for_running("shop/web", 1, 60).remove(0).id;
    // `tail` keeps an endless line in memory.
    let overflow = || cluster.run(&["exec", "shop/web", "--", "sh", "-c", "tail /dev/zero; true"]);
    overflow();
    cluster.wait_for_output("events --since 10m", &["out of memory", "has killed 1 of its processes"]);
    assert_eq!(cluster.list_problems(), Vec::<Value>::new());
    overflow();
    let (problem, _) = wait_for_remedy(&cluster, "out-of-memory:shop/web", "wharf apply");
    assert!(problem["reason"].as_str().unwrap_or_default().contains("memory limit is 32"), "{problem}");
    assert_eq!(cluster.wait_for_running("shop/web", 1, 60)[0].id, before);
    cluster.apply(&create_stack("64m"));
    wait_until_all_is_well(&cluster);
}

//! Changes of several services on a real cluster: a migration with new images and with `apply`, and what the
//! client reports.

use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Returns a stack whose migration records each of its runs. With the variable `BAD`, `web` fails.
fn create_stack(cluster: &Cluster, variable: &str, other_services: &str) -> String {
    let registry = cluster.registry_address();
    format!(
        r#"name: shop
x-app: &app
  image: {registry}/app:stable
  stop_signal: SIGKILL
  environment: [{variable}=1]
  volumes: ["data:/data"]
x-fast: &fast
  update_config: {{monitor: 8s, failure_action: rollback}}
  rollback_config: {{monitor: 1s}}
volumes: {{data: {{}}}}
services:
  migrate:
    <<: *app
    command: [sh, -c, "grep broken /etc/version && exit 1; echo $$(cat /etc/version)$$BAD >> /data/runs"]
  web:
    <<: *app
    restart: always
    command: [sh, -c, "test $$BAD && exit 3; exec sleep 1000"]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
    x-wharf-update: {{interval: 1s}}
    deploy: *fast
{other_services}"#
    )
}

#[test]
fn a_migration_runs_before_each_change_and_not_in_its_rollback() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let registry = cluster.registry_address();
    let image = import_busybox(&cluster, "one");
    import_busybox(&cluster, "two");
    let publish =
        |tag: &str| cluster.run_line(&format!("image tag {registry}/busybox:{tag} {registry}/app:stable"));
    let read_runs = || cluster.run_line("exec shop/web -- cat /data/runs").replace('\n', " ");
    publish("one");
    cluster.apply(&create_stack(&cluster, "GOOD", ""));

    publish("two");
    let read_web = || cluster.read_json(&["get", "service", "shop/web"])[0].clone();
    wait_until("web has the new image", 120, read_web, |web| web["rollout"]["state"] == "completed");
    assert_eq!(read_runs(), "one two ");

    let sleeper = format!("image: {image}, command: [sleep, 1h], stop_signal: SIGKILL");
    let front = format!("  front: {{{sleeper}, depends_on: [web]}}\n");
    let file = cluster.write_file("broken.yaml", &create_stack(&cluster, "BAD", &front));
    let (_, error) = cluster.run_err(&["apply", "--yes", "-f", &file]);
    assert!(error.contains("is rolled back: service web: ") && error.contains("exit code 3"), "{error}");
    cluster.apply(&create_stack(&cluster, "GOOD", ""));
    assert_eq!(read_runs(), "one two two1 ");
    assert!(!cluster.run_line("get services").contains("front"));

    // The rollback removes the task of the migration, whose log explains all problems.
    import_busybox(&cluster, "broken");
    publish("broken");
    let read_status = || cluster.read_status("shop");
    let status = wait_until("the problem has the log", 120, read_status, |text| text.contains("> broken"));
    assert!(status.contains("leads to: ") && status.ends_with("1 problem needs attention\n"), "{status}");
    let advice = status.lines().find(|line| line.contains("Read the log of"));
    let (_, command) = advice.and_then(|line| line.split_once(": wharf ")).expect(&status);
    assert!(cluster.run_line(command).contains("broken"), "{status}");

    // The node has room for only one of these services.
    let memory = cluster.read_json(&["get", "nodes"])[0]["description"]["memory"].as_u64().unwrap() / 5 * 3;
    let write_service = |name: &str, priority: u32| {
        format!(
            "  {name}: {{{sleeper}, deploy: {{resources: {{reservations: {{memory: {memory}}}}}, update_config: {{monitor: \
             1s}}, placement: {{x-wharf-priority: {priority}}}}}}}\n"
        )
    };
    let low = format!("name: full\nservices:\n{}", write_service("low", 0));
    cluster.apply(&low);
    cluster.apply(&(low + &write_service("high", 1)));
    assert_eq!(["full/low", "full/high"].map(|name| cluster.running_tasks(name).len()), [0, 1]);
}

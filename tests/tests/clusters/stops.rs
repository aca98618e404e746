//! `wharf stop`, `wharf start` and `wharf restart` on a real node.

use crate::routes::start_cluster;
use wharf_tests::{Cluster, Options, import_busybox, wait_for, wait_until};

const SITE: &str = "https://wiki.test/";

/// Returns a stack whose site shows how often its container has started. Its database ignores SIGTERM.
fn create_stack(image: &str) -> String {
    format!(
        r#"name: wiki
services:
  db:
    image: {image}
    command: [sleep, "1000000"]
    stop_grace_period: 1h
    deploy: {{update_config: {{monitor: 1s}}}}
  app:
    image: {image}
    init: true
    restart: always
    depends_on: [db]
    command: [sh, -c, "mkdir -p /www; echo start >>/www/index.html; exec httpd -f -p 8080 -h /www"]
    deploy: {{update_config: {{monitor: 1s}}}}
    labels:
      traefik.http.routers.wiki.rule: Host(`wiki.test`)
      traefik.http.routers.wiki.tls: "true"
      traefik.http.services.wiki.loadbalancer.server.port: "8080"
"#
    )
}

fn expect_maintenance(cluster: &Cluster) {
    let fetch = || cluster.fetch_route(0, SITE, &["-k", "--no-fail", "--include"]).unwrap_or_default();
    let page = wait_until("the maintenance page", 90, fetch, |page| page.contains("Down for maintenance"));
    assert!(page.lines().next().is_some_and(|status| status.contains(" 503")), "{page}");
    assert!(page.contains("retry-after") && !page.contains("wharf"), "{page}");
}

#[test]
fn a_stopped_stack_keeps_its_files_over_a_reboot_and_shows_a_maintenance_page() {
    let mut cluster = start_cluster(1, Vec::new());
    let stack = create_stack(&import_busybox(&cluster, "1"));
    cluster.apply(&stack);
    assert_eq!(cluster.wait_for_route(0, SITE, &["-k"]), "start\n");

    let printed = cluster.run_line("stop wiki -t 1");
    assert!(
        printed.contains("wiki/app: stopped\n") && printed.contains("wiki/db.1 did not end"),
        "{printed}"
    );
    assert!(cluster.run_line("stop wiki/app").contains("was stopped already"));
    expect_maintenance(&cluster);
    cluster.wait_for_output("get stacks", &["stopped"]);
    cluster.wait_for_output("audit", &["stack.stop"]);
    cluster.expect_refusal("exec wiki/app true", "wharf start wiki/app");

    cluster.cut_power(0);
    cluster.restore_power(0);
    expect_maintenance(&cluster);
    assert!(cluster.running_tasks("wiki/app").is_empty());
    let status = cluster.wait_for_output("status", &[]);
    assert!(!status.contains("wiki/"), "{status}");

    assert!(cluster.run_line("start wiki/app").contains("https://wiki.test"));
    assert_eq!(cluster.running_tasks("wiki/db").len(), 1);
    assert_eq!(cluster.wait_for_route(0, SITE, &["-k"]), "start\n".repeat(2));

    cluster.run_line("stop wiki/app");
    assert_eq!(cluster.running_tasks("wiki/db").len(), 1);
    let plan = cluster.apply(&stack);
    assert!(plan.lines().any(|line| line.contains("+ start") && line.contains("wiki/app")), "{plan}");
    assert_eq!(cluster.wait_for_route(0, SITE, &["-k"]), "start\n".repeat(3));
}

#[test]
fn a_version_that_has_worked_only_has_to_survive_its_start() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    cluster.apply(&format!(
        r#"name: known
services:
  app:
    image: {image}
    init: true
    command: [sh, -c, "test -e /flags/now && exit 7; rm /flags/later && sleep 4 && exit 8; exec sleep 1d"]
    volumes: ["flags:/flags"]
    deploy: {{restart_policy: {{condition: any, delay: 200ms}}}}
volumes:
  flags:
"#
    ));

    // This crash would fail a new version.
    cluster.run_line("exec known/app touch /flags/later");
    cluster.run_line("restart known/app");
    let has_crashed = || cluster.all_tasks("known/app").iter().any(|task| task.state == "failed");
    wait_for("the later crash", 60, || has_crashed().then_some(()));
    cluster.wait_for_running("known/app", 1, 60);

    cluster.run_line("exec known/app touch /flags/now");
    cluster.run_line("stop known");
    cluster.expect_refusal("start known", "exit code 7");
    cluster.expect_refusal("restart known/app", "exit code 7");
}

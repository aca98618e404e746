//! A cluster that keeps the previous feature level with `--max-level`, and its way to the newest one.

use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Waits until the column LEVEL of the first controller has this text.
fn wait_for_level(cluster: &Cluster, level: &str) {
    let read = || String::from_utf8_lossy(&cluster.run(&["get", "controllers"]).stdout).into_owned();
    wait_until(&format!("level {level}"), 60, read, |table| {
        let column = table.find("LEVEL").unwrap_or_default();
        let cell = table.lines().find(|line| line.starts_with("c1 ")).and_then(|line| line.get(column..));
        cell.and_then(|cell| cell.split("  ").next()) == Some(level)
    });
}

#[test]
fn the_level_rises_when_no_controller_needs_the_previous_one() {
    let controller_args = ["--max-level", "9"].map(str::to_owned).into();
    let mut cluster = Cluster::start_with(Options { agents: 1, controller_args, ..Options::default() });
    wait_for_level(&cluster, "9");
    let image = import_busybox(&cluster, "1");
    let service = format!("{{image: {image}, command: sleep 1h, stop_signal: SIGKILL}}");
    cluster.apply(&format!("name: shop\nservices: {{db: {service}, web: {service}}}\n"));
    let find_container =
        |cluster: &Cluster| cluster.running_tasks("shop/db").pop().map(|task| (task.id, task.pid));
    let container = find_container(&cluster);

    cluster.set_controller_args(&[]);
    for index in 0..3 {
        cluster.stop_controller(index);
        cluster.start_controller_with_env(index, if index == 2 { &[("WHARF_MAX_LEVEL", "9")] } else { &[] });
        let is_complete =
            |all: &Vec<wharf_tests::ControllerView>| all.iter().all(|controller| controller.reachable);
        wait_until("all controllers are reachable", 60, || cluster.controllers(), is_complete);
    }
    wait_for_level(&cluster, "9 of 10");
    cluster.kill_controller(2);
    wait_until(
        "its loss is known",
        60,
        || cluster.controllers(),
        |all| all.iter().any(|found| !found.reachable),
    );
    let request = "restart shop/db shop/web";
    cluster.expect_refusal(request, "upgrade");

    cluster.run_line("controller rm c3 --force --yes");
    wait_for_level(&cluster, "10");
    assert_eq!(find_container(&cluster), container);
    cluster.run_line(request);
}

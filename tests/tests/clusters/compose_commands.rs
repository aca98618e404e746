//! Tests what the instructions of applications expect of Docker Compose, on real nodes.

use wharf_tests::{Cluster, import_program, wait_until};

#[test]
fn the_commands_of_compose_have_counterparts() {
    let cluster = Cluster::start_with_one_controller();
    let (image, _files) = import_program(&cluster, "request", "1");
    check_names_at_the_socket(&cluster, &image);
}

/// Two stacks have the same `container_name` and host names, and each container finds those of its own stack.
fn check_names_at_the_socket(cluster: &Cluster, image: &str) {
    let server = format!("image: {image}, command: [sleep, 1h], stop_signal: SIGKILL");
    for stack in ["first", "second"] {
        cluster.apply(&format!(
            "name: {stack}
services:
  master: {{{server}, container_name: app-master, network_mode: bridge, volumes: ['/var/run/docker.sock:/var/run/docker.sock']}}
"
        ));
    }
    for stack in ["first", "second"] {
        for name in ["app-master", "$(hostname)"] {
            let script = format!("request GET /containers/{name}/json");
            let found = cluster.run_ok(&["exec", &format!("{stack}/master"), "sh", "-c", &script]);
            let project = format!(r#""com.docker.compose.project":"{stack}""#);
            assert!(found.contains(&project) && found.contains(r#""Name":"/app-master""#), "{name}: {found}");
        }
    }
    let docker = cluster.docker();
    let (_, ambiguous) = docker.run_err(&["container", "inspect", "app-master"]);
    assert!(ambiguous.contains("app-master"), "{ambiguous}");

    // A replaced task has neither the name nor the labels, which programs expect to be unique.
    let replaced = cluster.running_tasks("first/master")[0].id.clone();
    cluster.run_line("rollout restart first/master");
    let is_replaced = |ids: &Vec<String>| ids.len() == 1 && ids[0] != replaced;
    let list_ids = || Vec::from_iter(cluster.running_tasks("first/master").into_iter().map(|task| task.id));
    wait_until("the task is replaced", 60, list_ids, is_replaced);
    let list =
        |filter: &str, format: &str| docker.run_ok(&["ps", "-a", "--filter", filter, "--format", format]);
    let of_project = "label=com.docker.compose.project=first";
    let listed = list(of_project, r#"{{.Names}} {{.Label "com.docker.compose.service"}}"#);
    assert_eq!(listed, "app-master master");
    assert_eq!(list("name=^app-master$", "{{.ID}}").lines().count(), 2);
    let swarm_name = list(of_project, r#"{{.Label "com.docker.swarm.task.name"}}"#);
    assert_eq!(docker.run_ok(&["inspect", "--format", "{{.Name}}", &swarm_name]), "/app-master");
    assert_eq!(list(&format!("name={swarm_name}"), "{{.Names}}"), "app-master");
    // Docker Compose selects its own containers by this label.
    assert_eq!(list("label=com.docker.compose.config-hash", "{{.ID}}"), "");
    for stack in ["first", "second"] {
        cluster.run_ok(&["rm", "stack", stack, "--yes"]);
    }
}

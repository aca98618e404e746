//! The upgrade of a stack that relies on defaults, which a new version may change.

use crate::{
    programs::{TIMEOUT, find_previous, list_containers, replace_agent, start_previous, upgrade_controllers},
    shop::{read_file, write_file, write_project},
};
use wharf_tests::{Cluster, directory_contains, import_busybox, program_directory, wait_until};

const SERVICES: [&str; 5] = ["forum/web", "forum/cache", "forum/seed", "forum/db", "forum/admin"];

/// The image of `db` and `cache` declares a volume. `seed` has no restart policy, and is still at work.
const STACK: &str = "
name: forum
x-base: &base {image: IMAGE, command: [sleep, 1h], stop_signal: SIGKILL}
services:
  web: {<<: *base, restart: always, deploy: {replicas: 2, update_config: {monitor: 0s}}}
  seed: {<<: *base}
  db: {<<: *base, image: REGISTRY/store:1, restart: always, container_name: forum-store}
  cache: {<<: *base, image: REGISTRY/store:1, deploy: {replicas: 2, update_config: {monitor: 0s}}}
  admin: {<<: *base, restart: always, ports: ['127.0.0.1:8090:80']}
networks:
  default: {driver: bridge}
";

#[test]
fn new_defaults_restart_nothing_and_keep_the_data_of_an_image_volume() {
    let mut cluster = start_previous(1, 2);
    let image = import_busybox(&cluster, "1");
    write_project(&cluster, "image", &[("Dockerfile", &format!("FROM {image}\nVOLUME /state\n"))]);
    cluster.run_ok(&["image", "build", "--node", "a1", "-t", "store:1", &cluster.path("image")]);
    let stack = STACK.replace("IMAGE", &image).replace("REGISTRY", &cluster.registry_address());
    let file = write_project(&cluster, "forum", &[("compose.yaml", &stack)]);
    cluster.run_ok(&["apply", "--yes", "-f", &file]);
    write_file(&cluster, "forum/db", "/state/rows", "precious");
    // The data of several replicas is in no named volume, so only the node knows whose it is.
    write_file(&cluster, "forum/cache.2", "/state/rows", "cached");
    let containers = list_containers(&cluster, &SERVICES);
    assert_eq!(containers.len(), 7, "{containers:?}");

    upgrade_controllers(&mut cluster);
    expect_no_change(&mut cluster, &file);
    assert_eq!(list_containers(&cluster, &SERVICES), containers, "the controller has restarted containers");
    for index in 0..2 {
        replace_agent(&mut cluster, index, program_directory());
    }
    expect_no_change(&mut cluster, &file);
    assert_eq!(list_containers(&cluster, &SERVICES), containers, "the agents have restarted containers");

    let before = cluster.running_tasks("forum/db").remove(0);
    cluster.run_line("restart forum/db");
    assert_ne!(cluster.wait_for_running("forum/db", 1, TIMEOUT)[0].pid, before.pid);
    assert_eq!(read_file(&cluster, "forum/db", "/state/rows"), "precious");
    cluster.run_line("update forum/cache --env VERSION=2 --yes");
    assert!(cluster.run_line("exec forum/cache.2 env").contains("VERSION=2"));
    assert_eq!(read_file(&cluster, "forum/cache.2", "/state/rows"), "cached");
}

#[test]
fn existing_data_keeps_its_record_and_its_check_without_a_restart() {
    let mut cluster = start_previous(1, 1);
    let image = import_busybox(&cluster, "1");
    let (path, away) = (cluster.path("uploads"), cluster.path("away"));
    cluster.apply(&format!(
        "name: shop
services:
  db: {{image: '{image}', command: [sleep, 1h], stop_signal: SIGKILL, volumes: ['data:/data', '{path}:/uploads']}}
volumes:
  data:
"
    ));
    write_file(&cluster, "shop/db", "/data/rows", "precious");
    write_file(&cluster, "shop/db", "/uploads/logo", "precious");
    let containers = list_containers(&cluster, &["shop/db"]);

    upgrade_controllers(&mut cluster);
    replace_agent(&mut cluster, 0, program_directory());
    cluster.wait_for_output("describe volume shop_data", &["shop/db at /data"]);
    assert_eq!(list_containers(&cluster, &["shop/db"]), containers, "the container was restarted");

    let memories = cluster.agent_dirs(0).1.join("seen-data");
    wait_until(
        "the node has seen the path",
        60,
        || memories.exists() && directory_contains(&memories, "logo"),
        |has| *has,
    );
    std::fs::rename(&path, &away).expect("move the directory");
    cluster.run_line("restart shop/db --detach");
    cluster.wait_for_exit("status shop", 1, &["is missing on a1"]);
    std::fs::rename(&away, &path).expect("move the directory");
    cluster.wait_for_output("status shop", &[]);
    assert_eq!(read_file(&cluster, "shop/db", "/uploads/logo"), "precious");
}

/// Applies the unchanged file with both clients, of which the present one stays in use.
fn expect_no_change(cluster: &mut Cluster, file: &str) {
    for client in [program_directory(), find_previous(), program_directory()] {
        cluster.use_programs(client.clone());
        let plan = cluster.run_ok(&["apply", "--yes", "-f", file]);
        assert!(plan.contains("Nothing changes"), "the client in {}: {plan}", client.display());
    }
}

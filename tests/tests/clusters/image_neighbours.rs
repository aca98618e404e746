//! Nodes get the images of their tasks from each other.

use std::fs;
use wharf_tests::{ALL_PACKETS, Cluster, Direction, Options, import_busybox, wait_until};

/// Returns a stack with a task on each node that meets a constraint.
fn create_stack(name: &str, image: &str, constraint: &str) -> String {
    format!(
        "name: {name}\nservices:\n  main:\n    image: {image}\n    command: [sleep, 1h]\n    stop_signal: SIGKILL\n    \
         network_mode: none\n    deploy: {{mode: global, placement: {{constraints: ['{constraint}']}}}}\n"
    )
}

fn start_on(cluster: &Cluster, node: &str, image: &str) {
    cluster.apply(&create_stack(node, image, &format!("node.hostname == {node}")));
    cluster.wait_for_running(&format!("{node}/main"), 1, 60);
}

/// Returns the digests of an image and of its layer.
fn find_digests(cluster: &Cluster, image: &str) -> (String, String) {
    let text = cluster.run_ok(&["image", "inspect", image, "-o", "json"]);
    let image: serde_json::Value = serde_json::from_str(&text).expect("the output is valid JSON");
    let read = |digest: &serde_json::Value| digest.as_str().expect("the image has digests").to_owned();
    (read(&image["digest"]), read(&image["layers"][0]["digest"]))
}

fn has_logged(cluster: &Cluster, node: &str, words: &[&str]) -> bool {
    cluster.read_log(node).lines().any(|line| words.iter().all(|word| line.contains(word)))
}

#[test]
fn nodes_get_images_from_each_other() {
    let mut cluster =
        Cluster::start_with(Options { controllers: 1, agents: 4, ..Options::with_real_timeouts() });
    let first = import_busybox(&cluster, "1");
    cluster.apply(&create_stack("all", &first, "node.hostname != none"));
    cluster.wait_for_running("all/main", 4, 60);
    let downloads = cluster.count_blob_downloads(&find_digests(&cluster, &first).1);
    println!("downloads of the layer from the registry for four nodes: {downloads}");
    assert!((1..=3).contains(&downloads), "{downloads}");

    // The only node with an image has damaged it, so the next one turns to the registry.
    let second = import_busybox(&cluster, "2");
    let (digest, layer) = find_digests(&cluster, &second);
    start_on(&cluster, "a1", &second);
    let blob = cluster.agent_dirs(0).1.join("images/content/blobs").join(layer.replace(':', "/"));
    let mut bytes = fs::read(&blob).unwrap();
    bytes[1000] ^= 1;
    fs::write(&blob, bytes).unwrap();
    start_on(&cluster, "a2", &second);
    assert!(has_logged(&cluster, "a2", &["has not delivered", &layer, "digest mismatch"]));
    assert_eq!(cluster.count_blob_downloads(&layer), 2);
    wait_until("the first node deletes its damaged blob", 60, || blob.exists(), |exists| !exists);

    // A new leader learns who has which image. A digest opens nothing under another name.
    cluster.kill_registry();
    cluster.kill_controller(0);
    cluster.start_controller(0);
    let is_connected =
        |node: &str| cluster.read_log(node).matches("connected to the leading controller").count() > 1;
    wait_until(
        "all agents have a new session",
        60,
        || ["a1", "a2", "a3", "a4"].map(is_connected),
        |all| *all == [true; 4],
    );
    cluster.wait_until_nodes_are_ready();
    let foreign = format!("{}/other@{digest}", cluster.registry_address());
    let file = cluster.write_file("other.yaml", &create_stack("other", &foreign, "node.hostname == a3"));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    wait_until(
        "the image of the other repository is not found",
        60,
        || cluster.all_tasks("other/main"),
        |tasks| tasks.iter().any(|task| task.message.contains("is unreachable")),
    );

    // The tag cannot be resolved any more, but other services have pinned it.
    start_on(&cluster, "a3", &second);
    assert!(has_logged(&cluster, "a3", &["got a layer from a neighbour", &layer]));

    // A node that reaches no other one gets the image through the leader.
    let others = [0, 1, 2].map(|index| cluster.agent_host(index).address.as_str());
    cluster.agent_host(3).drop_packets(Direction::Both, &others, ALL_PACKETS);
    start_on(&cluster, "a4", &format!("{second}@{digest}"));
    assert!(has_logged(&cluster, "a4", &["got a layer from a neighbour", &layer, "relayed=true"]));
}

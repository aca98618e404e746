//! Tests images on a cluster: resolved tags, the commands of `wharf image`, and images on nodes.

use std::{collections::BTreeMap, fs};
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Returns a stack with two tasks that run this image.
fn stack(image: &str) -> String {
    format!(
        "name: pinned\nservices:\n  main:\n    image: {image}\n    command: [sleep, '1000000']\n    \
         stop_grace_period: 1s\n    deploy: {{ replicas: 2 }}\n"
    )
}

/// Returns the image in the service's current version.
fn find_service_image(cluster: &Cluster) -> String {
    let text = cluster.run_ok(&["get", "services", "pinned/main", "-o", "json"]);
    let services: serde_json::Value = serde_json::from_str(&text).expect("the output is valid JSON");
    services[0]["spec"]["template"]["container"]["image"]
        .as_str()
        .expect("the service has an image")
        .to_owned()
}

fn find_digest(cluster: &Cluster, image: &str) -> String {
    let text = cluster.run_ok(&["image", "inspect", image, "-o", "json"]);
    let image: serde_json::Value = serde_json::from_str(&text).expect("the output is valid JSON");
    image["digest"].as_str().expect("the image has a digest").to_owned()
}

#[test]
fn tags_are_resolved_when_a_stack_is_applied() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let first = find_digest(&cluster, &image);
    cluster.apply(&stack(&image));
    cluster.wait_for_running("pinned/main", 2, 60);
    assert_eq!(find_service_image(&cluster), format!("{image}@{first}"));

    // The tag now refers to another image. The service uses it after the stack is applied again.
    let other = import_busybox(&cluster, "2");
    cluster.run_ok(&["image", "tag", &other, &image]);
    let second = find_digest(&cluster, &image);
    assert_ne!(first, second);
    // With `changed`, only the tags of images with a changed name are resolved.
    let unchanged = cluster.run_ok(&[
        "plan",
        "-f",
        &cluster.write_file("s.yaml", &stack(&image)),
        "--resolve-image",
        "changed",
    ]);
    assert!(unchanged.contains("Nothing changes"), "{unchanged}");
    cluster.apply(&stack(&image));
    wait_until(
        "the new image runs",
        60,
        || find_service_image(&cluster),
        |now| *now == format!("{image}@{second}"),
    );
    cluster.wait_for_running("pinned/main", 2, 60);

    // Without the registry, the tag cannot be resolved, and the service keeps its image.
    cluster.kill_registry();
    let plan = cluster.run(&["plan", "-f", &cluster.write_file("s.yaml", &stack(&image))]);
    let out = String::from_utf8_lossy(&plan.stdout);
    let err = String::from_utf8_lossy(&plan.stderr);
    assert!(plan.status.success() && out.contains("Nothing changes"), "{out}{err}");
    assert!(err.contains("cannot resolve the tag"), "{err}");
    assert!(
        out.contains(&format!("Warning on pinned/main: {image} was not checked for a newer image")),
        "{out}"
    );
}

#[test]
fn images_can_be_copied_saved_loaded_and_pruned() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::with_slow_link() });
    let registry = cluster.registry_address();
    let image = import_busybox(&cluster, "1");
    let digest = find_digest(&cluster, &image);
    let history = cluster.run_ok(&["image", "history", &image]);
    assert!(history.contains("imported by wharf"), "{history}");
    let copy = format!("{registry}/team/copy:stable");
    cluster.run_ok(&["image", "tag", &image, &copy]);
    let names = cluster.run_ok(&["image", "ls", "--registry", &registry, "-o", "name"]);
    assert_eq!(names.lines().collect::<Vec<_>>(), [image.as_str(), copy.as_str()]);

    let directory = tempfile::tempdir().expect("create a directory");
    let archive = directory.path().join("images.tar");
    let archive = archive.to_str().expect("the path is valid UTF-8");
    cluster.run_ok(&["image", "save", &copy, "-o", archive]);
    // Without the layer, the archive would only have a few kilobytes.
    assert!(fs::metadata(archive).expect("read the metadata").len() > 500_000);
    cluster.run_ok(&["image", "rm", "--yes", &copy]);
    // 4 is the exit code for missing objects.
    assert_eq!(cluster.run(&["image", "inspect", &copy]).status.code(), Some(4));
    cluster.run_ok(&["image", "load", "-i", archive]);
    assert_eq!(find_digest(&cluster, &copy), digest);

    // The local store of the user keeps an image without the registry's copy.
    let run_locally = |args: &[&str]| {
        let output = cluster.client_command(args).env("XDG_DATA_HOME", directory.path()).output();
        let output = output.expect("run the client");
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    run_locally(&["image", "pull", &copy]);
    cluster.run_ok(&["image", "rm", "--yes", &copy]);
    assert!(run_locally(&["image", "ls", "--local"]).contains("team/copy"));
    run_locally(&["image", "push", &copy]);
    run_locally(&["image", "rm", "--local", "--yes", &copy]);
    assert!(!run_locally(&["image", "ls", "--local"]).contains("team/copy"));
    assert_eq!(find_digest(&cluster, &copy), digest);

    cluster.run_ok(&["image", "pull", &copy, "--nodes"]);
    cluster.apply(&stack(&image));
    cluster.wait_for_running("pinned/main", 2, 60);
    let list_images = |node: &str| cluster.run_ok(&["image", "ls", "--node", node]);
    let listed = list_images("a1");
    assert!(listed.contains("team/copy") && listed.contains("busybox"), "{listed}");
    // The copy is the same image with another name. Neither name may be deleted while a task uses the image.
    let pruned = cluster.run_ok(&["image", "prune", "--all", "--yes"]);
    assert!(pruned.contains("a1: ") && pruned.contains("a2: ") && !pruned.contains("busybox"), "{pruned}");
    let other = import_busybox(&cluster, "2");
    cluster.run_ok(&["image", "pull", &other, "--node", "a1"]);
    assert!(list_images("a1").contains("busybox:2") && !list_images("a2").contains("busybox:2"));
    let pruned = cluster.run_ok(&["image", "prune", "--all", "--yes", "--node", "a1"]);
    assert!(pruned.contains("busybox:2 deleted"), "{pruned}");
    assert!(!list_images("a1").contains("busybox:2"));
    let missing = cluster.run(&["image", "pull", &format!("{registry}/nothing:1"), "--node", "a2"]);
    let err = String::from_utf8_lossy(&missing.stderr);
    assert!(!missing.status.success() && err.contains("a2: ") && err.contains("does not exist"), "{err}");
    assert_eq!(cluster.tasks("pinned/main").iter().filter(|task| task.state == "running").count(), 2);
}

#[test]
fn a_node_downloads_an_image_once_for_all_its_tasks() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let before = cluster.registry_log().len();
    cluster.apply(&stack(&image).replace("replicas: 2", "replicas: 20"));
    cluster.wait_for_running("pinned/main", 20, 60);

    // Count the downloads of each blob by each node.
    let log = cluster.registry_log();
    let mut downloads: BTreeMap<(&str, &str), u32> = BTreeMap::new();
    for line in log[before..].lines().filter(|line| line.contains("method=GET") && line.contains("/blobs/")) {
        let field = |name: &str| line.split_once(name).and_then(|(_, rest)| rest.split([' ', ':']).next());
        let client = field("client=").expect("requests are logged with their client");
        let blob = line.split_once("/blobs/sha256:").and_then(|(_, rest)| rest.get(..64));
        *downloads.entry((client, blob.expect("blobs have digests"))).or_default() += 1;
    }
    assert!(downloads.values().all(|times| *times == 1), "{downloads:?}");
    // One of the nodes may have got the layer from the other.
    let inspected = cluster.run_ok(&["image", "inspect", &image, "-o", "json"]);
    let inspected: serde_json::Value = serde_json::from_str(&inspected).expect("the output is valid JSON");
    let layer =
        inspected["layers"][0]["digest"].as_str().expect("the image has a layer").replace("sha256:", "");
    assert!(downloads.keys().any(|(_, blob)| **blob == layer), "{downloads:?}");
}

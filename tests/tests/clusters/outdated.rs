//! `wharf outdated` and `wharf update STACK`, with the real registry.

use serde_json::Value;
use wharf_tests::{Cluster, Options, import_busybox};

/// Returns a stack in which the service `fixed` has this image.
fn create_stack(registry: &str, fixed: &str) -> String {
    format!(
        r#"name: wiki
x-program: &program
  command: [sleep, 1h]
  stop_signal: SIGKILL
  deploy: {{update_config: {{monitor: 1s}}}}
services:
  wiki: {{<<: *program, image: "{registry}/wiki:2"}}
  worker: {{<<: *program, image: "{registry}/wiki:2"}}
  fixed: {{<<: *program, image: "{fixed}"}}
  cache: {{<<: *program, image: "{registry}/cache:1.0-alpine"}}
  db: {{<<: *program, image: "{registry}/postgres:17", volumes: ["data:/data"]}}
volumes: {{data: }}
"#
    )
}

fn publish(cluster: &Cluster, image: &str, names: &[&str]) {
    for name in names {
        cluster.run_ok(&["image", "tag", image, &format!("{}/{name}", cluster.registry_address())]);
    }
}

/// Builds an image that names its version as the official one does.
fn publish_database(cluster: &Cluster, base: &str, tag: &str, version: &str) {
    std::fs::create_dir_all(cluster.path("db")).expect("a directory can be created");
    // Only a layer gives the image the time of its build.
    let steps = format!("FROM {base}\nCOPY Dockerfile /\nENV PG_VERSION={version}-1.pgdg120+1\n");
    cluster.write_file("db/Dockerfile", &steps);
    let image = format!("{}/postgres:{tag}", cluster.registry_address());
    cluster.run_ok(&["image", "build", "--node", "a1", "-t", &image, &cluster.path("db")]);
}

/// Builds an image that says it is from 2021.
fn publish_abandoned(cluster: &Cluster, base: &str, name: &str) {
    std::fs::create_dir_all(cluster.path("abandoned")).expect("a directory can be created");
    cluster.write_file("abandoned/Dockerfile", &format!("FROM {base}\nENV ABANDONED=yes\n"));
    let (image, context) = (format!("{}/{name}", cluster.registry_address()), cluster.path("abandoned"));
    let time = "SOURCE_DATE_EPOCH=1635681600";
    cluster.run_ok(&["image", "build", "--node", "a1", "--build-arg", time, "-t", &image, &context]);
}

fn read_row(cluster: &Cluster, service: &str) -> Value {
    let rows = cluster.read_json(&["outdated", "wiki"]);
    let mut rows = rows.as_array().expect("the output is a list").iter();
    rows.find(|row| row["service"] == service).expect("the service is listed").clone()
}

fn count_requests(cluster: &Cluster, method: &str, path: &str) -> usize {
    let method = format!("method={method}");
    cluster.registry_log().lines().filter(|line| line.contains(&method) && line.contains(path)).count()
}

fn count_releases(cluster: &Cluster) -> usize {
    cluster.read_json(&["rollout", "history", "wiki/"]).as_array().expect("the output is a list").len()
}

#[track_caller]
fn expect_parts(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}

#[test]
fn a_stack_gets_the_new_images_of_its_tags_in_one_release() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let registry = cluster.registry_address();
    let [old, new] = ["old", "new"].map(|content| import_busybox(&cluster, content));
    publish(&cluster, &old, &["wiki:2", "wiki:2.3", "cache:1.0-alpine"]);
    publish_database(&cluster, &old, "17", "17.2");
    cluster.apply(&create_stack(&registry, &format!("{registry}/wiki:2")));
    cluster.run_line("exec wiki/db touch /data/rows");
    let fixed = read_row(&cluster, "wiki/fixed");
    assert_eq!(fixed["state"], "current");
    expect_parts(&cluster.run_line("update wiki"), &["no new images"]);
    // The file pins the image that already runs.
    let file = create_stack(&registry, fixed["image"].as_str().unwrap());
    cluster.apply(&file);

    publish(&cluster, &new, &["wiki:2", "wiki:2.4", "cache:1.1-alpine", "cache:1.2-alpine"]);
    publish(&cluster, &new, &["cache:2.0-alpine", "cache:3.0"]);
    publish_database(&cluster, &old, "17", "17.4");
    publish_database(&cluster, &old, "18", "18.0");
    publish(&cluster, &new, &["cache:1.3-slim"]);
    let cache = read_row(&cluster, "wiki/cache");
    assert_eq!(cache["higher_tags"], serde_json::json!(["1.2-alpine", "2.0-alpine", "1.3-slim", "3.0"]));
    assert_eq!(cache["file_images"].as_array().map(Vec::len), Some(2));
    publish_abandoned(&cluster, &old, "postgres:20");
    assert_eq!(read_row(&cluster, "wiki/db")["higher_tags"], serde_json::json!(["18"]));
    let table = cluster.run_line("outdated");
    expect_parts(&table, &["2.3 -> 2.4", "17.2 -> 17.4", "1.2-alpine, 2.0-alpine", "wharf update wiki"]);
    expect_parts(&table, &["18 is a new major version", "its file names a digest"]);
    println!("{table}");

    // Three services share the requests about their tag, and no image is read twice.
    let count = || {
        [("GET", "/manifests/"), ("GET", "/wiki/tags/list")]
            .map(|(method, path)| count_requests(&cluster, method, path))
    };
    let [pulls, lists] = count();
    cluster.run_line("outdated");
    assert_eq!(count(), [pulls, lists + 1]);

    let releases = count_releases(&cluster);
    cluster.expect_refusal("update wiki", "--yes");
    cluster.expect_refusal("update wiki/db", "no change is given");
    let output = cluster.run_line("update wiki --yes");
    println!("{output}");
    expect_parts(&output, &["wiki/fixed stays as it is", &format!("image: {registry}/cache:1.2-alpine")]);
    // Only the line to change has the warning, because the update itself stays at 17.
    expect_parts(&output, &["# PostgreSQL 18 is a new major version, and cannot use the data of 17"]);
    assert_eq!(output.matches("PostgreSQL").count(), 1, "{output}");
    assert_eq!(count_releases(&cluster), releases + 1);
    cluster.apply(&file);
    assert_eq!(count_releases(&cluster), releases + 1);
    for (service, content) in [("wiki", "new"), ("worker", "new"), ("fixed", "old"), ("cache", "old")] {
        assert_eq!(cluster.run_line(&format!("exec wiki/{service} cat /etc/version")).trim(), content);
    }
    expect_parts(&cluster.run_line("exec wiki/db env"), &["PG_VERSION=17.4"]);

    // Only the image tells which major version the tag `latest` has.
    publish(&cluster, &format!("{registry}/postgres:18"), &["postgres:latest"]);
    for tag in ["18", "latest"] {
        let plan = cluster.run_line(&format!("update wiki/db --plan --image {registry}/postgres:{tag}"));
        expect_parts(&plan, &["PostgreSQL 18 is a new major version"]);
    }

    let history = cluster.run_line("rollout history wiki/");
    assert!(history.lines().last().is_some_and(|line| line.contains("update by")), "{history}");

    publish(&cluster, &old, &["setup:1"]);
    let step = format!("pre_start: [{{image: '{registry}/setup:1', command: ['true']}}]");
    let keys = format!("image: '{registry}/wiki:2.3', command: sleep 1000, stop_signal: SIGKILL, {step}");
    let file = format!("name: steps\nservices:\n  app: {{{keys}}}\n");
    cluster.apply(&file);
    assert!(!cluster.run_line("outdated steps").contains("pre_start"));
    publish(&cluster, &new, &["setup:1"]);
    expect_parts(&cluster.run_line("outdated steps"), &["setup:1 of its pre_start has a new image"]);
    cluster.apply(&file);
    assert!(!cluster.run_line("outdated steps").contains("pre_start"));

    assert_eq!(cluster.run_err(&["outdated", "nothing"]).0, 4);
    cluster.kill_registry();
    let output = cluster.run(&["outdated"]);
    let [table, error] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    println!("{table}{error}");
    assert!(output.status.code() == Some(1) && !table.contains("up to date"), "{table}");
    expect_parts(&error, &["wiki/db was not checked"]);
}

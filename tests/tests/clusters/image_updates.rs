//! Services that follow new images, with the real registry and restic.

use serde_json::Value;
use std::fs;
use wharf_tests::{Cluster, Options, import_busybox, wait_until};

/// Returns a stack whose program fails with the image of the tag `bad`.
fn create_stack(cluster: &Cluster) -> String {
    let registry = cluster.registry_address();
    let repository = cluster.path("backups");
    let password = cluster.write_file("password", "correct horse\n");
    format!(
        r#"name: shop
x-program: &program
  command: [sh, -c, "grep -q bad /etc/version && exit 3; exec sleep 1000"]
  stop_signal: SIGKILL
  restart: always
services:
  web:
    <<: *program
    image: {registry}/web:stable
    x-wharf-update: {{interval: 1s}}
    deploy: {{rollback_config: {{monitor: 1s}}}}
  db:
    <<: *program
    image: {registry}/db:1.0-ls9
    x-wharf-update: {{follow: "^1", interval: 1s}}
    deploy: {{update_config: {{monitor: 1s}}}}
    volumes: ["data:/data"]
  old:
    <<: *program
    image: {registry}/old:1
    labels: {{com.centurylinklabs.watchtower.monitor-only: "true"}}
volumes:
  data:
    x-wharf-backup: {{repository: {repository}, secrets: {{password: word}}}}
secrets:
  word: {{file: {password}}}
"#
    )
}

/// Gives the image with this content a name.
fn publish(cluster: &Cluster, content: &str, name: &str) {
    let registry = cluster.registry_address();
    cluster.run_line(&format!("image tag {registry}/busybox:{content} {registry}/{name}"));
}

fn read_service(cluster: &Cluster, name: &str) -> Value {
    cluster.read_json(&["get", "service", name])[0].clone()
}

fn wait_for_stage(cluster: &Cluster, name: &str, stage: &str, rollout: Option<&str>) -> Value {
    let is_reached = |service: &Value| {
        service["image_update"]["stage"] == stage && service["rollout"]["state"].as_str() == rollout
    };
    wait_until(&format!("{name} is {stage}"), 120, || read_service(cluster, name), is_reached)
}

fn count_requests(cluster: &Cluster, method: &str, path: &str) -> usize {
    let method = format!("method={method}");
    cluster.registry_log().lines().filter(|line| line.contains(&method) && line.contains(path)).count()
}

fn wait_for_checks(cluster: &Cluster, path: &str) {
    let count = || count_requests(cluster, "HEAD", path);
    let before = count();
    wait_until("the registry is asked twice", 120, count, |after| *after >= before + 2);
}

fn read_content(cluster: &Cluster, service: &str) -> String {
    cluster.wait_for_running(service, 1, 120);
    cluster.run_line(&format!("exec {service} cat /etc/version")).trim().to_owned()
}

fn list_tasks(cluster: &Cluster) -> Vec<Vec<String>> {
    let list = |service| cluster.all_tasks(service).into_iter().map(|task| task.id).collect();
    ["shop/web", "shop/db", "shop/old"].into_iter().map(list).collect()
}

#[test]
fn services_follow_new_images() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    for content in ["one", "two", "bad"] {
        import_busybox(&cluster, content);
    }
    for name in ["web:stable", "db:1.0-ls9", "old:1"] {
        publish(&cluster, "one", name);
    }
    cluster.apply(&create_stack(&cluster));
    labels_count_after_an_admin_has_chosen_them(&cluster);
    an_update_follows_a_backup(&cluster);

    publish(&cluster, "bad", "web:stable");
    let failed = wait_for_stage(&cluster, "shop/web", "failed", Some("rolled back"));
    assert_eq!(read_content(&cluster, "shop/web"), "one");
    let described = cluster.run_line("describe shop/web");
    assert!(
        described.contains("Image updates:  failed") && described.contains("1 of 1 failed"),
        "{described}"
    );
    let (_, problems) = cluster.run_err(&["status"]);
    assert!(problems.contains("shop/web") && problems.contains("Wait for a newer image"), "{problems}");

    // Neither another leader nor the same file brings the failed image or the old version back.
    let tasks = list_tasks(&cluster);
    cluster.kill_controller(0);
    cluster.start_controller(0);
    wait_for_checks(&cluster, "/web/manifests/stable");
    publish(&cluster, "one", "old:1");
    let plan = cluster.apply(&create_stack(&cluster));
    assert!(
        plan.contains("has left the other one before") && plan.contains("has a higher version"),
        "{plan}"
    );
    wait_for_checks(&cluster, "/web/manifests/stable");
    assert_eq!(
        (list_tasks(&cluster), &read_service(&cluster, "shop/web")["version"]),
        (tasks, &failed["version"])
    );

    publish(&cluster, "two", "web:stable");
    wait_for_stage(&cluster, "shop/web", "current", Some("completed"));
    assert_eq!(read_content(&cluster, "shop/web"), "two");
    let audit = cluster.run_line("audit");
    assert_eq!(audit.lines().filter(|line| line.contains("service.update-image")).count(), 3, "{audit}");
    assert_eq!(cluster.events().iter().filter(|event| event.action == "image updated").count(), 3);

    cluster.apply(&create_stack(&cluster).replace("{interval: 1s}", "{interval: 1s, min_age: 1h}"));
    import_busybox(&cluster, "three");
    publish(&cluster, "three", "web:stable");
    let read_status = || cluster.read_status("shop -o json");
    let status = wait_until("the image waits", 120, read_status, |status| status.contains("image-waiting"));
    assert!(status.contains("it is old enough at"), "{status}");
}

/// Also shows that checks are no pulls, while each service has one per second. Only the new and the running
/// image are read, once.
fn labels_count_after_an_admin_has_chosen_them(cluster: &Cluster) {
    publish(cluster, "two", "old:1");
    let earlier_pulls = count_requests(cluster, "GET", "/manifests/");
    assert!(earlier_pulls > 0, "the log shows pulls in another way");
    assert_eq!(read_service(cluster, "shop/old")["image_update"], Value::Null);
    cluster.expect_refusal("image updates --window soon", "--window: is not a valid schedule");
    cluster.run_line("image updates --watchtower-labels on --interval 1s");
    wait_for_stage(cluster, "shop/old", "available", None);
    cluster.wait_for_output("get services", &["image available"]);
    wait_for_checks(cluster, "/db/manifests/1.0");
    wait_for_checks(cluster, "/old/manifests/1");
    assert!(count_requests(cluster, "GET", "/db/tags/list") > 0);
    assert_eq!(count_requests(cluster, "GET", "/manifests/"), earlier_pulls + 2);
    assert_eq!(read_content(cluster, "shop/old"), "one");
    cluster.run_line("image updates --watchtower-labels off");
}

#[test]
fn a_failed_update_of_a_database_names_its_point_or_its_backup_before_the_earlier_image() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    for content in ["one", "bad", "badder", "baddest"] {
        import_busybox(&cluster, content);
    }
    publish(&cluster, "one", "db:1.0-ls9");
    fs::create_dir(cluster.path("backups")).expect("a directory can be created");
    // The other services would be admitted as soon as the database runs, before or after its failure.
    let stack = create_stack(&cluster)
        .replace("  web:\n", "  web:\n    profiles: [unused]\n")
        .replace("  old:\n", "  old:\n    profiles: [unused]\n")
        .replace("/version && exit", "/version && { rm /data/rows; true; } && exit")
        + "networks:\n  default: {attachable: true}\n";
    cluster.apply(&stack);
    cluster.run_line("exec shop/db touch /data/rows");
    // The node reports a first write after some seconds.
    let image = format!("{}/busybox", cluster.registry_address());
    let edited = stack.replace("/db:1.0-ls9", "/busybox:bad").replace(r#"follow: "^1", "#, "");
    let edited = cluster.write_file("edited.yaml", &edited);
    let plan = || cluster.read_json(&["plan", "-f", &edited]);
    wait_until("the update would take a point", 120, plan, |plan| !plan["point"].is_null());

    // Within this time the failure is certain to be seen, and no client is admitted before.
    cluster.apply(&stack.replace("update_config: {monitor: 1s}", "update_config: {monitor: 10m}"));
    publish(&cluster, "bad", "db:1.1-ls10");
    let is_back = |status: &String| status.contains("The data from before the update is back");
    wait_until("the return is named", 120, || cluster.read_status("shop"), is_back);
    assert_eq!(read_content(&cluster, "shop/db"), "one");
    cluster.run_line("exec shop/db test -e /data/rows");

    // Nothing holds this client back, so the data does not return by itself.
    cluster.apply(&stack);
    cluster.run_line(&format!("run --detach --name client --network shop_default {image}:one sleep 1000"));
    publish(&cluster, "badder", "db:1.2-ls11");
    let undo = "rollout undo shop --with-data";
    wait_until("the point is named", 120, || cluster.read_status("shop"), |status| status.contains(undo));
    cluster.run_line("rollout undo shop/db --accept-loss");
    assert_eq!(read_content(&cluster, "shop/db"), "one");
    // The command waits for the data, although no service changes any more.
    cluster.run_line(&format!("{undo} --yes"));
    cluster.run_line("exec shop/db test -e /data/rows");

    // Without a point, only the backup leads back.
    cluster.apply(&stack.replace("  db:\n", "  db:\n    x-wharf-restore-point: false\n"));
    publish(&cluster, "baddest", "db:1.3-ls12");
    let restore = "volume restore shop_data --backup latest";
    let has_restore = |status: &String| status.contains(restore);
    let status = wait_until("the backup is named", 120, || cluster.read_status("shop"), has_restore);
    assert!(status.find(restore) < status.find("rollout undo shop/db --to"), "{status}");
}

fn an_update_follows_a_backup(cluster: &Cluster) {
    publish(cluster, "bad", "db:2.0-ls11");
    publish(cluster, "two", "db:1.1-ls10");
    let blocked = wait_for_stage(cluster, "shop/db", "blocked", None);
    let reason = blocked["image_update"]["message"].as_str().unwrap_or_default();
    assert!(reason.contains("no backup of volume shop_data"), "{reason}");
    assert_eq!(read_content(cluster, "shop/db"), "one");

    fs::create_dir(cluster.path("backups")).expect("a directory can be created");
    wait_for_stage(cluster, "shop/db", "current", Some("completed"));
    assert_eq!(read_content(cluster, "shop/db"), "two");
    let snapshots = fs::read_dir(cluster.path("backups/snapshots")).expect("restic has a repository there");
    assert_eq!(snapshots.count(), 1);
}

//! Every way to change a service gets its plan from the controller.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::fs;

use wharf_tests::{Cluster, Console, GitServer, Options, import_busybox, wait_until};

/// Note that each update and each undo of [`create_noted_stack`] has.
const NOTE: &str = "although the order is start-first: max_replicas_per_node is 1";

fn create_stack(name: &str, image: &str, keys: &str) -> String {
    format!(
        "name: {name}
services:
  web:
    image: {image}
    command: [sleep, '1000000']
    init: true
    restart: always
    deploy: {{update_config: {{monitor: 1s}}}}
    {keys}
"
    )
}

fn create_noted_stack(name: &str, image: &str, keys: &str) -> String {
    let settings =
        "order: start-first}, rollback_config: {order: start-first}, placement: {max_replicas_per_node: 1}";
    create_stack(name, image, keys).replace("monitor: 1s}", &format!("monitor: 1s, {settings}"))
}

fn build_image_with_volume(cluster: &Cluster, base: &str, tag: &str, path: &str) -> String {
    let image = format!("{}/with-volume:{tag}", cluster.registry_address());
    let dockerfile = format!("FROM {base}\nVOLUME {path}\n");
    let built = cluster.run_with_input(&["build", "-t", &image, "-"], dockerfile.as_bytes());
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    image
}

/// Undoes the line breaks of a terminal.
fn join_words(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[test]
fn the_same_edit_has_the_same_plan_by_each_way_in() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    cluster.run_ok(&["registry", "set", &cluster.registry_address(), "--default"]);
    let old = import_busybox(&cluster, "1");
    let new = build_image_with_volume(&cluster, &old, "1", "/srv/db");
    let server = GitServer::start(&cluster);
    let repository = server.create("shop");
    repository.commit(&[("compose.yaml", &create_noted_stack("shop", &old, ""))]);
    let (url, token) = (server.http_url("shop"), server.token_file());
    cluster.run_line(&format!("source add shop {url} --token-file {token} --interval 1s"));
    cluster.run_line("source set shop --needs-approval");

    let edited = create_noted_stack("shop", &new, "");
    let file = cluster.write_file("edited.yaml", &edited);
    let plan = join_words(&cluster.run_ok(&["plan", "-f", &file]));
    assert!(plan.contains(NOTE), "{plan}");
    assert_eq!(join_words(&cluster.run_ok(&["apply", "--plan", "-f", &file])), plan);
    assert_eq!(join_words(&cluster.run_line(&format!("update shop/web --image {new} --plan"))), plan);

    repository.commit(&[("compose.yaml", &edited)]);
    let show = || join_words(&cluster.run_line("source show shop"));
    wait_until("the commit waits with the same plan", 120, show, |shown| shown.ends_with(&plan));
    cluster.run_line("source rm shop");

    // The console and Docker's API have their own layouts.
    let planned = cluster.read_json(&["plan", "-f", &file]);
    let notes = Vec::from_iter(
        planned["notes"].as_array().unwrap().iter().map(|note| note["text"].as_str().unwrap()),
    );
    let page = Console::open(&cluster).post("plan", &[&format!("file@{file}")]);
    assert!(
        notes.iter().all(|note| page.contains(note)) && page.contains("with-volume:1"),
        "{notes:?}: {page}"
    );
    let updated = cluster.docker().run(&["service", "update", "--quiet", "--image", &new, "shop_web"]);
    let warnings = String::from_utf8_lossy(&updated.stderr);
    assert!(
        updated.status.success() && notes.iter().all(|note| warnings.contains(note)),
        "{notes:?}: {warnings}"
    );

    cluster.run_line(&format!("update shop/web --image {old} --yes"));
    let list_versions = || cluster.run_line("rollout history shop/web -o name");
    let versions = list_versions();
    for command in [
        "rollout undo shop/web",
        "rollout undo shop/",
        "service rollback shop/web",
        "rollout restart shop/web",
    ] {
        let shown = cluster.run_line(&format!("{command} --dry-run"));
        assert!(shown.contains("Stack shop:"), "{command}: {shown}");
        assert_eq!(list_versions(), versions, "{command}");
    }
    let undone = join_words(&cluster.run_line("rollout undo shop/web --yes"));
    assert!(undone.contains(NOTE), "{undone}");

    let followed = format!("{}/followed:stable", cluster.registry_address());
    cluster.run_ok(&["image", "tag", &old, &followed]);
    cluster.apply(&create_noted_stack("blog", &followed, "x-wharf-update: {interval: 1s}"));
    cluster.run_ok(&["image", "tag", &new, &followed]);
    let read_audit = || cluster.run_line("audit -o json");
    wait_until("the audit log has the plan of the update", 120, read_audit, |log| log.contains(NOTE));
}

#[test]
fn no_way_in_moves_the_volume_of_an_image_without_consent() {
    const LOSS: &str = "stays behind in volume shop_web_srv_db-1";
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let base = import_busybox(&cluster, "1");
    let old = build_image_with_volume(&cluster, &base, "1", "/srv/db");
    let new = build_image_with_volume(&cluster, &base, "2", "/srv/other");
    let followed = format!("{}/followed:stable", cluster.registry_address());
    cluster.run_ok(&["image", "tag", &old, &followed]);
    let server = GitServer::start(&cluster);
    let repository = server.create("shop");
    repository.commit(&[("compose.yaml", &create_stack("shop", &old, ""))]);
    let (url, token) = (server.http_url("shop"), server.token_file());
    cluster.run_line(&format!("source add shop {url} --token-file {token} --interval 1s"));
    cluster.apply(&create_stack("blog", &followed, "x-wharf-update: {interval: 1s}"));
    for stack in ["shop", "blog"] {
        cluster.run_line(&format!("exec {stack}/web -- touch /srv/db/rows"));
        cluster.wait_for_output("volume ls", &[&format!("{stack}_web_srv_db-1")]);
    }
    let list_tasks =
        || ["shop/web", "blog/web"].map(|name| cluster.wait_for_running(name, 1, 60).remove(0).id);
    let tasks = list_tasks();

    cluster.run_ok(&["image", "tag", &new, &followed]);
    let edited = create_stack("shop", &new, "");
    repository.commit(&[("compose.yaml", &edited)]);
    let expect_loss = |text: &str, advice: &str| {
        let text = join_words(text);
        assert!(text.contains(LOSS) && text.contains(advice), "{text}");
    };
    let file = cluster.write_file("edited.yaml", &edited);
    for line in [format!("apply --yes -f {file}"), format!("update shop/web --image {new} --yes")] {
        let output = cluster.run(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        expect_loss(&String::from_utf8_lossy(&[output.stdout, output.stderr].concat()), "--accept-loss");
    }
    let updated = cluster.docker().run(&["service", "update", "--quiet", "--image", &new, "shop_web"]);
    expect_loss(&String::from_utf8_lossy(&updated.stderr), "--accept-loss");
    expect_loss(
        &Console::open(&cluster).post("set-image", &["name=shop/web", &format!("image={new}")]),
        "accept-loss",
    );
    let show = || join_words(&cluster.run_line("source show shop"));
    let shown = wait_until("the commit is refused", 120, show, |shown| shown.contains(LOSS));
    expect_loss(&shown, "wharf source deploy shop --accept-loss");
    let read_status = || join_words(&cluster.read_status("blog"));
    wait_until("the update has stopped", 120, read_status, |status| {
        status.contains("stays behind in volume blog_web_srv_db-1")
    });
    assert_eq!(list_tasks(), tasks);

    let planned = cluster.run_line(&format!("apply --plan --accept-loss -f {file}"));
    assert!(join_words(&planned).contains(LOSS) && !planned.contains("--accept-loss"), "{planned}");
    cluster.run_line("source deploy shop --accept-loss");
    let accepted = cluster.run_line(&format!("update blog/web --image {followed} --yes --accept-loss"));
    assert!(
        join_words(&accepted).contains("stays behind") && !accepted.contains("--accept-loss"),
        "{accepted}"
    );
    for stack in ["shop", "blog"] {
        cluster.wait_for_output(&format!("exec {stack}/web -- ls /srv"), &["other"]);
    }
}

#[test]
fn a_change_of_a_directory_that_was_uploaded_once_is_refused() {
    // With two agents on this machine, no node uses the directory in place.
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    fs::create_dir_all(cluster.path("site/www")).unwrap();
    for number in 0..2010 {
        cluster.write_file(&format!("site/www/{number}"), "");
    }
    let stack = create_stack("site", &image, "volumes: ['./www:/www:ro']");
    let apply = format!("apply --yes -f {}", cluster.write_file("site/compose.yaml", &stack));
    cluster.write_file("site/www/index.html", "1");
    assert!(join_words(&cluster.run_line(&apply)).contains("./www is uploaded once"));

    // A new checkout has other times, but the same files.
    cluster.write_file("site/www/index.html", "1");
    let unchanged = cluster.run_line(&apply);
    assert!(unchanged.contains("Nothing changes") && !unchanged.contains("reaches"), "{unchanged}");

    cluster.write_file("site/www/index.html", "2");
    cluster.expect_refusal(&apply, "./www has changed, but was uploaded only once");
    assert_eq!(cluster.run_line("exec site/web -- cat /www/index.html"), "1");

    // The remedy of the refusal.
    cluster.run_line("down site --yes");
    cluster.run_line("volume rm site_dir.www --yes");
    cluster.run_line(&apply);
    assert_eq!(cluster.run_line("exec site/web -- cat /www/index.html"), "2");

    cluster.write_file("site/compose.yaml", &stack.replace(":ro", ""));
    cluster.run_line(&apply);
    cluster.write_file("site/www/index.html", "3");
    cluster.expect_refusal(&apply, "./www has changed, but was uploaded only once");
    // The local copy of a database may change.
    cluster.write_file("site/www/PG_VERSION", "17");
    assert!(join_words(&cluster.run_line(&apply)).contains("No file of this machine reaches it"));
}

#[test]
fn an_apply_ends_while_a_removed_service_has_a_task_on_a_lost_node() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 2, ..Options::default() });
    let image = import_busybox(&cluster, "1");
    let declare = |name: &str, node: &str| {
        let deploy = format!("{{placement: {{constraints: [node.hostname=={node}]}}}}");
        format!("  {name}: {{image: '{image}', command: [sleep, '1000000'], init: true, deploy: {deploy}}}\n")
    };
    let rest = format!("name: shop\nservices:\n{}", declare("web", "a1"));
    let both = rest.clone() + &declare("worker", "a2");
    cluster.run_line(&format!("apply --yes -f {}", cluster.write_file("compose.yaml", &both)));
    cluster.kill_agent(1);
    let declare_down = || cluster.run(&["node", "down", "--yes", "a2"]).status.success();
    wait_until("the node is declared down", 60, declare_down, |is_done| *is_done);

    let apply = format!("apply --yes --timeout 60s -f {}", cluster.write_file("compose.yaml", &rest));
    let output = cluster.run(&Vec::from_iter(apply.split(' ')));
    let printed = join_words(&String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()));
    assert!(
        output.status.success() && printed.contains("except for tasks on a node that is down"),
        "{printed}"
    );
    // The record of the service stays until the node returns, and must not hold up later changes either.
    cluster.write_file("compose.yaml", &rest.replace("1000000", "2000000"));
    cluster.run_line(&apply);
}

//! Releases on a real cluster: each way back ends in the same state, and the client says what stays.

use serde_json::Value;
use std::{fs, path::Path};
use wharf_tests::{Cluster, GitServer, Options, busybox_rootfs, import_busybox, wait_until};

/// Settings of all servers. They shorten the waits, and have no `failure_action`.
const BASE: &str = "x-base: &base
  init: true
  restart: always
  stop_grace_period: 1s
  deploy: &deploy {update_config: {monitor: 2s}, rollback_config: {monitor: 1s}}
";

/// Waits until the releases of a stack have these outcomes, oldest first, and returns them.
#[track_caller]
fn wait_for_outcomes(cluster: &Cluster, stack: &str, outcomes: &[&str]) -> Vec<Value> {
    let read = || cluster.read_json(&["rollout", "history", stack]).as_array().cloned().unwrap_or_default();
    wait_until(&format!("the releases of {stack} are {outcomes:?}"), 120, read, |releases| {
        Vec::from_iter(releases.iter().filter_map(|release| release["outcome"].as_str())) == outcomes
    })
}

#[track_caller]
fn expect_words(text: &str, words: &[&str]) {
    for word in words {
        assert!(text.contains(word), "\"{word}\" is missing: {text}");
    }
}

/// Applies a stack whose release must fail, and returns what the client prints.
#[track_caller]
fn apply_failing(cluster: &Cluster, yaml: &str) -> String {
    let (code, text) = cluster.run_err(&["apply", "--yes", "-f", &cluster.write_file("failing.yaml", yaml)]);
    assert_eq!(code, 1, "{text}");
    text
}

#[test]
fn a_failed_release_is_taken_back_as_a_whole() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let images = ["1", "2"].map(|tag| import_busybox(&cluster, tag));
    check_converted_data(&cluster, &images);
    check_route_and_replicas(&cluster, &images[0]);
    check_slow_migration(&cluster, &images[0]);
    check_builds(&cluster, &images[0]);
}

/// One change gives the database another image, and lets `web` crash. It comes by `apply`, and as a commit.
/// Without a restore point, the database cannot return.
fn check_converted_data(cluster: &Cluster, [first, second]: &[String; 2]) {
    let write = |name: &str, db: &str, web: &str| {
        format!(
            "name: {name}\n{BASE}services:
  db:
    <<: *base
    image: '{db}'
    command: [sh, -c, 'date >>/data/rows; exec sleep 1h']
    volumes: ['data:/data']
    x-wharf-restore-point: false
  web: {{<<: *base, image: '{first}', command: [sh, -c, '{web}'], depends_on: [db]}}
volumes: {{data: }}
"
        )
    };
    cluster.apply(&write("manual", first, "sleep 1h"));
    let printed = apply_failing(cluster, &write("manual", second, "exit 3"));
    expect_words(&printed, &["is rolled back: service web", "exit code 3", "manual/db stays, because"]);

    let server = GitServer::start(cluster);
    let repository = server.create("pushed");
    repository.commit(&[("compose.yaml", &write("pushed", first, "sleep 1h"))]);
    let url = server.http_url("pushed");
    cluster.run_line(&format!("source add pushed {url} --token-file {} --interval 1s", server.token_file()));
    let commit = repository.commit(&[("compose.yaml", &write("pushed", second, "exit 3"))]);
    for stack in ["manual", "pushed"] {
        wait_for_outcomes(cluster, stack, &["good", "rolled back", "good"]);
        cluster.wait_for_output(&format!("exec {stack}/db cat /etc/version"), &["2\n"]);
        cluster.wait_for_running(&format!("{stack}/web"), 1, 60);
    }
    let history = cluster.run_line("rollout history pushed");
    expect_words(&history, &[&format!("commit {} by Ann", &commit[..7]), "pushed/db stays, because"]);
    cluster.wait_for_exit("status manual", 1, &["was taken back", "manual/db"]);
    cluster.run_line("source rm pushed");
}

fn check_route_and_replicas(cluster: &Cluster, image: &str) {
    let write = |port: u16, replicas: u32, command: &str| {
        format!(
            "name: site\n{BASE}services:
  web:
    <<: *base
    image: {image}
    command: {command}
    x-wharf-route: http://site.test:{port}
    deploy: {{<<: *deploy, replicas: {replicas}}}
"
        )
    };
    let url = "http://site.test/version";
    cluster.apply(&write(80, 1, "httpd -f -h /etc"));
    let printed = apply_failing(cluster, &write(8080, 3, "sh -c 'echo no port; exit 3'"));
    expect_words(&printed, &["is rolled back", "no port"]);
    assert_eq!(cluster.wait_for_route(0, url, &[]), "1\n");
    assert_eq!(cluster.service("site/web").desired, 1);
    expect_words(&cluster.run_line("rollout undo site"), &["rolled back already"]);

    // This release runs, but nothing listens at the port of its route.
    cluster.apply(&write(80, 1, "httpd -f -p 81 -h /etc"));
    let releases = wait_for_outcomes(cluster, "site", &["good", "rolled back", "good", "good"]);
    let undo = format!("rollout undo site --to {}", releases[2]["number"]);
    let visit = || {
        let answer = cluster.fetch_route(0, url, &["--max-time", "3"]);
        (answer, cluster.read_status("site"))
    };
    let (_, status) =
        wait_until("the problem has the undo", 150, visit, |(_, status)| status.contains(&undo));
    expect_words(&status, &[&format!("release {}", releases[3]["number"])]);
    expect_words(&cluster.run_line(&undo), &["Returning to release", "site/web"]);
    assert_eq!(cluster.wait_for_route(0, url, &[]), "1\n");
}

/// The migration fails after the monitoring period.
fn check_slow_migration(cluster: &Cluster, image: &str) {
    let write = |version: u32, script: &str| {
        format!(
            "name: slow\n{BASE}services:
  migrate: {{<<: *base, image: '{image}', restart: 'no', command: [sh, -c, '{script}']}}
  web:
    <<: *base
    image: {image}
    command: [sleep, 1h]
    environment: {{V: '{version}'}}
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
"
        )
    };
    cluster.apply(&write(1, "true"));
    let running = cluster.wait_for_running("slow/web", 1, 60).remove(0);
    let printed = apply_failing(cluster, &write(2, "sleep 5; echo no such column; exit 1"));
    expect_words(&printed, &["is rolled back: service migrate", "no such column"]);
    assert!(!printed.contains("wharf restart"), "{printed}");
    assert_eq!(cluster.wait_for_running("slow/web", 1, 60)[0].id, running.id);
}

/// Both services are builds of the project, and write one volume.
fn check_builds(cluster: &Cluster, image: &str) {
    let registry = cluster.registry_address();
    fs::create_dir(cluster.path("code")).expect("create a directory");
    cluster.write_file("code/Dockerfile", &format!("FROM {image}\nCOPY version /version\n"));
    let apply = |key: &str, options: &[&str]| {
        let keys =
            format!("<<: *base, build: ./code, volumes: ['media:/media'], environment: {{KEY: {key}}}");
        let yaml = format!(
            "name: shop\n{BASE}services:
  worker: {{{keys}, image: '{registry}/shop-worker', command: [sleep, 1h]}}
  web: {{{keys}, image: '{registry}/shop-web', command: [sh, -c, 'grep crash /version || sleep 1h; exit 3']}}
volumes: {{media: }}
"
        );
        let file = cluster.write_file("shop.yaml", &yaml);
        let output = cluster.run(&[&["apply", "--yes", "-f", file.as_str()][..], options].concat());
        (
            output.status.success(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    };
    let build = |version: &str| {
        cluster.write_file("code/version", version);
        apply("one", &["--build"])
    };
    let expect_version = |version: &str| {
        for service in ["web", "worker"] {
            cluster.wait_for_output(&format!("exec shop/{service} cat /version"), &[version]);
        }
    };
    let (has_succeeded, printed) = build("first");
    assert!(has_succeeded, "{printed}");
    let (has_succeeded, printed) = build("crash");
    assert!(!has_succeeded && printed.contains("wharf apply --build"), "{printed}");
    expect_version("first");

    // A finished release returns as a whole.
    let (has_succeeded, printed) = build("second");
    assert!(has_succeeded, "{printed}");
    expect_version("second");
    expect_words(&cluster.run_line("rollout undo shop"), &["shop/web", "shop/worker"]);
    expect_version("first");
    wait_for_outcomes(cluster, "shop", &["good", "rolled back", "good", "undone", "good"]);
    expect_words(&cluster.run_line("rollout history shop/web"), &["rolled back", "undone"]);

    // The tags still name the undone builds.
    let (has_succeeded, printed) = apply("two", &[]);
    assert!(has_succeeded && printed.contains("was rolled back"), "{printed}");
    expect_version("first");

    let undone = cluster.run(&["rollout", "undo", "shop/web"]);
    let printed = String::from_utf8_lossy(&undone.stderr);
    assert!(undone.status.success() && printed.contains("has also changed shop/worker"), "{printed}");
}

#[test]
fn apply_does_not_give_up_a_job_that_the_cluster_retries() {
    let agent_disk_size = Some(200 << 20);
    let cluster =
        Cluster::start_with(Options { controllers: 1, agents: 1, agent_disk_size, ..Options::default() });
    let rootfs = tempfile::tempdir().unwrap();
    busybox_rootfs(rootfs.path());
    fs::File::create(rootfs.path().join("large")).unwrap().set_len(80 << 20).unwrap();
    let image = format!("{}/large:1", cluster.registry_address());
    cluster.run_ok(&["image", "import", rootfs.path().to_str().unwrap(), &image]);
    // The disk is not full, but the image does not fit.
    let filler = Path::new(&cluster.path("a1")).join("filler");
    fs::write(&filler, vec![7; 130 << 20]).unwrap();

    let job = "restart: 'no', command: [echo, migrated], deploy: {mode: replicated-job}";
    let file = cluster
        .write_file("full.yaml", &format!("name: full\nservices:\n  job: {{image: '{image}', {job}}}\n"));
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &file]);
    wait_until(
        "a task has failed",
        120,
        || cluster.all_tasks("full/job"),
        |tasks| tasks.iter().any(|task| task.state == "failed"),
    );
    let (_, printed) = cluster.run_err(&["apply", "--yes", "--timeout", "5s", "-f", &file]);
    assert!(printed.contains("not all tasks run") && !printed.contains("wharf restart"), "{printed}");

    fs::remove_file(filler).unwrap();
    wait_for_outcomes(&cluster, "full", &["good"]);
    cluster.wait_for_output("logs full/job", &["migrated"]);
}

//! One cluster with a healthy stack, which must cause no message, and a broken stack, whose printed remedies
//! must help.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    process::Command,
    time::{Duration, Instant},
};

use serde_json::Value;
use wharf_tests::{Cluster, GitServer, Ntfy, Options, import_busybox, wait_for, wait_until};

/// Time after which a route without tasks would have been reported.
const ROUTE_DELAY: Duration = Duration::from_secs(85);

const BASE: &str = r#"
x-base: &base
  image: IMAGE
  stop_signal: SIGKILL
  command: [sh, -c, "echo hello >/tmp/index.html; exec httpd -f -h /tmp"]
  deploy: &deploy
    placement: { constraints: [node.hostname == a1] }
"#;

const HEALTHY: &str = r#"name: shop
services:
  web:
    <<: *base
    x-wharf-route: http://shop.test:80
    deploy: { replicas: 2, update_config: { order: start-first } }
  wiki:
    <<: *base
    x-wharf-route: http://wiki.test:80
    deploy: { <<: *deploy, x-wharf-scale: { min: 0, cooldown: 2s } }
  db:
    <<: *base
    volumes: [data:/data]
  often:
    <<: *base
    command: [sleep, "5"]
    deploy: { <<: *deploy, x-wharf-schedule: "@every 15s" }
  report:
    <<: *base
    deploy: { x-wharf-schedule: "@yearly", placement: { constraints: [node.hostname == a2] } }
volumes:
  data:
    x-wharf-backup: { repository: REPOSITORY, secrets: { password: key }, schedule: "@every 2m" }
secrets:
  key: { file: ./key.txt }
"#;

/// More features, for the upgraded cluster.
const CHANGING: &str = r#"name: shop-office
services:
  migrate:
    <<: *base
    command: ["true"]
    environment: [RELEASE=NUMBER]
  api:
    <<: *base
    environment: [RELEASE=NUMBER]
    depends_on: { migrate: { condition: service_completed_successfully } }
    healthcheck: { test: [CMD, test, -e, /tmp/index.html], interval: 1h, start_period: 1h, start_interval: 1s }
    ports: ["8098:80"]
    secrets: [key]
    volumes: ["./key.txt:/key.txt:ro"]
    x-wharf-route: api.test:80
    deploy: { replicas: 2, x-wharf-canary: { auto_promote: false }, update_config: { monitor: 1s } }
  notes:
    <<: *base
    volumes: [notes:/notes]
    deploy: { update_config: { monitor: 1s } }
  watcher:
    <<: *base
    x-wharf-update: { follow: "^1", interval: 2s }
    deploy: { mode: global, update_config: { monitor: 1s } }
  convert:
    <<: *base
    command: ["true"]
    deploy: { x-wharf-parameters: [FILE] }
volumes:
  notes:
    x-wharf-backup: { repository: REPOSITORY-office, secrets: { password: key } }
secrets:
  key: { file: ./key.txt }
"#;

const BROKEN: &str = r#"name: bad
services:
  loop:
    <<: *base
    command: [sh, -c, "echo no settings; exit 3"]
    restart: always
  api:
    <<: *base
    command: [sh, -c, 'test -n "$$BAD" && echo new version && exit 1; echo old version; touch /tmp/up; exec sleep 1000000']
    healthcheck: { test: [CMD, test, -e, /tmp/up], interval: 1h, start_period: 1h, start_interval: 1s }
    deploy: { <<: *deploy, restart_policy: { condition: none }, update_config: { order: start-first, failure_action: pause } }
  site:
    <<: *base
    x-wharf-route: [http://site.test:80, old.test:80]
"#;

fn complete_stack(cluster: &Cluster, stack: &str, image: &str) -> String {
    format!("{BASE}{stack}").replace("IMAGE", image).replace("REPOSITORY", &cluster.path("backups"))
}

fn apply(cluster: &Cluster, stack: &str, image: &str) {
    let text = complete_stack(cluster, stack, image);
    cluster.run_ok(&["apply", "--yes", "--detach", "-f", &cluster.write_file("stack.yaml", &text)]);
}

/// Waits for a problem whose id begins with `id`, and whose JSON contains `text`.
pub(crate) fn wait_for_problem(cluster: &Cluster, id: &str, text: &str) -> Value {
    let is_wanted = |problem: &Value| has_id(problem, id) && problem.to_string().contains(text);
    let what = format!("{id} is listed with {text}");
    let problems = wait_until(&what, 150, || cluster.list_problems(), |all| all.iter().any(is_wanted));
    problems.into_iter().find(is_wanted).unwrap_or_default()
}

fn has_id(problem: &Value, start: &str) -> bool {
    problem["id"].as_str().is_some_and(|id| id.starts_with(start))
}

pub(crate) fn wait_for_end(cluster: &Cluster, id: &str) {
    let has_ended = |all: &Vec<Value>| !all.iter().any(|problem| has_id(problem, id));
    wait_until(&format!("{id} ends"), 120, || cluster.list_problems(), has_ended);
}

/// Runs the remedy that begins like this, as it is printed. Returns its output.
pub(crate) fn run_remedy(cluster: &Cluster, problem: &Value, start: &str) -> String {
    let mut commands =
        problem["remedies"].as_array().into_iter().flatten().filter_map(|remedy| remedy["command"].as_str());
    let command = commands.find(|command| command.starts_with(start)).unwrap_or_else(|| panic!("{problem}"));
    cluster.run_line(&command.trim_start_matches("wharf ").replace('\'', ""))
}

/// Adds a certificate for old.test that expires in a minute.
fn add_short_certificate(cluster: &Cluster) {
    let settings = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nserial=serial\nnew_certs_dir=.\ndefault_md=sha256\n\
                    policy=names\ncopy_extensions=copy\n[names]\nCN=supplied\n";
    for (name, text) in [("ca.cnf", settings), ("index", ""), ("serial", "01\n")] {
        cluster.write_file(name, text);
    }
    let end = (jiff::Timestamp::now() + Duration::from_secs(60)).strftime("%Y%m%d%H%M%SZ");
    for line in [
        "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout old.key -subj /CN=old.test \
         -addext subjectAltName=DNS:old.test -out old.csr",
        &format!(
            "ca -batch -notext -config ca.cnf -selfsign -keyfile old.key -in old.csr -out old.pem -enddate {end}"
        ),
    ] {
        let output = Command::new("openssl").args(line.split(' ')).current_dir(cluster.path("")).output();
        assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    }
    cluster.run_line(&format!(
        "certificate add --cert {} --key {}",
        cluster.path("old.pem"),
        cluster.path("old.key")
    ));
}

#[test]
fn ordinary_work_causes_no_message_and_remedies_help_as_they_are_printed() {
    let controller_args = ["--max-level", "9"].map(str::to_owned).into();
    let mut cluster =
        Cluster::start_with(Options { controllers: 1, agents: 2, controller_args, ..Options::default() });
    let image = import_busybox(&cluster, "1.0");
    let ntfy = Ntfy::start(&cluster);
    // The nodes use the disk of this machine, which may really be filling up.
    cluster.run_line("notify silence disk-filling");
    cluster.run_ok(&["notify", "add", "ops", &ntfy.url("ops")]);
    cluster.write_file("key.txt", "secret");
    fs::create_dir(cluster.path("backups")).expect("a directory can be created");
    apply(&cluster, HEALTHY, &image);
    cluster.wait_for_running("shop/web", 2, 120);
    cluster.wait_for_running("shop/db", 1, 120);
    drain_and_upgrade(&mut cluster);
    let read_wiki = || cluster.run_line("get services shop/wiki");
    wait_until("the wiki sleeps", 120, read_wiki, |table| table.contains("asleep"));
    let asleep = Instant::now();

    add_short_certificate(&cluster);
    apply(&cluster, BROKEN, &image);
    cluster.run_line("update shop/web --env VERSION=2 --yes");
    cluster.run_line("volume backup shop_data");
    let _server = use_other_features(&cluster, &image);
    check_logs(&cluster, &ntfy);
    check_hanging_site(&cluster);
    let expired = wait_for_problem(&cluster, "certificate-failing:bad/old.test", "has expired");
    cluster.wait_for_output("get certificates", &["The certificate for old.test has expired"]);
    run_remedy(&cluster, &expired, "wharf certificate rm");
    wait_for_end(&cluster, "certificate-failing");

    wait_for("a route without tasks would be reported", 120, || {
        (asleep.elapsed() > ROUTE_DELAY).then_some(())
    });
    assert_eq!(cluster.wait_for_route(0, "http://wiki.test/", &[]), "hello\n");
    for message in &ntfy.messages("ops")[1..] {
        let mut ids = message.message.lines().filter(|line| line.starts_with("Problem "));
        assert!(ids.all(|line| line.contains(":bad/")) && !message.message.contains("shop"), "{message:?}");
    }
}

/// An upgrade restarts each program, and raises the feature level.
fn drain_and_upgrade(cluster: &mut Cluster) {
    cluster.run_line("restart shop/report --detach");
    cluster.wait_for_running("shop/report", 1, 120);
    let drained = cluster.run(&["node", "drain", "a2"]);
    assert!(String::from_utf8_lossy(&drained.stderr).contains("stops shop/report.1"), "{drained:?}");
    assert_eq!(wait_for_problem(cluster, "job-failed:shop/report", "drained")["planned"], "drain");
    cluster.kill_agent(1);
    cluster.start_agent(1);
    cluster.stop_controller(0);
    cluster.set_controller_args(&[]);
    cluster.start_controller(0);
    let read = || cluster.read_json(&["get", "controllers"])[0].clone();
    wait_until("the level rises", 60, read, |first| first["cluster_level"] == first["level"]);
    cluster.wait_for_running("shop/web", 2, 120);
    cluster.run_line("node activate a2");
}

/// Uses a repository, a migration, a canary, runs, copies of a volume, and a new image.
fn use_other_features(cluster: &Cluster, image: &str) -> GitServer {
    let server = GitServer::start(cluster);
    let file = format!("services: {{web: {{image: '{image}', command: [sleep, 1h], stop_signal: SIGKILL}}}}");
    server.create("shop-blog").commit(&[("compose.yaml", &file)]);
    let url = server.http_url("shop-blog");
    let token = server.token_file();
    cluster.run_line(&format!("source add shop-blog {url} --token-file {token} --detach"));
    fs::create_dir(cluster.path("backups-office")).expect("a directory can be created");
    for number in ["1", "2"] {
        cluster.apply(&complete_stack(cluster, &CHANGING.replace("NUMBER", number), image));
    }
    cluster.run_line("rollout promote shop-office/api");
    cluster.run_line("job start shop-office/convert FILE=a");
    cluster.run_line(&format!("run --rm {image} true"));
    cluster.run_line(&format!("registry set {} --cache", cluster.registry_address()));
    cluster.docker().run_ok(&["run", "--rm", image, "true"]);
    let other_node = if cluster.running_tasks("shop-office/notes")[0].node == "a1" { "a2" } else { "a1" };
    for line in [
        "volume backup shop-office_notes",
        &format!("volume move shop-office_notes --to {other_node}"),
        "volume restore shop-office_notes --backup latest --yes",
        "scale shop-office/api=0",
        "scale shop-office/api=1",
    ] {
        cluster.run_line(line);
    }
    import_busybox(cluster, "1.1");
    let read = || cluster.run_line("get services shop-office/watcher");
    wait_until("the new image comes", 120, read, |table| table.contains("busybox:1.1"));
    cluster.wait_for_running("shop-blog/web", 1, 120);
    server
}

/// The name of a slot means the waiting task in a crash loop, and the old version after a failed update.
fn check_logs(cluster: &Cluster, ntfy: &Ntfy) {
    cluster.wait_for_running("bad/api", 1, 120);
    cluster.run_line("update bad/api --env BAD=1 --yes --detach");
    let failing = wait_for_problem(cluster, "service-failing:bad/loop", r#""details":["no settings"]"#);
    assert!(run_remedy(cluster, &failing, "wharf logs").contains("no settings"));
    ntfy.wait_for_problem("ops", "service-failing:bad/loop");
    cluster.run_line("scale bad/loop=0 --detach");
    let stopped = wait_for_problem(cluster, "update-stopped:bad/api", r#""details":["new version"]"#);
    assert!(run_remedy(cluster, &stopped, "wharf logs").contains("new version"));
    run_remedy(cluster, &stopped, "wharf rollout undo");
    wait_for_end(cluster, "update-stopped");
}

/// The kernel still accepts the connections of a stopped server.
fn check_hanging_site(cluster: &Cluster) {
    cluster.wait_for_route(0, "http://site.test/", &[]);
    cluster.run_line("kill -s STOP bad/site");
    let visit = || {
        let result = cluster.fetch_route(0, "http://site.test/", &["--max-time", "3"]);
        (result, cluster.list_problems().into_iter().find(|problem| has_id(problem, "route-errors:bad/")))
    };
    let problem =
        wait_until("the site is a problem", 180, visit, |(_, found)| found.is_some()).1.unwrap_or_default();
    assert!(
        problem["severity"] == "critical" && problem["title"].to_string().contains("site.test"),
        "{problem}"
    );
    assert!(!problem.to_string().contains("rollout undo"), "it has had no update: {problem}");
    run_remedy(cluster, &problem, "wharf restart");
    let visit = || (cluster.fetch_route(0, "http://site.test/", &[]).ok(), cluster.list_problems());
    wait_until("it ends", 120, visit, |(_, all)| !all.iter().any(|problem| has_id(problem, "route-errors")));
}

#[test]
fn a_paused_task_and_a_boot_after_which_no_container_starts_are_not_all_right() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let (held, broken) = (cluster.path("held"), cluster.path("broken"));
    let script = format!(
        r#"#!/bin/sh
case " $* " in *" create "*)
    while test -e {held}; do sleep 0.2; done
    test -e {broken} && exit 1
esac
exec /usr/sbin/runc "$@"
"#
    );
    let runtime = cluster.write_file("runtime", &script);
    fs::set_permissions(&runtime, fs::Permissions::from_mode(0o755)).expect("the mode can be set");
    cluster.kill_agent(0);
    cluster.set_agent_args(&["--runtime", &format!("own={runtime}"), "--default-runtime", "own"]);
    cluster.start_agent(0);
    cluster.wait_until_nodes_are_ready();
    cluster.apply(&wharf_tests::stack::sleeper(&import_busybox(&cluster, "1"), 1));

    cluster.run_line("pause idle/sleeper");
    cluster.wait_for_output("status", &["nothing has failed, but tasks are paused"]);
    let notice = cluster.read_json(&["status"])["notices"][0].take();
    run_remedy(&cluster, &notice, "wharf unpause idle/sleeper.1");
    cluster.wait_for_output("status", &["everything is all right"]);

    cluster.cut_power(0);
    for file in [&held, &broken] {
        fs::write(file, "").expect("a file can be written");
    }
    cluster.restore_power(0);
    cluster.wait_for_output("status", &["but tasks still start after a boot", "idle/sleeper"]);
    fs::remove_file(&held).expect("the file exists");
    wait_for_problem(&cluster, "service-failing:idle/sleeper", "runtime failed");
}

//! What is around the containers: other programs that use them, their own files, and their connections.

use super::server::{SHOP, Server};
use std::{fs, path::Path, process::Command};
use wharf_tests::{Engine, Process, wait_for, wait_until};

/// Writes all kinds of own files, and changes and deletes files of the image.
const WRITE_IN_DOCKER: &str = r#"set -e
mkdir -p /var/lib/app/old /app/__pycache__
echo compiled >/app/__pycache__/a.pyc
echo order >/var/lib/app/app.db; chown 70:71 /var/lib/app/app.db; chmod 640 /var/lib/app/app.db
ln /var/lib/app/app.db /var/lib/app/hard; ln -s app.db /var/lib/app/soft; echo gone >/var/lib/app/old/file
echo odd >"/var/lib/app/$(printf 'a\377')"
chmod 750 /var/lib/app; echo key >/secret.key; echo '# changed' >>/cgi-bin/add; rm /bin/vi"#;
const WRITE_ON_WHARF: &str = r"set -e
echo more >>/var/lib/app/app.db; rm -r /var/lib/app/old /bin/awk /secret.key
mkdir /secret.key; echo new >/secret.key/new; chown 5:6 /secret.key/new";
const DESCRIBE: &str = r"ls /bin | md5sum; tail -n 1 /cgi-bin/add
for file in $(find /app /var/lib/app /secret.key | sort); do
    if [ -d $file ]; then stat -c '%n %u %g %a' $file; else echo $(stat -c '%n %u %g %a %h %Y' $file) $(cat $file); fi
done | tr -c ' -~\n' '?'";

#[test]
fn own_files_move_both_ways_with_the_classic_store() {
    check_own_files(Engine::Debian13, /* prunes */ false);
}

#[test]
fn own_files_move_both_ways_with_containerds_store() {
    check_own_files(Engine::ContainerdStore, /* prunes */ false);
}

#[test]
fn own_files_return_to_a_pruned_container_of_debian_12() {
    check_own_files(Engine::Debian12, /* prunes */ true);
}

fn check_own_files(engine: Engine, prunes: bool) {
    let server = Server::start(engine);
    let writer = server.start_shop(SHOP);
    let in_docker = |script: &str| server.dockerds[0].run_ok(&["exec", "shop-web-1", "sh", "-c", script]);
    let on_wharf = |script: &str| server.cluster.run_ok(&["exec", "shop/web", "--", "sh", "-c", script]);
    in_docker(WRITE_IN_DOCKER);
    let before = in_docker(DESCRIBE);
    assert!(before.contains("/var/lib/app/app.db 70 71 640 2 "), "{before}");

    let printed =
        server.expect("adopt --yes", 0, &["outside of its volumes", "/var/lib/app (", "/secret.key ("]);
    assert!(!printed.contains("pycache"), "{printed}");
    assert_eq!(on_wharf(DESCRIBE), before);
    on_wharf(WRITE_ON_WHARF);
    let after = on_wharf(DESCRIBE);
    // The files pass to another task.
    server.expect("restart shop/web", 0, &[]);
    assert_eq!(on_wharf(DESCRIBE), after);

    if prunes {
        server.dockerds[0].run_line("container prune --force");
    }
    server.expect(
        "adopt --undo --yes",
        0,
        &["shop-web-1 gets the files that shop/web has", "/var/lib/app ("],
    );
    assert_eq!(in_docker(DESCRIBE), after);
    server.expect_shop_in_docker(&writer);
    let id = server.dockerds[0].run_line("ps --quiet --no-trunc");
    let metadata = server.cluster.path(&format!("dockerd-a1/data/containers/{}", id.trim()));
    let mut entries = fs::read_dir(metadata).expect("read a directory").flatten();
    assert_eq!(
        entries.any(|entry| entry.path().join("files.tar").exists()),
        !prunes,
        "Docker's former files stay"
    );
}

#[test]
fn the_way_back_names_and_keeps_the_files_that_an_update_has_dropped() {
    let server = Server::start(Engine::Debian13);
    server.up("shop", SHOP);
    let in_docker = |script: &str| server.dockerds[0].run_ok(&["exec", "shop-web-1", "sh", "-c", script]);
    let fresh = in_docker("ls /bin; cat /cgi-bin/add");
    in_docker(WRITE_IN_DOCKER);
    server.expect("adopt --yes", 0, &["shop: adopted"]);
    server.write(
        "shop/compose.yaml",
        &SHOP.replace("restart: always", "restart: always\n    environment: [A=1]"),
    );
    let (code, printed) = server.run_in("shop", "apply --yes");
    assert!(code != 0 && printed.contains("its files in /var/lib/app are deleted"), "{printed}");
    let (code, printed) = server.run_in("shop", "apply --yes --accept-loss");
    assert_eq!(code, 0, "{printed}");

    server.expect("adopt --undo --yes", 0, &["shop-web-1 loses its files", "/var/lib/app", "before-wharf"]);
    assert_eq!(in_docker("ls /bin; cat /cgi-bin/add; test ! -e /secret.key"), fresh);
    let directory = server.cluster.path("dockerd-a1/data/containers");
    let script = "tar -xOf */before-wharf-*/files.tar secret.key";
    let kept = Command::new("sh").args(["-c", script]).current_dir(directory).output().expect("run tar");
    assert_eq!(kept.stdout, b"key\n", "{kept:?}");
}

#[test]
fn own_files_outlast_a_failed_health_check_and_a_rollback_and_are_otherwise_set_aside() {
    let server = Server::start(Engine::Debian13);
    let check = "[CMD-SHELL, 'test -z $$BROKEN && test ! -e /dev/sick'], retries: 2";
    let text = SHOP.replace("[CMD, test, -e, /bin/ledger]", check);
    server.up("shop", &text);
    server.dockerds[0].run_ok(&["exec", "shop-web-1", "sh", "-c", "echo old >/rows"]);
    server.expect("adopt --yes", 0, &["shop: adopted"]);
    let on_wharf = |script: &str| server.cluster.run_ok(&["exec", "shop/web", "--", "sh", "-c", script]);
    let find_task = || server.cluster.wait_for_running("shop/web", 1, 90)[0].id.clone();
    let apply = |variable: &str| {
        let settings = format!(
            "restart: always\n    environment: [{variable}]\n    deploy: {{update_config: {{failure_action: rollback}}}}"
        );
        server.write("shop/compose.yaml", &text.replace("restart: always", &settings));
        server.run_in("shop", "apply --yes --accept-loss")
    };

    let first = find_task();
    on_wharf("echo new >>/rows; touch /dev/sick");
    wait_for("the unhealthy task is replaced", 90, || (find_task() != first).then_some(()));
    assert_eq!(on_wharf("cat /rows").trim(), "old\nnew");

    let (code, printed) = apply("BROKEN=1");
    assert_ne!(code, 0, "{printed}");
    let read = || server.cluster.run(&["exec", "shop/web", "--", "cat", "/rows"]).stdout;
    wait_for("the rollback returns the files", 90, || (read() == b"old\nnew\n").then_some(()));

    // They are guarded again.
    server.expect("rm service shop/web", 2, &["the files of shop/web in /rows are deleted"]);

    // A damaged note neither loses the files nor holds up the task.
    let holders = server.cluster.agent_dirs(0).1.join("adopted-files/holders");
    for note in fs::read_dir(holders).expect("read a directory").flatten() {
        fs::write(note.path(), "{").expect("damage a note");
    }
    server.expect("restart shop/web", 0, &[]);
    assert_eq!(read(), b"old\nnew\n");

    let (code, printed) = apply("A=1");
    assert_eq!(code, 0, "{printed}");
    wait_for("the notice", 30, || server.run_in(".", "status").1.contains("files.tar").then_some(()));
    let directory = server.cluster.agent_dirs(0).1.join("adopted-files/kept");
    let script = "tar -xOf shop_web.1-*/files.tar rows";
    let kept = Command::new("sh").args(["-c", script]).current_dir(directory).output().expect("run tar");
    assert_eq!(kept.stdout, b"old\nnew\n", "{kept:?}");
}

#[test]
fn the_printed_steps_move_own_files_into_a_volume() {
    let server = Server::start(Engine::Debian13);
    server.up("shop", SHOP);
    let script = format!("{WRITE_IN_DOCKER}; chown 70:71 /var/lib/app");
    server.dockerds[0].run_ok(&["exec", "shop-web-1", "sh", "-c", &script]);
    server.expect("adopt --yes", 0, &["shop: adopted"]);
    for line in ["down shop", "rm service shop/web"] {
        server.expect(line, 2, &["the files of shop/web in /var/lib/app are deleted"]);
    }

    server.write(
        "shop/compose.yaml",
        &SHOP.replace("restart: always", "restart: always\n    environment: [A=1]"),
    );
    let printed = Vec::from_iter(server.run_in("shop", "apply --yes").1.split_whitespace()).join(" ");
    let advice = printed.split("its files in /var/lib/app are deleted").nth(1).unwrap_or_default();
    let mut quoted = advice.split('`').skip(1).step_by(2);
    // The way for a single file comes first, because the steps for a directory begin with a pause.
    assert_eq!(quoted.next(), Some("wharf cp shop/web:/var/lib/app ."), "{printed}");
    let quoted = Vec::from_iter(quoted.take(5));
    assert_eq!(quoted.len(), 5, "{printed}");
    for command in &quoted[..4] {
        server.expect(command.trim_start_matches("wharf "), 0, &[]);
    }
    let text = SHOP.replace("[data:/data]", &format!("[data:/data, {}]", quoted[4]));
    server.write("shop/compose.yaml", &text.replace("{data: {}}", "{data: {}, web-var-lib-app: {}}"));
    let (code, printed) = server.run_in("shop", "apply --yes --accept-loss");
    assert_eq!(code, 0, "{printed}");
    let script = "cd /var/lib/app; stat -c '%u %g %a' . app.db; cat app.db";
    let found = server.cluster.run_ok(&["exec", "shop/web", "--", "sh", "-c", script]);
    assert_eq!(found.trim(), "70 71 750\n70 71 640\norder");
}

#[test]
fn a_second_adoption_keeps_the_files_although_another_stack_has_the_image() {
    let server = Server::start(Engine::Debian13);
    let text = "services: {web: {image: 'ledger:1', init: true, volumes: [./data:/data]}}\n";
    server.up("shop", text);
    server.up("blog", text);
    server.expect("adopt --yes", 0, &["shop: adopted", "blog: adopted"]);
    server.expect("adopt --undo shop --yes", 0, &[]);
    server.expect("adopt --finish --yes", 0, &["blog: finished"]);
    let printed = server.expect("adopt shop --plan", 0, &["keeps its files"]);
    assert!(!printed.contains("adopted-") && !printed.contains("may convert"), "{printed}");
    assert!(!printed.contains("restore point"), "{printed}");
}

#[test]
fn a_second_adoption_does_not_offer_the_volume_of_the_first() {
    let server = Server::start(Engine::Debian13);
    server.up("shop", SHOP);
    server.expect("adopt --yes", 0, &["shop: adopted"]);
    server.expect("adopt --undo shop --yes", 0, &[]);
    server.cluster.wait_for_output("volume ls --deleted", &["shop_data"]);
    let printed = server.expect("adopt shop --plan", 0, &["copies the volume shop_data"]);
    assert!(!printed.contains("undelete") && !printed.contains("restore point"), "{printed}");
}

#[test]
fn an_attached_compose_is_refused_and_the_names_are_taken_at_the_stop() {
    let server = Server::start(Engine::Debian13);
    // `slow` ignores its signal, and stops last. `side` has no network that could be blocked.
    let text = "services:
  web: {image: 'ledger:1', depends_on: [slow], volumes: [./data:/data]}
  side: {image: 'ledger:1', command: [sleep, '9999'], init: true, network_mode: 'service:web'}
  slow: {image: 'ledger:1', stop_signal: SIGWINCH, stop_grace_period: 8s}
";
    server.write("shop/compose.yaml", text);
    let mut compose = server.dockerds[0].client_command("docker-compose");
    compose.arg("up").current_dir(server.cluster.path("shop"));
    let mut attached = Process::spawn(compose, Path::new(&server.cluster.path("compose.log")));
    let count = || server.dockerds[0].run_line("ps --quiet").lines().count();
    wait_for("the containers run", 60, || (count() == 3).then_some(()));
    let process = format!("the process {} (docker-compose)", attached.pid());
    server.expect("adopt shop --yes", 1, &[&process, "docker compose up --detach", "nothing was changed"]);
    attached.kill();

    let mut client = server.spawn(".", "adopt shop --yes");
    let find_placeholder = || {
        let names =
            server.dockerds[0].run_line("ps --all --filter label=wharf.holds-volumes --format {{.Names}}");
        names.contains("shop-web-1").then_some(())
    };
    wait_for("the name is taken", 90, find_placeholder);
    assert_eq!(count(), 1, "slow is still stopping");
    assert_eq!(wait_for("the command ends", 120, || client.exit_code()), 0, "{}", client.output());
    assert!(!client.output().contains("may be able to start"), "{}", client.output());
    assert!(!server.dockerds[0].describe().contains("panic"), "{}", server.dockerds[0].describe());
    assert!(!server.compose("shop", "up --detach").status.success());
    assert_eq!(count(), 0);
}

#[test]
fn other_users_of_adopted_data_are_a_problem_and_leave_a_notice() {
    let server = Server::start(Engine::Debian13);
    server.up("shop", &SHOP.replace("[data:/data]", "[data:/data, ./data:/data-bound]"));
    server.expect("adopt --yes", 0, &["shop: adopted", "volumes now get old data"]);
    let (dockerd, directory) = (&server.dockerds[0], server.cluster.path("shop/data"));
    let read_status = || {
        let output = server.cluster.run(&["status"]);
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };

    dockerd.run_line(&format!("run --detach --name importer -v {directory}:/in ledger:1"));
    let problem = wait_for("the writer is a problem", 30, || server.find_problem("docker-revived"));
    assert!(
        problem["reason"].to_string().contains(&format!("importer uses {directory} of shop")),
        "{problem}"
    );
    dockerd.run_line("rm --force importer");
    wait_for("the problem ends", 30, || server.find_problem("docker-revived").is_none().then_some(()));

    dockerd.run_line(&format!("run --rm --name reader -v {directory}:/in:ro ledger:1 true"));
    dockerd.run_line("run --rm -v shop_data:/data:ro ledger:1 true");
    let find_notice =
        || Some(read_status()).filter(|status| status.contains("has mounted the volume shop_data"));
    let status = wait_for("the backup leaves a notice", 30, find_notice);
    assert!(status.contains("importer has mounted") && !status.contains("reader"), "{status}");
    server.expect("adopt shop", 0, &["adopted already"]);
    wait_for("the notice ends", 30, || (!read_status().contains("has mounted")).then_some(()));
}

#[test]
fn a_user_of_adopted_data_leaves_a_notice_although_the_agent_has_missed_its_start() {
    let mut server = Server::start(Engine::Debian13);
    server.up("shop", &SHOP.replace("[data:/data]", "[data:/data, ./data:/data-bound]"));
    server.expect("adopt --yes", 0, &["shop: adopted"]);
    let directory = server.cluster.path("shop/data");
    server.cluster.kill_agent(0);
    server.dockerds[0].run_line(&format!("run --detach --name importer -v {directory}:/in ledger:1"));
    server.cluster.start_agent(0);
    wait_for("the writer is a problem", 30, || server.find_problem("docker-revived"));
    server.dockerds[0].run_line("rm --force importer");
    server.cluster.wait_for_exit("status", 0, &[&format!("importer has mounted {directory}")]);
}

#[test]
fn the_way_back_awaits_another_writer_while_the_stack_still_serves() {
    let server = Server::start(Engine::Debian13);
    let writer = server.start_shop(SHOP);
    server.expect("adopt --yes", 0, &["shop: adopted"]);
    server.dockerds[0].run_line("run --detach --name importer -v shop_data:/in ledger:1");
    let mut client = server.spawn(".", "adopt --undo shop --yes");
    let has_noticed =
        |output: &String| output.contains("container importer") || output.contains("shop/web: remov");
    let output = wait_until("the command meets the container", 60, || client.output(), has_noticed);
    assert!(output.contains("waiting for the end of container importer"), "{output}");
    writer.check(|| server.read(0, 8000, "/data/log"));

    server.dockerds[0].run_line("rm --force importer");
    assert_eq!(wait_for("the command ends", 120, || client.exit_code()), 0, "{}", client.output());
    server.expect_shop_in_docker(&writer);
}

#[test]
fn the_refusal_of_another_user_does_not_advise_the_removal_of_live_data() {
    let server = Server::start(Engine::Debian13);
    server.up("shop", SHOP);
    server.expect("adopt --yes", 0, &["shop: adopted"]);
    server.dockerds[0].run_line("run --detach --name importer -v shop_data:/in ledger:1");
    let printed = server.expect("adopt importer --yes", 1, &["shop_data with the data of shop/web"]);
    assert!(!printed.contains("volume rm"), "{printed}");
}

/// Returns a service that keeps a connection open.
fn create_client(server: &str, port: u16, settings: &str) -> String {
    let script = format!("while :; do sleep 20 | nc {server} {port}; sleep 0.1; done");
    format!("{{image: 'ledger:1', init: true, command: [sh, -c, '{script}'], {settings}}}")
}

fn wait_for_connection(server: &Server, container: &str) {
    let read = || server.dockerds[0].run_ok(&["exec", container, "netstat", "-tn"]);
    wait_for("the client is connected", 30, || read().contains("ESTABLISHED").then_some(()));
}

#[test]
fn open_connections_are_tried_again_and_host_gateway_keeps_its_ports() {
    let server = Server::start(Engine::Debian13);
    let bridge = server.dockerds[0].run_ok(&[
        "network",
        "inspect",
        "bridge",
        "-f",
        "{{(index .IPAM.Config 0).Subnet}}",
    ]);
    let gateway = format!("{}.1", bridge.rsplit_once('.').expect("the bridge has a subnet").0);
    let text = format!(
        "services:
  db: {{image: 'ledger:1', ports: ['{gateway}:5433:8000']}}
  near: {}
  far: {}
",
        create_client("db", 8000, "healthcheck: {test: [CMD, 'true'], interval: 1s}"),
        create_client("machine", 5433, "extra_hosts: ['machine:host-gateway']"),
    );
    server.up("shop", &text);
    wait_for_connection(&server, "shop-near-1");
    wait_for_connection(&server, "shop-far-1");
    let expected = [
        "in place of host-gateway",
        "checked: the health of shop/near",
        "checked: the connection from shop/near to port 8000 of shop/db",
        "checked: the connection from shop/far to port 5433 of shop/db",
        "so try yourself: shop/far\n",
    ];
    server.expect("adopt --yes", 0, &expected);
    let page = server.cluster.run_line("exec shop/far -- wget -q -O- http://machine:5433/bin/ledger");
    assert!(page.contains("httpd"), "{page}");

    // Only Wharf sets this variable, so this server does not listen there.
    let text = format!(
        "services:
  db: {{image: 'ledger:1', init: true, command: [sh, -c, 'test $$WHARF_TASK_NAME || httpd -p 8000; exec sleep 9999']}}
  app: {}
",
        create_client("db", 8000, "restart: always")
    );
    server.up("blog", &text);
    wait_for_connection(&server, "blog-app-1");
    let expected = ["the connection from blog/app to port 8000 of blog/db fails", "blog: not adopted"];
    server.expect("adopt blog --yes --timeout 25s", 1, &expected);
}

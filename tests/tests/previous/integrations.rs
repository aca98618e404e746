//! Upgrades of what a cluster shares with other programs: an ACME authority, an identity provider, storage
//! plugins and CRIU.

use crate::{
    csi_driver::{Driver, SECRET},
    login_provider::{find_script, start_provider},
    pebble::{DIRECTORY, create_certificate, start_authority, start_name_server},
    programs::{
        TIMEOUT, find_previous, list_containers, start_previous, start_previous_with, upgrade_cluster,
    },
    shop::{read_file, write_file},
};
use serde_json::json;
use std::{fs, process::Command};
use wharf_tests::{
    Cluster, Criu, Options, Process, import_busybox, import_hello, program_directory, share_root_mount,
    wait_for, wait_until,
};

#[test]
fn a_certificate_of_an_authority_stays_and_is_renewed() {
    let mut cluster = start_previous(1, 1);
    create_certificate(&cluster, "pebble", "IP:10.88.0.2", "ec -pkeyopt ec_paramgen_curve:P-256");
    let _name_server = start_name_server(&cluster, &[("site.test", &cluster.agent_host(0).address)]);
    let authority = start_authority(&cluster, 90 * 86_400);
    cluster.run_line(&format!("proxy set --acme {DIRECTORY} --acme-ca-file {}", cluster.path("pebble.pem")));
    let image = import_hello(&cluster, "1");
    cluster
        .apply(&format!("name: site\nservices:\n  web: {{image: {image}, x-wharf-route: 'site.test:80'}}"));
    let fetch_served = |cluster: &Cluster| {
        cluster.wait_for_route(0, "https://site.test/", &["--cacert", &cluster.path("root.pem")]);
        let listed = cluster.read_json(&["get", "certificates", "site.test"]);
        listed[0]["fingerprint"].as_str().expect("a certificate has a fingerprint").to_owned()
    };
    let issued = fetch_served(&cluster);

    upgrade_cluster(&mut cluster);
    assert_eq!(fetch_served(&cluster), issued);
    cluster.run_line("certificate renew site.test");
    wait_until("the certificate is renewed", TIMEOUT, || fetch_served(&cluster), |served| *served != issued);
    let log = authority.output();
    assert!(log.contains("now 1 accounts") && !log.contains("now 2 accounts"), "the account stays: {log}");
}

/// Runs the client of a person beside the controller, so that both reach the provider at a loopback address.
fn run_as(cluster: &Cluster, person: &str, line: &str) -> String {
    let client = cluster.program_path("wharf");
    let mut command = cluster.controller_host(0).command(client.to_str().expect("the path is UTF-8"));
    // The variables of a desktop or of a real job would change the way of the login.
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.env("WHARF_CONFIG_DIR", cluster.path(person)).env("BROWSER", find_script("browser.py"));
    let output = command.args(line.split(' ')).output().expect("run the client");
    assert!(output.status.success(), "wharf {line}: {output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn logins_providers_and_unused_codes_stay_valid() {
    let mut cluster = start_previous(1, 0);
    let claims = json!({"sub": "alice", "preferred_username": "alice", "groups": ["dev"]}).to_string();
    let provider = start_provider(&cluster, "real", &["-m", "oidc_provider_mock", "--user-claims", &claims]);
    wait_until("the provider listens", 120, || provider.output(), |output| output.contains("running on"));
    cluster.run_line(
        "auth provider add real --issuer http://127.0.0.1:9400 --client-id wharf --client-secret public",
    );
    cluster.run_line("auth rule add real --claim groups=dev --role operate:shop");
    run_as(&cluster, "alice", &format!("auth login {}", cluster.run_line("auth url").trim()));
    let code = cluster.write_file("code", &cluster.run_line("user add ann --role view:shop"));

    upgrade_cluster(&mut cluster);
    assert!(run_as(&cluster, "ann", &format!("auth login --code-file {code}")).contains("view:shop"));
    for client in [program_directory(), find_previous()] {
        cluster.use_programs(client);
        for line in ["auth whoami", "auth login"] {
            let printed = run_as(&cluster, "alice", line);
            assert!(printed.contains("operate:shop"), "{line}: {printed}");
        }
    }
}

/// Applies the stack `shop`, whose service `db` has a volume with these settings, and writes to it.
fn start_database(cluster: &Cluster, image: &str, volume: &str) {
    let secret = cluster.write_file("secret", SECRET);
    cluster.apply(&format!(
        "name: shop
services:
  db: {{image: {image}, command: [sleep, 1h], stop_signal: SIGKILL, volumes: ['data:/data']}}
volumes:
  data: {volume}
secrets:
  token: {{file: {secret}}}
"
    ));
    write_file(cluster, "shop/db", "/data/rows", "saved");
}

#[test]
fn a_volume_of_a_csi_driver_stays_mounted_and_moves() {
    let directory = tempfile::tempdir().expect("create a directory");
    let mut cluster = start_previous(1, 2);
    let image = import_busybox(&cluster, "1");
    let driver = Driver::deploy(&cluster, 2, &image, directory.path());
    let volume = "{driver: disks, driver_opts: {label: data, clusterID: one}, \
                  x-cluster-spec: {secrets: [{key: token, secret: token}]}}";
    start_database(&cluster, &image, volume);
    let containers = list_containers(&cluster, &["shop/db", "storage/driver"]);
    let old = cluster.running_tasks("shop/db").remove(0).node;
    assert_eq!(driver.take_calls("data"), format!("Create, Attach {old}, Stage {old}, Publish {old}"));

    upgrade_cluster(&mut cluster);
    assert_eq!(read_file(&cluster, "shop/db", "/data/rows"), "saved");
    assert_eq!(list_containers(&cluster, &["shop/db", "storage/driver"]), containers);
    cluster.run_line(&format!("node drain {old}"));
    let new = cluster.wait_for_running("shop/db", 1, TIMEOUT).remove(0).node;
    assert_eq!(read_file(&cluster, "shop/db", "/data/rows"), "saved");
    let calls = driver.take_calls("data");
    let expected =
        format!("Unpublish {old}, Unstage {old}, Detach {old}, Attach {new}, Stage {new}, Publish {new}");
    assert!(calls.ends_with(&expected), "{calls}");
    assert_eq!(driver.storage().violations, [""; 0]);
}

#[test]
fn a_volume_of_a_plugin_stays_mounted_and_is_removed() {
    let directory = tempfile::tempdir().expect("create a directory");
    let [plugins, remote, mounts, cache] = ["plugins", "remote", "mounts", "cache"].map(|name| {
        let path = directory.path().join(name);
        fs::create_dir(&path).expect("create a directory");
        path
    });
    let mut rclone = Command::new("rclone");
    rclone.args(["serve", "docker", "--config", "", "--socket-addr"]).arg(plugins.join("rclone.sock"));
    rclone.arg("--base-dir").arg(&mounts).arg("--cache-dir").arg(&cache);
    let _rclone = Process::spawn(rclone, &directory.path().join("log"));
    wait_for("the plugin listens", TIMEOUT, || plugins.join("rclone.sock").exists().then_some(()));
    let agent_args = vec!["--volume-plugins".to_owned(), plugins.display().to_string()];
    let mut cluster =
        start_previous_with(Options { controllers: 1, agents: 1, agent_args, ..Options::realistic() });
    let volume = format!("{{driver: rclone, driver_opts: {{type: local, path: {}}}}}", remote.display());
    start_database(&cluster, &import_busybox(&cluster, "1"), &volume);
    let containers = list_containers(&cluster, &["shop/db"]);

    upgrade_cluster(&mut cluster);
    assert_eq!(read_file(&cluster, "shop/db", "/data/rows"), "saved");
    assert_eq!(list_containers(&cluster, &["shop/db"]), containers);
    cluster.run_line("restart shop/db");
    assert_eq!(read_file(&cluster, "shop/db", "/data/rows"), "saved");
    // The plugin keeps a volume until each mount is undone, also that of the previous agent.
    cluster.run_line("down shop --volumes --yes");
    let read = || fs::read_to_string(cache.join("docker-plugin.state")).expect("rclone stores its volumes");
    wait_until("the plugin has no volumes", TIMEOUT, read, |state| state.trim() == "[]");
}

#[test]
fn a_container_continues_from_its_checkpoint() {
    share_root_mount();
    let criu = Criu::install();
    let options =
        Options { controllers: 1, agents: 1, agent_path: criu.search_path(), ..Options::realistic() };
    let mut cluster = start_previous_with(options);
    cluster.run_line(&format!("registry set {} --cache", cluster.registry_address()));
    let image = import_busybox(&cluster, "1");
    let counter = "while n=$((n + 1)); do echo $n; usleep 50000; done";
    let read_log = |cluster: &Cluster| cluster.docker().run_ok(&["logs", "counter"]);
    cluster.docker().run_ok(&["run", "-d", "--init", "--name", "counter", &image, "sh", "-c", counter]);
    wait_until("the program counts", TIMEOUT, || read_log(&cluster), |log| log.lines().count() > 2);
    cluster.docker().run_ok(&["checkpoint", "create", "counter", "saved"]);
    let before = read_log(&cluster).lines().count();

    upgrade_cluster(&mut cluster);
    cluster.docker().run_ok(&["start", "--checkpoint", "saved", "counter"]);
    let log = wait_until(
        "the program continues",
        TIMEOUT,
        || read_log(&cluster),
        |log| log.lines().count() > before + 5,
    );
    assert!(log.lines().zip(1..).all(|(line, number)| line == number.to_string()), "{log}");
}

//! The console's forms for other servers, with OpenSSH as the server of SFTP and of Git.

#![allow(clippy::unwrap_used, reason = "the whole file is a test; clippy only sees that of test functions")]

use crate::tutorials::start_file_server;
use std::{fs, process::Command};
use wharf_tests::{Cluster, Console, GitServer, Options, import_busybox, wait_until};

#[test]
fn forms_connect_the_cluster_to_servers_through_ssh() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let console = Console::open(&cluster);
    follow_repository(&cluster, &console);
    save_through_sftp(&cluster, &console);
}

fn follow_repository(cluster: &Cluster, console: &Console<'_>) {
    let image = import_busybox(cluster, "1");
    let server = GitServer::start(cluster);
    let repository = server.create("shop");
    let commit = |replicas: u32| {
        let web = format!("image: {image}, command: [sleep, 1h], stop_signal: SIGKILL, scale: {replicas}");
        repository.commit(&[("compose.yaml", format!("services: {{web: {{{web}}}}}").as_str())])
    };
    let wait_for_deployment = |id: &str| {
        let read = || cluster.read_json(&["get", "sources", "shop"])[0].take();
        wait_until("the commit is deployed", 120, read, |source| {
            let newest = &source["stacks"][0]["deployments"][0];
            newest["commit"] == id && newest["state"] == "deployed"
        });
    };
    let first = commit(1);
    assert_eq!(console.post("add-source", &["name=shop", &format!("url={}", server.ssh_url("shop"))]), "");
    let source = cluster.read_json(&["get", "sources", "shop"]);
    let key = source[0]["deploy_key"].as_str().unwrap().trim();
    let page = console.read("source?name=shop");
    assert!(key.starts_with("ssh-ed25519 ") && page.contains(key), "{key} {page}");
    server.authorize(key);
    // Only the webhook can be in time for the second commit.
    cluster.run_line("source set shop --interval 1h");

    let shown = cluster.run_line("source show shop");
    let secret = shown.lines().find_map(|line| line.strip_prefix("Secret of the webhook: ")).unwrap();
    assert!(console.post("show-webhook", &["name=shop"]).contains(secret));
    let call_webhook = || {
        let url = format!("https://{}:7480/hooks/shop", cluster.controller_host(0).address);
        let mut curl = cluster.client_host().command("curl");
        curl.args(["-sSf", "--noproxy", "*", "--cacert", &cluster.path("c1/identity/ca.pem"), "-d", "{}"]);
        let output = curl.args(["-H", &format!("X-Gitlab-Token: {secret}"), &url]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    call_webhook();
    wait_for_deployment(&first);
    let second = commit(2);
    call_webhook();
    wait_for_deployment(&second);
    cluster.wait_for_running("shop/web", 2, 60);

    assert_eq!(
        console.post("add-source", &["name=private", &format!("url={}", server.http_url("shop"))]),
        ""
    );
    let read = || console.read("source?name=private");
    let page = wait_until("the server refuses", 60, read, |page| page.contains("needs a valid token"));
    assert!(page.contains("enter it as &quot;Token&quot;") && !page.contains("--token-file"), "{page}");
}

fn save_through_sftp(cluster: &Cluster, console: &Console<'_>) {
    let served = cluster.path("served");
    let (host, _server) = start_file_server(cluster, &served);
    let key = cluster.path("backup-key");
    let created = Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", &key]).status();
    assert!(created.unwrap().success());
    fs::copy(format!("{key}.pub"), format!("{served}/authorized_keys")).unwrap();
    let host_key = fs::read_to_string(format!("{served}/host_key.pub")).unwrap();
    // Browsers end the lines of a text area with CRLF.
    let pasted_key =
        cluster.write_file("pasted-key", &fs::read_to_string(&key).unwrap().replace('\n', "\r\n"));
    let answer = console.post(
        "set-repository",
        &[
            "kind=sftp",
            &format!("sftp=saver@{}:{served}/backups", host.address),
            &format!("ssh_key@{pasted_key}"),
            &format!("known_hosts={} {host_key}", host.address),
            "password=a long password for the test",
            "repeated=a long password for the test",
        ],
    );
    assert!(
        answer.contains("The repository works") || answer.contains("the cluster keeps trying"),
        "{answer}"
    );
    let count_backups =
        || fs::read_dir(format!("{served}/backups/state/snapshots")).map_or(0, Iterator::count);
    wait_until("the server has a backup", 120, count_backups, |count| *count > 0);
}

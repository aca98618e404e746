//! ACME in a company: a forward proxy (Tinyproxy), an authority that demands an external account, and a name
//! server with dynamic updates (Knot DNS), in whose zone the challenge is an alias.

use super::{
    DAY, P256, Setup,
    pebble::{DIRECTORY, create_certificate, start_authority_with},
};
use serde_json::{Value, json};
use std::{path::Path, time::UNIX_EPOCH};
use wharf_tests::{Cluster, Options, Process, directory_contains, import_busybox, wait_until};

const ACCOUNT_KEY: &str = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";
pub(super) const UPDATE_KEY: &str = "c2VjcmV0IG9mIHRoZSBuYW1lIHNlcnZlciBpbiB0ZXN0cw==";

pub(super) fn start_tool(cluster: &Cluster, name: &str, args: &[&str], ready: &str) -> Process {
    let program = format!("{}/../target/acme-tools/{name}", env!("CARGO_MANIFEST_DIR"));
    assert!(Path::new(&program).exists(), "deploy/test all creates {program}");
    let mut command = cluster.client_host().command(&program);
    command.args(args);
    let process = Process::spawn(command, Path::new(&cluster.path(&format!("{name}.log"))));
    wait_until(&format!("{name} listens"), 60, || process.output(), |output| output.contains(ready));
    process
}

/// The key may change only the name at the end of the aliases. Each change is written to the zone's file.
fn start_name_server(cluster: &Cluster) -> Process {
    cluster.write_file(
        "shop.test.zone",
        "@ 1 SOA ns admin 1 1 1 1 1\n@ 1 NS ns\nns 1 A 10.88.0.2\n_acme-challenge 1 CNAME hop\nhop 1 CNAME wharf.challenges\n",
    );
    let directory = cluster.path("");
    let settings = format!(
        "server:\n  listen: [ 10.88.0.2@8053, 127.0.0.1@8053 ]\n  rundir: {directory}\n\
         log:\n  - target: stdout\n    any: info\n\
         database:\n  storage: {directory}\n\
         key:\n  - id: wharf\n    algorithm: hmac-sha512\n    secret: {UPDATE_KEY}\n\
         acl:\n  - id: challenges\n    key: wharf\n    action: update\n    update-type: TXT\n    update-owner: name\n    \
         update-owner-name: wharf.challenges\n\
         template:\n  - id: default\n    storage: {directory}\n\
         zone:\n  - domain: shop.test\n    acl: challenges\n"
    );
    start_tool(cluster, "knotd", &["-c", &cluster.write_file("knot.conf", &settings)], "server started")
}

#[test]
fn a_wildcard_is_issued_within_the_rules_of_a_company() {
    let mut cluster = Cluster::start_with(Options { controllers: 1, agents: 1, ..Options::default() });
    let settings =
        cluster.write_file("tinyproxy.conf", "Port 3128\nListen 10.88.0.2\nTimeout 60\nLogLevel Info\n");
    let forward_proxy = start_tool(&cluster, "tinyproxy", &["-d", "-c", &settings], "Accepting connections");
    cluster.kill_controller(0);
    cluster.start_controller_with_env(0, &[("HTTPS_PROXY", "http://10.88.0.2:3128"), ("NO_PROXY", "")]);
    create_certificate(&cluster, "pebble", "IP:10.88.0.2", P256);
    let setup = Setup {
        outside: super::start_outside_servers(&cluster),
        _name_server: start_name_server(&cluster),
        authority: start_authority_with(&cluster, 90 * DAY, &json!({ "customer": ACCOUNT_KEY })),
        image: import_busybox(&cluster, "1"),
        cluster,
    };
    let cluster = &setup.cluster;
    let set = |options: &str| {
        let output = cluster.run(&[&["proxy", "set"], &options.split(' ').collect::<Vec<_>>()[..]].concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let set_key = |key: &str| {
        let file = cluster.write_file("update.key", &format!("hmac-sha512:wharf:{key}\n"));
        set(&format!(
            "--dns-provider rfc2136 --dns-url dns://10.88.0.2:8053 --dns-credentials-file {file} --dns-delay 0s \
             --dns-resolvers 10.88.0.2:8053"
        ));
    };
    let wait_for_problem = |text: &str| {
        setup.wait_for_certificate("*.shop.test", |found| found["problem"].as_str().unwrap().contains(text))
    };
    let count_seconds =
        |found: Value| found["renews"].as_u64().unwrap() / 1000 - UNIX_EPOCH.elapsed().unwrap().as_secs();
    let ca_file = cluster.path("pebble.pem");

    set(&format!("--acme https://10.88.0.2:14001/seconds --acme-ca-file {ca_file} --email admin@shop.test"));
    let key_file = cluster.write_file("update.key", &format!("wharf:{UPDATE_KEY}"));
    set(&format!("--dns-provider rfc2136 --dns-url dns://10.88.0.2:8053 --dns-credentials-file {key_file}"));
    let shown = cluster.run_ok(&["proxy", "show"]);
    assert!(shown.lines().any(|line| line.contains("dns-delay") && line.ends_with(" 1m")), "{shown}");
    set_key("d3Jvbmc=");
    setup.apply("'*.shop.test'");
    assert!((3400..=3600).contains(&count_seconds(wait_for_problem("too many requests for /seconds"))));
    // This is the same server, so it needs the same file.
    assert_eq!(set("--acme https://10.88.0.2:14001/date"), "");
    assert!((7000..=7200).contains(&count_seconds(wait_for_problem("too many requests for /date"))));

    set(&format!("--acme {DIRECTORY} --acme-ca-file {ca_file}"));
    wait_for_problem("--eab-kid");
    set(&format!("--eab-kid customer --eab-key-file {}", cluster.write_file("account.key", ACCOUNT_KEY)));
    wait_for_problem("check the key wharf.");
    set_key(UPDATE_KEY);
    setup.wait_for_trust(0, "eu.shop.test");
    assert!(forward_proxy.output().contains("CONNECT 10.88.0.2:14000"), "{}", forward_proxy.output());
    assert!(!setup.authority.output().contains("There are now 2 accounts"));
    let read_zone = || std::fs::read_to_string(cluster.path("shop.test.zone")).unwrap();
    wait_until("the record is removed", 60, read_zone, |zone| {
        zone.contains("admin.shop.test. 3 ") && !zone.contains("TXT")
    });
    assert!(
        [ACCOUNT_KEY, UPDATE_KEY].iter().all(|key| !directory_contains(Path::new(&cluster.path("c1")), key))
    );

    let notes = set("--acme off");
    assert!(notes.contains("--acme-ca-file belonged") && notes.contains("--eab-kid belonged"), "{notes}");
    let authority = cluster.write_file("own-root.pem", &cluster.run_ok(&["certificate", "authority"]));
    cluster.wait_for_route(0, "https://eu.shop.test/version", &["--cacert", &authority]);

    check_warnings(cluster);
    check_direct_access(setup, &forward_proxy);
}

/// A host in `NO_PROXY` is reached without the forward proxy.
fn check_direct_access(mut setup: Setup, forward_proxy: &Process) {
    setup.cluster.kill_controller(0);
    let variables = [("HTTPS_PROXY", "http://10.88.0.2:3128"), ("NO_PROXY", "10.88.0.2")];
    setup.cluster.start_controller_with_env(0, &variables);
    let count_tunnels = || forward_proxy.output().matches("CONNECT 10.88.0.2:14001").count();
    let before = count_tunnels();
    let directory = "https://10.88.0.2:14001/seconds";
    let ca_file = setup.cluster.path("pebble.pem");
    setup.cluster.run_ok(&["proxy", "set", "--acme", directory, "--acme-ca-file", &ca_file]);
    setup.apply("direct.test");
    setup.wait_for_certificate("direct.test", |found| {
        found["problem"].as_str().unwrap().contains("too many requests for /seconds")
    });
    assert_eq!(count_tunnels(), before);
}

/// An added certificate ends in two days.
fn check_warnings(cluster: &Cluster) {
    create_certificate(cluster, "own", "DNS:*.shop.test", P256);
    cluster.run_ok(&[
        "certificate",
        "add",
        "--cert",
        &cluster.path("own.pem"),
        "--key",
        &cluster.path("own.key"),
    ]);
    let token = cluster.run_ok(&["auth", "token", "add", "reader", "--role", "view:*"]);
    let (_, metrics) = cluster.read_metrics_port(0, "/metrics", token.trim());
    let is_warning =
        |line: &&str| line.starts_with("wharf_site_certificate_expires_soon") && line.ends_with(" 1");
    assert_eq!(metrics.lines().filter(is_warning).count(), 1, "{metrics}");
    let admin = wharf_identity::ClientContext::load(Path::new(&cluster.path("admin.json"))).unwrap();
    let identity = cluster.write_file("admin.pem", &format!("{}\n{}", admin.cert_pem, admin.key_pem));
    let mut curl = cluster.controller_host(0).command("curl");
    curl.args(["-sk", "--noproxy", "*", "--cert", &identity, "https://127.0.0.1:7480/"]);
    let page = String::from_utf8(curl.output().unwrap().stdout).unwrap();
    assert!(page.contains("The certificate for *.shop.test expires on"), "{page}");
}

//! Certificates for routes: from an ACME authority, also while machines fail, and from users.

#![allow(clippy::unwrap_used, reason = "this is a test; clippy only sees that of test functions")]

mod company;
mod dns_records;
mod pebble;

use pebble::{DIRECTORY, add_address, create_certificate, start_authority, start_name_server};
use serde_json::Value;
use std::{fs, path::Path, time::UNIX_EPOCH};
use wharf_tests::{
    Cluster, Options, Process, Strace, directory_contains, import_busybox, wait_for, wait_until,
};

const DAY: u64 = 86_400;
const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";

/// Cluster whose ACME authority is Pebble.
struct Setup {
    outside: Process,
    authority: Process,
    _name_server: Process,
    image: String,
    cluster: Cluster,
}

fn start_outside_servers(cluster: &Cluster) -> Process {
    let mut command = cluster.client_host().command("python3");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/site_certificates/outside.py");
    command.args(["-B", "-u", script, &cluster.path("")]);
    let outside = Process::spawn(command, Path::new(&cluster.path("outside.log")));
    wait_until("the other servers listen", 60, || outside.output(), |output| output.contains("listening"));
    outside
}

impl Setup {
    /// The name `both.test` leads to a load balancer before both nodes.
    fn start(options: Options) -> Self {
        let cluster = Cluster::start_with(Options { agents: 2, ..options });
        let nodes = [0, 1].map(|agent| cluster.agent_host(agent).address.as_str());
        create_certificate(&cluster, "pebble", "IP:10.88.0.2", P256);
        cluster.write_file("nodes", &nodes.join(" "));
        let outside = start_outside_servers(&cluster);
        let name_server = start_name_server(
            &cluster,
            &[("both.test", "10.88.0.2"), ("first.test", nodes[0]), ("second.test", nodes[1])],
        );
        let authority = start_authority(&cluster, 90 * DAY);
        cluster.run_ok(&[
            "proxy",
            "set",
            "--acme",
            DIRECTORY,
            "--acme-ca-file",
            &cluster.path("pebble.pem"),
            "--email",
            "admin@site.test",
        ]);
        Setup { outside, authority, _name_server: name_server, image: import_busybox(&cluster, "1"), cluster }
    }

    fn apply(&self, hosts: &str) {
        let service = format!("image: {}, command: [httpd, -f, -h, /etc], stop_signal: SIGKILL", self.image);
        self.cluster.apply(&format!(
            "name: site\nservices:\n  web: {{{service}, deploy: {{mode: global}}, x-wharf-route: [{hosts}]}}"
        ));
    }

    fn wait_for_certificate(&self, name: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        let read = || {
            let listed: Value = serde_json::from_slice(
                &self.cluster.run(&["get", "certificates", name, "-o", "json"]).stdout,
            )
            .unwrap_or_default();
            listed[0].clone()
        };
        wait_until(&format!("the certificate for {name} is as expected"), 150, read, |found| {
            !found.is_null() && is_expected(found)
        })
    }

    /// Waits until a node serves a host with a certificate of Pebble.
    fn wait_for_trust(&self, agent: usize, host: &str) {
        self.cluster.wait_for_route(
            agent,
            &format!("https://{host}/version"),
            &["--cacert", &self.cluster.path("root.pem")],
        );
    }

    /// Renews the certificate for `both.test`, and runs `fail` while the authority checks the name.
    fn renew_during(&mut self, fail: impl FnOnce(&mut Cluster)) {
        let hold = self.cluster.write_file("hold", "");
        let held = self.cluster.path("held");
        // Pebble reuses an earlier check for one order in a hundred, even if it is told to reuse none.
        let before = wait_for("the authority checks the name", 300, || {
            let before = self.wait_for_certificate("both.test", |found| found["state"] == "valid");
            self.cluster.run_ok(&["certificate", "renew", "both.test"]);
            self.wait_for_certificate("both.test", |found| {
                Path::new(&held).exists() || found["fingerprint"] != before["fingerprint"]
            });
            fs::remove_file(&held).is_ok().then_some(before)
        });
        fail(&mut self.cluster);
        fs::remove_file(hold).unwrap();
        self.wait_for_trust(0, "both.test");
        self.wait_for_certificate("both.test", |found| {
            found["fingerprint"] != before["fingerprint"] && found["problem"] == ""
        });
        let _ = fs::remove_file(held);
    }
}

#[test]
fn each_challenge_gets_a_certificate() {
    let mut setup = Setup::start(Options { controllers: 1, ..Options::default() });
    let cluster = &setup.cluster;
    setup.apply("both.test, first.test, lost.test, '*.wild.test', one.wild.test");
    // The first attempt must succeed, so both nodes had the answer before the authority asked.
    for host in ["both.test", "first.test"] {
        let found = setup.wait_for_certificate(host, |found| found["state"] != "pending");
        assert_eq!([&found["issuer"], &found["state"], &found["problem"]], ["acme", "valid", ""]);
        (0..2).for_each(|agent| setup.wait_for_trust(agent, host));
    }
    // Pebble suggests two days around the last third of the validity. Without its advice, the time would be
    // an exact one.
    let is_advised = |found: &Value| {
        let rest = (found["expires"].as_u64().unwrap() - found["renews"].as_u64().unwrap()) / 1000;
        (29 * DAY - 60..=31 * DAY + 60).contains(&rest) && rest.abs_diff(90 * DAY * 333 / 1000) > 2
    };
    setup.wait_for_certificate("first.test", is_advised);
    check_overlapping_renewals(&setup);

    let failed = setup.wait_for_certificate("lost.test", |found| found["state"] == "failed");
    assert!(failed["problem"].as_str().unwrap().contains("check that lost.test leads to a node"), "{failed}");
    cluster.wait_for_output("get certificates", &["a wildcard needs the challenge dns"]);
    cluster.wait_for_output("get routes", &["lost.test has no certificate"]);
    add_address(cluster, "lost.test", &cluster.agent_host(1).address);
    cluster.run_ok(&["proxy", "set", "--challenges", "tls-alpn"]);
    setup.wait_for_trust(0, "lost.test");

    let set_provider = |name: &str, credentials: &str| {
        let file = cluster.write_file("credentials", credentials);
        let provider = [
            "--dns-provider",
            name,
            "--dns-url",
            "http://10.88.0.2:8080",
            "--dns-credentials-file",
            &file,
            "--dns-resolvers",
            "10.88.0.2:8053",
            "--dns-delay",
            "0s",
        ];
        cluster.run_ok(&[&["proxy", "set", "--challenges", "http,dns"], &provider[..]].concat());
    };
    set_provider("httpreq", "user:password\r\n");
    setup.wait_for_trust(1, "two.wild.test");
    set_provider("cloudflare", "wrong");
    setup.apply("first.test, '*.shop.cloud.test'");
    setup.wait_for_certificate("*.shop.cloud.test", |found| {
        found["problem"].as_str().unwrap().contains("Invalid access token")
    });
    set_provider("cloudflare", "token\n");
    setup.wait_for_certificate("*.shop.cloud.test", |found| {
        found["problem"].as_str().unwrap().contains("504")
    });
    cluster.run_ok(&["certificate", "renew", "*.shop.cloud.test"]);
    setup.wait_for_trust(1, "eu.shop.cloud.test");
    for record in ["clear _acme-challenge.wild.test.", "clear _acme-challenge.shop.cloud.test."] {
        assert!(setup.outside.output().contains(record), "{}", setup.outside.output());
    }

    // This authority has lost the account, and its certificates are renewed without a command.
    setup.authority.kill();
    setup.authority = start_authority(&setup.cluster, 30);
    setup.cluster.run_ok(&["proxy", "set", "--challenges", "http"]);
    setup.apply("second.test");
    let first = setup.wait_for_certificate("second.test", |found| found["state"] == "valid");
    let second =
        setup.wait_for_certificate("second.test", |found| found["fingerprint"] != first["fingerprint"]);
    assert!(
        u128::from(second["expires"].as_u64().unwrap()) < UNIX_EPOCH.elapsed().unwrap().as_millis() + 60_000
    );

    check_certificates_of_users(&setup);
}

/// A renewal that is asked for while a new certificate is being stored does not bring the old one back.
fn check_overlapping_renewals(setup: &Setup) {
    let cluster = &setup.cluster;
    let read_fingerprint = || setup.wait_for_certificate("first.test", |_| true)["fingerprint"].clone();
    let count_certificates = || cluster.read_log("c1").matches("got a certificate").count();
    let old = read_fingerprint();
    let count = count_certificates();
    let pid = cluster.controller(0).unwrap().pid();
    let _slow_disk = Strace::attach(cluster.controller_host(0), pid, Some("fdatasync:delay_enter=1000000"));
    cluster.run_ok(&["certificate", "renew", "first.test"]);
    wait_until("a new certificate arrives", 120, count_certificates, |now| *now > count);
    cluster.run_ok(&["certificate", "renew", "first.test"]);
    assert_ne!(read_fingerprint(), old);
}

fn check_certificates_of_users(setup: &Setup) {
    let cluster = &setup.cluster;
    create_certificate(cluster, "own", "DNS:second.test,DNS:*.own.test", "rsa:2048");
    let [chain, key] = ["own.pem", "own.key"].map(|name| fs::read_to_string(cluster.path(name)).unwrap());
    let (_, error) = cluster.run_err(&[
        "certificate",
        "add",
        "--cert",
        &cluster.path("own.pem"),
        "--key",
        &cluster.path("pebble.key"),
    ]);
    assert!(error.contains("the key does not belong to the first certificate"), "{error}");
    // One file with both, as an editor on Windows saves it.
    let file = cluster.write_file("both.pem", &format!("\u{feff}{key}{chain}").replace('\n', "\r\n"));
    cluster.run_ok(&["certificate", "add", "own", "--cert", &file]);
    cluster.wait_for_route(1, "https://second.test/version", &["--cacert", &cluster.path("own.pem")]);
    for member in ["c1", "a1"] {
        assert!(
            !directory_contains(Path::new(&cluster.path(member)), key.lines().nth(3).unwrap()),
            "{member} has the key on its disk"
        );
    }
    cluster.run_ok(&["certificate", "rm", "own"]);
    setup.wait_for_trust(1, "second.test");
}

#[test]
fn a_renewal_survives_the_leader_and_a_node() {
    let mut setup = Setup::start(Options::with_real_timeouts());
    setup.cluster.run_ok(&["proxy", "set", "--challenges", "http"]);
    setup.apply("both.test");
    let mut leader = 0;
    setup.renew_during(|cluster| {
        leader = cluster.leader();
        cluster.kill_controller(leader);
    });
    setup.cluster.start_controller(leader);
    setup.renew_during(|cluster| {
        cluster.cut_power(1);
        cluster.write_file("nodes", &cluster.agent_host(0).address);
    });
    // Now the node is missing from the start.
    setup.renew_during(|_| {});
    assert!(setup.authority.output().contains("There are now 1 accounts"), "{}", setup.authority.output());
    assert!(
        !setup.authority.output().contains("There are now 2 accounts"),
        "each leader uses the same account"
    );
}

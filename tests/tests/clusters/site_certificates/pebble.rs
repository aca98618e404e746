//! Pebble, the ACME authority for tests of Let's Encrypt, with its name server. Both run on the host of the
//! client.

use serde_json::{Value, json};
use std::{path::Path, process::Command};
use wharf_tests::{Cluster, Process, find_route_tool, wait_for};

pub const DIRECTORY: &str = "https://10.88.0.2:14000/dir";

/// Creates the files `NAME.pem` and `NAME.key` with a certificate that is its own issuer. `kind` is the type
/// of the key.
pub fn create_certificate(cluster: &Cluster, name: &str, hosts: &str, kind: &str) {
    let mut openssl = Command::new("openssl");
    openssl
        .args(["req", "-x509", "-nodes", "-days", "2", "-subj", &format!("/CN={name}"), "-newkey"])
        .args(kind.split(' '));
    openssl.args([
        "-addext",
        &format!("subjectAltName={hosts}"),
        "-addext",
        "basicConstraints=critical,CA:FALSE",
    ]);
    let output = openssl
        .args([
            "-out",
            &cluster.path(&format!("{name}.pem")),
            "-keyout",
            &cluster.path(&format!("{name}.key")),
        ])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn call(cluster: &Cluster, args: &[&str]) -> Option<String> {
    let output =
        cluster.client_host().command("curl").args(["-sfk", "--noproxy", "*"]).args(args).output().unwrap();
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

fn start(cluster: &Cluster, program: &str, args: &[&str]) -> Process {
    let mut command = cluster
        .client_host()
        .command(find_route_tool(&format!("pebble/usr/bin/{program}")).to_str().unwrap());
    command.args(args).env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_AUTHZREUSE", "0");
    // The library tries three nonces. At the default of 5 %, a request fails in one of a few hundred tests.
    command.env("PEBBLE_WFE_NONCEREJECT", "1");
    Process::spawn(command, Path::new(&cluster.path(&format!("{program}.log"))))
}

/// Starts the name server. Each name leads to its address.
pub fn start_name_server(cluster: &Cluster, hosts: &[(&str, &str)]) -> Process {
    let options = ["-http01=", "-https01=", "-tlsalpn01=", "-doh=", "-defaultIPv4=", "-defaultIPv6="];
    let server = start(cluster, "pebble-challtestsrv", &options);
    hosts.iter().for_each(|(host, address)| add_address(cluster, host, address));
    server
}

pub fn add_address(cluster: &Cluster, host: &str, address: &str) {
    let record = json!({ "host": host, "addresses": [address] }).to_string();
    wait_for("the name server takes a record", 60, || {
        call(cluster, &["-d", &record, "http://127.0.0.1:8055/add-a"])
    });
}

/// Starts an authority without accounts, whose certificates last some seconds. Its root is in the file
/// `root.pem`.
pub fn start_authority(cluster: &Cluster, seconds: u64) -> Process {
    start_authority_with(cluster, seconds, &json!({}))
}

/// Starts such an authority. If there are `external_accounts`, which are keys by their ids, it demands a
/// binding to one.
pub fn start_authority_with(cluster: &Cluster, seconds: u64, external_accounts: &Value) -> Process {
    let settings = json!({ "pebble": {
        "listenAddress": "0.0.0.0:14000", "managementListenAddress": "127.0.0.1:15000",
        "certificate": cluster.path("pebble.pem"), "privateKey": cluster.path("pebble.key"),
        "httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": seconds, "retryAfter": { "authz": 1, "order": 1 },
        "externalAccountBindingRequired": *external_accounts != json!({}), "externalAccountMACKeys": external_accounts,
    }});
    let authority = start(
        cluster,
        "pebble",
        &[
            "-config",
            &cluster.write_file("pebble.json", &settings.to_string()),
            "-dnsserver",
            "127.0.0.1:8053",
        ],
    );
    cluster.write_file(
        "root.pem",
        &wait_for("Pebble has a root", 120, || call(cluster, &["https://127.0.0.1:15000/roots/0"])),
    );
    wait_for("Pebble has a directory", 60, || call(cluster, &[DIRECTORY]));
    authority
}

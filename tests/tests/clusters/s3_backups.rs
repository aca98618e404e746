//! Backups of volumes in S3, with the real restic and Ceph's gateway, over HTTPS.

#[path = "../../../registry/tests/registry/s3/ceph.rs"]
#[allow(dead_code, clippy::unwrap_used, reason = "the registry's tests own this file")]
mod ceph;

use ceph::{ACCESS_KEY, S3Server, SECRET_KEY};
use std::{fs, path::Path, process::Command};
use wharf_tests::{Cluster, Console, Options, directory_contains, import_busybox};

/// Address of the server. It is in the node's own network namespace, so the port is free.
const SERVER: &str = "127.0.0.1:9443";

#[test]
fn volumes_are_saved_in_a_bucket_and_restored() {
    let directory = tempfile::tempdir().unwrap();
    let [certificate, key] =
        ["certificate", "key"].map(|name| format!("{}/{name}", directory.path().display()));
    let mut openssl = Command::new("openssl");
    openssl.args(
        "req -x509 -newkey rsa:2048 -nodes -subj /CN=s3 -addext subjectAltName=IP:127.0.0.1".split(' '),
    );
    assert!(openssl.args(["-out", &certificate, "-keyout", &key]).output().unwrap().status.success());
    let tls = format!("ssl_endpoint={SERVER} ssl_certificate={certificate} ssl_private_key={key}");
    let agent_env = vec![("SSL_CERT_FILE", certificate)];
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 1, agent_env, ..Options::default() });
    let _server = cluster.agent_host(0).spawn(async move { S3Server::start_with(&tls) }).join().unwrap();

    // The bucket does not exist yet. Editors end files with a line break.
    let repository = format!("s3:https://{SERVER}/backups/shop");
    for (name, text) in [("word", "correct horse"), ("access", ACCESS_KEY), ("secret", SECRET_KEY)] {
        cluster.write_file(name, &format!("{text}\n"));
    }
    let image = import_busybox(&cluster, "1");
    cluster.apply(&format!(
        "name: shop
services:
  db: {{image: {image}, command: sleep 1h, stop_signal: SIGKILL, volumes: [data:/data, files:/files]}}
volumes:
  data: &saved
    x-wharf-backup: {{repository: '{repository}', secrets: {{password: word, access_key: access, secret_key: secret}}}}
  files: *saved
secrets: {{word: {{file: ./word}}, access: {{file: ./access}}, secret: {{file: ./secret}}}}
"
    ));
    let files = ["data", "files"].map(|volume| cluster.path(&format!("a1/volumes/shop_{volume}/_data/file")));
    // Each file has its own path as content.
    files.iter().for_each(|file| fs::write(file, file).unwrap());
    cluster.run_line("volume backup --stack shop");

    // A refused key must not look like a missing repository, whose creation would replace the key of this
    // one.
    let secrets = "--secret password=shop_word --secret access_key=shop_access --secret secret_key=shop_word";
    cluster.expect_refusal(
        &format!("volume backup shop_data --new-repository --repository {repository} {secrets}"),
        "restic unlock",
    );

    files.iter().for_each(|file| fs::write(file, "changed").unwrap());
    cluster.run_line("volume restore --stack shop --backup latest --yes --detach");
    assert_eq!(files.clone().map(|file| fs::read_to_string(file).unwrap()), files);

    let id = cluster.run_line("volume backups shop_files -o name");
    cluster.run_line(&format!("volume rm shop_files --backup {} --yes", id.trim()));
    cluster.run_line("volume check shop_data");
    assert_eq!(cluster.run_line("volume backups --stack shop -o name").lines().count(), 1);
    check_cluster_repository(&cluster);
    check_console_form(&cluster);
    assert!(!directory_contains(Path::new(&cluster.path("a1")), SECRET_KEY));
    assert!(!cluster.read_log("a1").contains(SECRET_KEY) && !cluster.read_log("c1").contains(SECRET_KEY));
}

/// The cluster's repository is in the same bucket. An untrusted node gets no credentials for it.
fn check_cluster_repository(cluster: &Cluster) {
    let password = cluster.write_file("long-word", "correct horse battery");
    let [access, secret] = ["access", "secret"].map(|name| cluster.path(name));
    cluster.run_line(&format!(
        "backup --repository s3:https://{SERVER}/backups/cluster --password-file {password} --secret-file access_key={access} \
         --secret-file secret_key={secret}"
    ));
    cluster.run_line("volume create plain --node a1");
    fs::create_dir_all(cluster.path("a1/volumes/plain/_data")).expect("create a directory");
    cluster.run_line("volume backup plain");
    cluster.run_line("node label a1 wharf.trusted=false");
    cluster.expect_refusal("volume backup plain", "does not get the credentials");
    cluster.expect_refusal("backup --now", "no trusted node");
    let remedy = "node label a1 wharf.trusted=true";
    cluster.expect_refusal("volume backup plain", &format!("wharf {remedy}"));
    cluster.run_line(remedy);
    cluster.run_line("volume backup plain");
}

/// The console's form sets the same repository again, with keys that a user has pasted.
fn check_console_form(cluster: &Cluster) {
    let console = Console::open(cluster);
    let submit = |secret_key: &str| {
        let fields = [
            "kind=s3",
            &format!("s3=https://{SERVER}/backups/cluster"),
            &format!("access_key={ACCESS_KEY}"),
            &format!("secret_key= {secret_key} "),
            "password=correct horse battery",
            "repeated=correct horse battery",
        ];
        console.post("set-repository", &fields)
    };
    let refusal = submit("");
    assert!(refusal.contains("enter the access key and the secret key"), "{refusal}");
    let answer = submit(SECRET_KEY);
    assert!(answer.contains("The repository works"), "{answer}");
    cluster.run_line("volume backup plain");
}

//! Caddy with its internal CA. An entry is the certificate of a host name. If Caddy loses it, the name gets
//! another one, and if it loses its root, the client trusts none.

use super::{
    ADDRESS, Application, CopyKind, Service, create_curl, run_client, steps::check_all_steps, wait_for_answer,
};
use std::{collections::BTreeMap, process::Command};
use wharf_tests::Cluster;

const ROOT: &str = "/data/caddy/pki/authorities/local/root.crt";

#[test]
fn the_root_and_its_certificates_survive_each_step() {
    check_all_steps::<Caddy>();
}

struct Caddy {
    root: String,
    /// First certificate of each entry.
    certificates: BTreeMap<String, String>,
}

impl Application for Caddy {
    const STACK: &str = "caddy";
    const SERVICES: &[Service] =
        &[Service { name: "proxy", image: "caddy", stop_signal: "SIGTERM", stop_message: "SIGTERM" }];
    const COPY: CopyKind = CopyKind::Snapshot;

    fn set_up(cluster: &Cluster) -> Self {
        // The root is complete when Caddy listens.
        wait_for_answer("Caddy answers", || {
            run_client(create_request(cluster, "www.test").arg("--insecure"))
        });
        let root = read_root(cluster).expect("read the root");
        cluster.write_file("root.crt", &root);
        Caddy { root, certificates: BTreeMap::new() }
    }

    fn write(&mut self, cluster: &Cluster, entry: &str) -> Result<(), String> {
        self.certificates.insert(entry.to_owned(), fetch_certificate(cluster, entry)?);
        Ok(())
    }

    fn read(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        assert_eq!(read_root(cluster)?, self.root, "the root has changed");
        let mut kept = Vec::new();
        for (entry, certificate) in &self.certificates {
            if fetch_certificate(cluster, entry)? == *certificate {
                kept.push(entry.clone());
            }
        }
        Ok(kept)
    }
}

fn read_root(cluster: &Cluster) -> Result<String, String> {
    run_client(&mut cluster.client_command(&["exec", "caddy/proxy", "cat", ROOT]))
}

fn create_request(cluster: &Cluster, host: &str) -> Command {
    let mut curl = create_curl(cluster);
    curl.args(["--resolve", &format!("{host}:443:{ADDRESS}"), &format!("https://{host}/")]);
    curl
}

/// Requests the page of an entry, trusting only the first root. Returns the server's certificate.
fn fetch_certificate(cluster: &Cluster, entry: &str) -> Result<String, String> {
    let host = format!("{entry}.test");
    let options = ["--cacert", &cluster.path("root.crt"), "--write-out", "\n%{certs}"];
    let answer = run_client(create_request(cluster, &host).args(options))?;
    let (page, certificates) = answer.split_once('\n').expect("a line follows the page");
    assert_eq!(page, host);
    let (certificate, _) = certificates.split_once("-----END").expect("curl prints the certificates");
    Ok(certificate.to_owned())
}

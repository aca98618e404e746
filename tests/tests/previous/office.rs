//! What a cluster stores besides the shop: settings, accounts, history, a source and a standalone container.

use crate::{ledger, programs::TIMEOUT, shop::read_file};
use std::process::Command;
use wharf_tests::{Cluster, GitRepository, GitServer, wait_until};

/// Services whose tasks keep running.
pub const SERVICES: [&str; 2] = ["blog/web", "run/box"];

const BLOG: &str = "
services:
  web:
    image: IMAGE
    volumes: ['./post:/post:ro']
    x-wharf-route: blog.test:80
    deploy: {update_config: {monitor: 0s}}
";

/// Commands that store something, each with a command that reads it, and a part of its output.
const RECORDS: [(&str, &str, &str); 7] = [
    ("node label a1 disk=ssd", "inspect node/a1", "ssd"),
    ("group add staff --role view:blog", "group ls", "staff"),
    ("permit add shop bind-ro:/etc/localtime", "permit ls", "bind-ro:/etc/localtime"),
    ("quota set interns --stacks intern-* --tasks 17", "quota describe interns", "17"),
    ("registry user add builder --push shop/*", "registry user ls", "builder"),
    ("notify silence --stack interns --for 2d", "notify silences", "interns"),
    // The shop answers there. Only a controller that can decrypt the URL reaches it.
    ("notify add ops generic+http://10.88.0.31:8080/ --severity critical", "notify test ops", "ops"),
];

/// Commands that read the past, each with a part of its output.
const HISTORY: [(&str, &str); 2] = [("audit --tail 1000", "staff"), ("events --tail 1000", "shop/report")];

/// Data that the owner keeps outside of the cluster.
pub struct Office {
    _server: GitServer,
    blog: GitRepository,
    /// Path of the certificate that was uploaded for `blog.test`.
    certificate: String,
    /// Command that lists the services that were measured before the upgrade.
    measurements: String,
}

impl Office {
    /// Stores everything. The shop and the ledger must run, and `image` is a web server.
    pub fn create(cluster: &Cluster, image: &str) -> Self {
        for (store, _, _) in RECORDS {
            cluster.run_line(store);
        }
        let certificate = upload_certificate(cluster);
        let server = GitServer::start(cluster);
        let blog = server.create("blog");
        blog.commit(&[("compose.yaml", &BLOG.replace("IMAGE", image)), ("post", "first")]);
        let (url, token) = (server.http_url("blog"), server.token_file());
        cluster.run_line(&format!("source add blog {url} --token-file {token} --interval 10s"));
        cluster.docker().run_ok(&["run", "--detach", "--name", "box", image]);

        // A node stores its measurements at the end of each minute.
        let list = || cluster.run(&["stats", "--since", "1h", "-o", "name", ledger::SERVICE]).stdout;
        wait_until("the history has a sample", 2 * TIMEOUT, list, |names| names == b"ledger/db\n");
        let measurements = format!("stats --since 1h --until {:.0} -o name", jiff::Timestamp::now());
        Office { _server: server, blog, certificate, measurements }
    }

    /// Checks that all of it is there.
    pub fn expect_data(&self, cluster: &Cluster) {
        for (read, text) in RECORDS.map(|(_, read, text)| (read, text)).into_iter().chain(HISTORY) {
            cluster.wait_for_output(read, &[text]);
        }
        cluster.wait_for_output(&self.measurements, &[ledger::SERVICE]);
        assert_eq!(read_file(cluster, "blog/web", "/post"), "first");
        cluster.wait_for_route(0, "https://blog.test/", &["--cacert", &self.certificate]);
    }

    /// Checks that the source still has its token, and deploys a new commit.
    pub fn expect_deployment(&self, cluster: &Cluster) {
        self.blog.commit(&[("post", "second")]);
        cluster.run_line("source deploy blog");
        cluster.wait_for_output("exec blog/web cat /post", &["second"]);
    }
}

/// Gives the cluster a certificate for `blog.test`, and returns its path.
fn upload_certificate(cluster: &Cluster) -> String {
    let (certificate, key) = (cluster.path("blog.pem"), cluster.path("blog.key"));
    let options = "req -x509 -days 90 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=blog.test \
                   -addext subjectAltName=DNS:blog.test";
    let mut openssl = Command::new("openssl");
    let output = openssl.args(options.split(' ')).args(["-keyout", &key, "-out", &certificate]).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    cluster.run_line(&format!("certificate add --cert {certificate} --key {key}"));
    certificate
}

//! The certificate that a client gets, with OpenSSL as the client.

use std::process::{Command, Stdio};

use wharf_routes::{
    control::{Certificate, Request},
    table::Scheme,
};

use crate::bench::{Bench, echo};

fn run_openssl(line: &str) -> String {
    let output = Command::new("openssl").args(line.split(' ')).stdin(Stdio::null()).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

fn create_certificate(id: &str, names: &[&str], rank: u32, expires: u64) -> Certificate {
    let pem = run_openssl(&format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -subj /CN={id}"
    ));
    let names = names.iter().map(ToString::to_string).collect();
    Certificate { id: id.to_owned(), names, rank, expires, chain: pem.clone(), key: pem }
}

#[test]
fn a_name_gets_its_best_valid_certificate_or_the_fallback() {
    let bench = Bench::start(Scheme::Http, echo);
    let certificates = vec![
        create_certificate("fallback", &[], 0, u64::MAX),
        create_certificate("automatic", &["*.shop.test"], 2, u64::MAX),
        create_certificate("added", &["a.shop.test", "b.shop.test"], 3, u64::MAX),
        create_certificate("expired", &["c.shop.test"], 3, 1),
    ];
    bench.call(&Request::SetCertificates(certificates, Vec::new()), &[]);
    for (name, expected) in [
        ("a.shop.test", "added"),
        ("b.shop.test", "added"),
        ("c.shop.test", "automatic"),
        ("shop.test", "fallback"),
        ("two.levels.shop.test", "fallback"),
    ] {
        let seen =
            run_openssl(&format!("s_client -connect 127.0.0.1:{} -servername {name}", bench.https_port));
        assert!(seen.replace(' ', "").contains(&format!("subject=CN={expected}")), "{name}: {seen}");
    }
}

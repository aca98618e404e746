//! Starts identity providers on the host of the first controller.

use std::path::Path;
use wharf_tests::{Cluster, Process};

pub fn find_script(name: &str) -> String {
    format!("{}/tests/clusters/logins/{name}", env!("CARGO_MANIFEST_DIR"))
}

pub fn start_provider(cluster: &Cluster, name: &str, args: &[&str]) -> Process {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/login-provider");
    assert!(
        directory.join("complete").exists(),
        "oidc-provider-mock is missing: run `deploy/test cluster logins`, which installs it"
    );
    let mut command =
        cluster.controller_host(0).command(directory.join("bin/python").to_str().expect("the path is UTF-8"));
    command.args(args);
    Process::spawn(command, Path::new(&cluster.path(&format!("{name}-provider.log"))))
}

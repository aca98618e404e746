//! Runs a cluster from the programs that the manual's `cargo install` names. They are copies, because a real
//! installation would build everything again; `deploy/test install` does that.

use nix::mount::{MsFlags, mount};
use serde_json::Value;
use std::{fs, path::Path, process::Command};
use wharf_tests::{
    Cluster, Options, find_clusters_directory, import_busybox, program_directory, share_root_mount,
};

const INSTALL: &str = "    cargo install --locked --git URL ";

/// Returns the packages that a page tells its reader to install.
fn read_packages(page: &Path) -> Vec<String> {
    let text = fs::read_to_string(page).unwrap();
    let packages =
        text.lines().find_map(|line| line.strip_prefix(INSTALL)).expect("the page has the command");
    packages.split(' ').map(str::to_owned).collect()
}

/// Returns the programs that Cargo installs for these packages.
fn list_programs(checkout: &Path, packages: &[String]) -> Vec<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--no-deps", "--offline", "--format-version=1"]).current_dir(checkout);
    let output = cargo.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    let members = metadata["packages"].as_array().unwrap();
    let find = |name: &String| members.iter().find(|member| member["name"] == name.as_str()).expect(name);
    let targets = packages.iter().flat_map(|name| find(name)["targets"].as_array().unwrap());
    let programs = targets.filter(|target| target["kind"][0] == "bin");
    programs.map(|target| target["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_cluster_runs_from_installed_programs_without_the_checkout() {
    let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let packages = read_packages(&checkout.join("README.md"));
    assert_eq!(packages, read_packages(&checkout.join("docs/platforms.md")));
    let built = program_directory();
    let installed = tempfile::tempdir_in(find_clusters_directory()).unwrap();
    for program in list_programs(checkout, &packages) {
        fs::copy(built.join(&program), installed.path().join(&program)).unwrap();
    }

    share_root_mount();
    std::env::set_current_dir("/").unwrap();
    for hidden in [built.as_path(), checkout] {
        mount(Some("hidden"), hidden, Some("tmpfs"), MsFlags::MS_RDONLY, None::<&str>).unwrap();
    }
    assert!(!checkout.join("Cargo.toml").exists() && !built.join("wharf").exists());

    // The image needs the registry, its container a shim, and its route a proxy.
    let options = Options { controllers: 1, agents: 1, ..Options::default() };
    let cluster = Cluster::start_with_programs(installed.path().to_owned(), options);
    let image = import_busybox(&cluster, "1");
    cluster.apply(&format!(
        "name: site
services:
  web:
    image: {image}
    command: [httpd, -f, -h, /etc]
    init: true
    x-wharf-route: site.test:80
"
    ));
    let authority = cluster.write_file("ca.pem", &cluster.run_line("certificate authority"));
    assert_eq!(cluster.wait_for_route(0, "https://site.test/version", &["--cacert", &authority]), "1\n");
}

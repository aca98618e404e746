//! Installs, upgrades and removes Wharf on machines with systemd, with the Debian package.

use std::process::Command;

/// Runs a script of `tools/scripts` with the programs under test.
pub(crate) fn run_script(name: &str, args: &[&str]) {
    let script = format!("{}/../tools/scripts/{name}", env!("CARGO_MANIFEST_DIR"));
    let status =
        Command::new(&script).args(args).env("WHARF_BIN_DIR", wharf_tests::program_directory()).status();
    assert!(status.expect("the script can be run").success(), "see the output of {script}");
}

#[test]
fn the_package_starts_a_cluster_and_its_upgrade_stops_no_container() {
    run_script("test-package", &[]);
}

#[test]
fn a_published_release_gives_the_client_and_the_programs_of_the_quickstart() {
    run_script("test-download", &[]);
}

#[test]
fn what_a_machine_lacks_is_named_before_the_build() {
    run_script("test-host", &[]);
}

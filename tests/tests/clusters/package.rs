//! Installs, upgrades and removes the packages on machines with systemd.

use std::process::Command;

fn run_script(name: &str) {
    let script = format!("{}/../tools/scripts/{name}", env!("CARGO_MANIFEST_DIR"));
    let status = Command::new(&script)
        .env("WHARF_BIN_DIR", wharf_tests::program_directory())
        .status()
        .expect("the script starts");
    assert!(status.success(), "see the output of {script}");
}

#[test]
fn the_package_starts_a_cluster_and_its_upgrade_stops_no_container() {
    run_script("test-package");
}

#[test]
fn machines_are_added_checked_upgraded_and_removed_through_ssh() {
    run_script("test-machines");
}

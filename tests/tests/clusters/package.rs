//! Installs, upgrades and removes the Debian package on two machines with systemd.

use std::process::Command;

#[test]
fn the_package_starts_a_cluster_and_its_upgrade_stops_no_container() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/scripts/test-package");
    let status =
        Command::new(script).env("WHARF_BIN_DIR", wharf_tests::program_directory()).status().unwrap();
    assert!(status.success(), "see the output of {script}");
}

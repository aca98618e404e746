//! Adds, upgrades, restores and removes machines with systemd through SSH.

use crate::package::run_script;

#[test]
fn machines_are_added_upgraded_and_removed() {
    run_script("test-machines", &["linked"]);
}

#[test]
fn a_cluster_is_restored_on_a_new_machine() {
    run_script("test-machines", &["restore"]);
}

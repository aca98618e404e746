//! Adds, upgrades, reboots, restores and removes machines with systemd through SSH.

use crate::{
    package::run_script,
    tutorials::reader::{Computer, Reader},
};
use std::{
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

/// Three machines without Wharf, and the packages for them. Dropping this removes them.
struct EmptyMachines {
    script: Child,
    work: PathBuf,
}

impl EmptyMachines {
    fn start() -> Self {
        let mut command =
            Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../tools/scripts/test-machines"));
        command.arg("empty").env("WHARF_BIN_DIR", wharf_tests::program_directory());
        let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut script = started.expect("the script can be run");
        let mut lines = BufReader::new(script.stdout.as_mut().expect("the output is piped")).lines();
        let work = lines.find_map(|line| line.ok()?.strip_prefix("ready in ").map(PathBuf::from));
        EmptyMachines { script, work: work.expect("the machines start") }
    }
}

impl Computer for EmptyMachines {
    fn create_bash(&self) -> Command {
        let path = format!("{}/bin:{}", self.work.display(), std::env::var("PATH").expect("PATH is set"));
        let mut bash = Command::new("bash");
        bash.env("PATH", path).env("WHARF_CONFIG_DIR", self.work.join("config"));
        bash.env("WHARF_RELEASE", self.work.join("1.0.2"));
        bash
    }

    fn find_directory(&self) -> PathBuf {
        self.work.join("reader")
    }

    fn find_public_registry(&self) -> Option<String> {
        None
    }
}

impl Drop for EmptyMachines {
    fn drop(&mut self) {
        // This closes the script's input, which ends it. It fails if a program has panicked.
        let status = self.script.wait().expect("the script was started");
        assert!(status.success() || std::thread::panicking(), "see the errors of test-machines");
    }
}

#[test]
fn the_tour_adds_three_machines() {
    let machines = EmptyMachines::start();
    let replacements = [
        ("203.0.113.7", "10.79.0.11"),
        ("203.0.113.8", "10.79.0.12"),
        ("203.0.113.9", "10.79.0.13"),
        ("wharf_0.2.0", "wharf_1.0.2"),
    ];
    Reader::open(&machines, "docs/tour.md", &replacements).follow("1. Add the machines");
}

#[test]
fn machines_are_added_and_upgraded() {
    run_script("test-machines", &["adding"]);
}

#[test]
fn machines_leave() {
    run_script("test-machines", &["leaving"]);
}

#[test]
fn machines_reboot_in_turn_under_load() {
    run_script("test-machines", &["rebooting"]);
}

#[test]
fn a_server_changes_its_address() {
    run_script("test-machines", &["addresses"]);
}

#[test]
fn docker_is_adopted_without_its_units_and_cron_jobs() {
    run_script("test-adoption", &[]);
}

#[test]
fn a_cluster_is_restored_on_a_new_machine() {
    run_script("test-machines", &["restore"]);
}

//! Names for each kind of problem the test that follows its remedy. A new kind does not compile without one.

use std::{fs, path::Path};

use wharf_problems::Kind;

/// How a kind of problem is known to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// The test of this module runs a remedy that ends it.
    EndsHere,
    /// The test of this module runs a remedy that shows the cause. The text says why no command can end it.
    ExplainedHere(&'static str),
    /// A test in this file, from the root of the repository, runs a remedy that ends it.
    EndsIn(&'static str),
    /// No test runs a remedy, for this reason.
    NotRun(&'static str),
}

const FILE: &str = "a person has to correct the Compose file, or the program";
const SYSTEMD: &str = "its remedies need systemd on the machine";

pub(super) fn find_proof(kind: Kind) -> Proof {
    use Proof::{EndsHere, EndsIn, ExplainedHere, NotRun};
    match kind {
        Kind::ControllerUnreachable
        | Kind::NodeLost
        | Kind::CommitDelayed
        | Kind::UpdateStopped
        | Kind::UpdateRolledBack
        | Kind::JobOverdue
        | Kind::BackupFailing
        | Kind::DataSplit
        | Kind::FileConflict
        | Kind::PathSplit => EndsHere,
        Kind::ServiceFailing => EndsIn("tests/sim/tests/scripts/cases/remedy_failing_service.script"),
        Kind::NoNode => EndsIn("tests/sim/tests/scripts/cases/remedy_stranded_volume.script"),
        Kind::ServiceWaiting => EndsIn("tests/sim/tests/scripts/cases/remedy_waiting_service.script"),
        Kind::DataMissing => EndsIn("tests/sim/tests/scripts/cases/remedy_missing_data.script"),
        Kind::ClusterSilent => EndsIn("tests/tests/clusters/disaster_recovery.rs"),
        Kind::AdoptionStalled => EndsIn("tests/tests/clusters/adoption.rs"),
        Kind::RegistryUnreachable => EndsIn("tests/tests/clusters/lost_registry.rs"),
        Kind::RegistryUnreplicated => EndsIn("tools/scripts/test-machines"),
        Kind::DnsFailing => EndsIn("tests/tests/clusters/site_certificates/dns_records.rs"),
        Kind::CertificateFailing => EndsIn("tests/tests/clusters/status.rs"),
        Kind::FailoverWaiting => EndsIn("tests/tests/clusters/standbys.rs"),
        Kind::StateBackupFailing => EndsIn("tests/tests/clusters/state_backups.rs"),
        Kind::NetworkSplit | Kind::PortsSplit => EndsIn("tests/tests/clusters/compose_placement.rs"),
        Kind::ClusterTimeWrong => EndsIn("controller/tests/cluster/clocks.rs"),
        Kind::SlowStart
        | Kind::JobFailed
        | Kind::ContainerFailing
        | Kind::RouteUnusable
        | Kind::RouteDown
        | Kind::RouteErrors
        | Kind::CommitFailed
        | Kind::ImageUpdateFailing => ExplainedHere(FILE),
        Kind::NodeTroubled | Kind::DiskFilling => {
            ExplainedHere("a person has to choose the data that can go")
        }
        Kind::PortTaken | Kind::ProxyFailing => ExplainedHere("another program has the port"),
        Kind::NodeLimited => ExplainedHere("it is a property of the machine, so its remedy only silences it"),
        Kind::NodeNeeded => ExplainedHere("it needs another machine"),
        Kind::SourceFailing | Kind::TargetFailing => ExplainedHere("the fault is on another server"),
        Kind::BackupOverdue => ExplainedHere("it ends with the backup that runs"),
        Kind::NoLeader | Kind::NodeRemoved | Kind::RegistryDiverged => NotRun(SYSTEMD),
        Kind::QuorumLost | Kind::FailedOver => NotRun("it reports a past event, and ends after a fixed time"),
        Kind::ControllerTroubled => {
            NotRun("no command of Wharf frees the disk of a controller, or sets its clock")
        }
        Kind::NodesUnreached => NotRun("only the owner of the network can repair it"),
        Kind::DockerRevived => NotRun("a person has to find the program that starts the containers"),
        Kind::NodeClockWrong => NotRun("its command would set the clock of this machine"),
        Kind::StandbyBehind | Kind::StandbyLimited => {
            NotRun("it needs another node or disk, and its command only shows the state")
        }
    }
}

#[test]
fn the_tests_that_follow_remedies_name_their_kinds() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for kind in Kind::ALL {
        match find_proof(*kind) {
            Proof::EndsIn(file) => {
                let text = fs::read_to_string(root.join(file)).unwrap_or_default();
                assert!(text.contains(kind.name()), "{file} does not name {}", kind.name());
            }
            Proof::ExplainedHere(reason) | Proof::NotRun(reason) => assert!(!reason.is_empty(), "{kind:?}"),
            Proof::EndsHere => {}
        }
    }
}

//! Names for each kind of problem the test that follows its remedy. A new kind does not compile without one.

use std::{fs, path::Path};

use wharf_problems::Kind;

/// How a kind of problem is known to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// The test of this module runs a remedy that ends it.
    EndsHere,
    /// The test of this module runs a remedy that shows the cause, removes that cause, and sees the end.
    ExplainedHere,
    /// The test of this module removes the cause, and sees the end. No remedy can run there, for this reason.
    CauseEndsHere(&'static str),
    /// A test in this file, from the root of the repository, runs a remedy that ends it.
    EndsIn(&'static str),
    /// No command of Wharf ends it. A test in this file sees it end with its cause.
    CauseEndsIn(&'static str),
}

pub(super) fn find_proof(kind: Kind) -> Proof {
    use Proof::{CauseEndsHere, CauseEndsIn, EndsHere, EndsIn, ExplainedHere};
    match kind {
        Kind::ControllerUnreachable
        | Kind::NodeLost
        | Kind::CommitDelayed
        | Kind::UpdateStopped
        | Kind::UpdateRolledBack
        | Kind::JobOverdue
        | Kind::JobFailed
        | Kind::ImageUpdateFailing
        | Kind::TargetFailing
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
        Kind::RouteDown => EndsIn("tests/sim/tests/scripts/cases/remedy_taken_route_port.script"),
        Kind::NodeRemoved => EndsIn("tests/tests/clusters/removed_nodes.rs"),
        Kind::RegistryDiverged => EndsIn("tests/tests/clusters/lost_registry.rs"),
        Kind::SlowStart
        | Kind::ContainerFailing
        | Kind::RouteUnusable
        | Kind::RouteErrors
        | Kind::CommitFailed
        | Kind::NodeTroubled
        | Kind::DiskFilling
        | Kind::PortTaken
        | Kind::ProxyFailing
        | Kind::NodeLimited
        | Kind::NodeNeeded
        | Kind::SourceFailing
        | Kind::BackupOverdue => ExplainedHere,
        Kind::NoLeader => CauseEndsHere("its remedies need systemd on the machine"),
        Kind::ControllerTroubled => {
            CauseEndsHere("its remedies look at the disks and the clock of a machine")
        }
        Kind::NodesUnreached => CauseEndsHere("its remedy is for the time after the repair of the network"),
        Kind::DockerRevived => CauseEndsIn("tests/tests/clusters/adoption.rs"),
        Kind::QuorumLost | Kind::NodeClockWrong => CauseEndsIn("crates/problems/tests/troubles/machines.rs"),
        Kind::StandbyBehind | Kind::StandbyLimited | Kind::FailedOver => {
            CauseEndsIn("crates/problems/tests/troubles/standbys.rs")
        }
    }
}

#[test]
fn the_tests_that_follow_remedies_name_their_kinds() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for kind in Kind::ALL {
        match find_proof(*kind) {
            Proof::EndsIn(file) | Proof::CauseEndsIn(file) => {
                let text = fs::read_to_string(root.join(file)).unwrap_or_default();
                assert!(text.contains(kind.name()), "{file} does not name {}", kind.name());
            }
            Proof::CauseEndsHere(reason) => assert!(!reason.is_empty(), "{kind:?}"),
            Proof::EndsHere | Proof::ExplainedHere => {}
        }
    }
}

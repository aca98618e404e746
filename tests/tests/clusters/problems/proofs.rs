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
    /// A test in this file, from the root of the repository, runs a remedy that ends it.
    EndsIn(&'static str),
    /// A test in the file `remedy` runs a remedy, which shows the cause or clears up after it. One in `end`
    /// sees the problem end, with its cause or because it reports an event of the past.
    ExplainedIn { remedy: &'static str, end: &'static str },
    /// Its only remedy is a program of systemd, which no test on clusters has. A test in this file sees it
    /// end with its cause.
    NeedsSystemd(&'static str),
    /// Only data of a feature level at which no controller runs can cause it. The simulation checks its cause
    /// in this file, but no test runs its remedy.
    NeedsOldData(&'static str),
}

pub(super) fn find_proof(kind: Kind) -> Proof {
    use Proof::{EndsHere, EndsIn, ExplainedHere, ExplainedIn, NeedsOldData, NeedsSystemd};
    let lost_store = "tests/tests/clusters/standbys/lost_store.rs";
    let standbys = "crates/operation/problems/tests/troubles/standbys.rs";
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
        Kind::NoTrustedNode => EndsIn("tests/sim/tests/scripts/cases/remedy_no_trusted_node.script"),
        Kind::ClusterSilent | Kind::NoLeader => EndsIn("tests/tests/clusters/disaster_recovery.rs"),
        Kind::AdoptionIncomplete | Kind::AdoptionStalled | Kind::DockerRevived => {
            EndsIn("tests/tests/clusters/adoption.rs")
        }
        Kind::RegistryUnreachable => EndsIn("tests/tests/clusters/lost_registry.rs"),
        Kind::RegistryUnreplicated => EndsIn("tools/scripts/test-machines"),
        Kind::DnsFailing => EndsIn("tests/tests/clusters/site_certificates/dns_records.rs"),
        Kind::CertificateFailing => EndsIn("tests/tests/clusters/status.rs"),
        Kind::FailoverWaiting => EndsIn("tests/tests/clusters/standbys.rs"),
        Kind::StateBackupFailing => EndsIn("tests/tests/clusters/state_backups.rs"),
        Kind::NightlyBackupsOff => EndsIn("tests/formats/tests/formats/level8/repository.rs"),
        Kind::RepositoryUnusable | Kind::NotSaved => EndsIn("tests/tests/clusters/nightly_backups.rs"),
        Kind::NetworkSplit => NeedsOldData("tests/sim/src/features.rs"),
        Kind::PortsSplit => EndsIn("tests/tests/clusters/compose_placement.rs"),
        Kind::ClusterTimeWrong => EndsIn("controller/tests/cluster/clocks.rs"),
        Kind::RouteDown => EndsIn("tests/sim/tests/scripts/cases/remedy_taken_route_port.script"),
        Kind::NodeRemoved | Kind::NodeCopied => EndsIn("tests/tests/clusters/removed_nodes.rs"),
        Kind::TrafficUnencrypted | Kind::RouteUnencrypted => {
            EndsIn("tests/tests/clusters/encrypted_traffic.rs")
        }
        Kind::SecretOutdated => EndsIn("tests/tests/clusters/stores.rs"),
        Kind::DatabaseOpen => EndsIn("crates/operation/problems/tests/troubles/open_databases.rs"),
        Kind::OutOfMemory => EndsIn("tests/tests/clusters/node_faults.rs"),
        Kind::RegistryDiverged => EndsIn("tests/tests/clusters/lost_registry.rs"),
        Kind::SlowStart
        | Kind::ContainerFailing
        | Kind::RouteUnusable
        | Kind::RouteErrors
        | Kind::CommitFailed
        | Kind::ControllerTroubled
        | Kind::NodesUnreached
        | Kind::NodeTroubled
        | Kind::DiskFilling
        | Kind::PortTaken
        | Kind::ProxyFailing
        | Kind::NodeLimited
        | Kind::NodeNeeded
        | Kind::SourceFailing
        | Kind::BackupOverdue => ExplainedHere,
        Kind::StandbyBehind => ExplainedIn { remedy: lost_store, end: lost_store },
        Kind::StandbyLimited => ExplainedIn { remedy: lost_store, end: standbys },
        Kind::FailedOver => ExplainedIn { remedy: "tests/tests/clusters/standbys.rs", end: standbys },
        Kind::QuorumLost | Kind::NodeClockWrong => {
            NeedsSystemd("crates/operation/problems/tests/troubles/machines.rs")
        }
    }
}

#[test]
fn the_tests_that_follow_remedies_name_their_kinds() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for kind in Kind::ALL {
        let files = match find_proof(*kind) {
            Proof::EndsIn(file) | Proof::NeedsSystemd(file) | Proof::NeedsOldData(file) => vec![file],
            Proof::ExplainedIn { remedy, end } => vec![remedy, end],
            Proof::EndsHere | Proof::ExplainedHere => Vec::new(),
        };
        for file in files {
            let text = fs::read_to_string(root.join(file)).unwrap_or_default();
            assert!(text.contains(kind.name()), "{file} does not name {}", kind.name());
        }
    }
}

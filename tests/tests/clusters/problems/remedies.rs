//! Runs the remedies of problems as they are printed, and checks that each kind has one that helps.

use std::{cell::RefCell, collections::BTreeSet, process::Output};

use serde_json::Value;
use wharf_problems::{Kind, ProblemId};
use wharf_tests::{Cluster, wait_until};

use super::list_problems;

/// Kinds whose remedies this test does not run, with the reasons.
const NOT_RUN: &[(Kind, &str)] = &[
    (Kind::NoLeader, "it needs systemd, and `disaster_recovery` recovers a survivor"),
    (Kind::QuorumLost, "it is over, and its command reads the journal of systemd"),
    (Kind::ClusterTimeWrong, "all hosts share one clock; the controller's test `clocks` sets the time back"),
    (Kind::ControllerTroubled, "no command of Wharf frees the disk of a controller, or sets its clock"),
    (
        Kind::NodesUnreached,
        "only the owner of the network can repair it; `limited_ports` runs `wharf doctor`",
    ),
    (Kind::NetworkSplit, "it needs a stack from an older feature level; `compose_placement` runs its remedy"),
    (Kind::PortsSplit, "`compose_placement` causes it, and runs its remedy"),
    (Kind::AdoptionStalled, "it needs a dockerd; `adoption` causes it, and goes back"),
    (Kind::DockerRevived, "it needs a dockerd; `adoption` causes it, and removes the container"),
    (Kind::NodeClockWrong, "its command would set the clock of this machine"),
    (Kind::NodeRemoved, "`removed_nodes` causes it, and stops the agent without systemd"),
    (Kind::RegistryUnreachable, "`lost_registry` causes it, and replaces the registry"),
    (Kind::RegistryUnreplicated, "`lost_registry` causes it, and `test-machines` runs its remedy"),
    (Kind::RegistryDiverged, "`lost_registry` causes it, and both remedies need systemd"),
    (Kind::DnsFailing, "it needs the name server of `site_certificates`, which runs its remedy"),
    (Kind::ClusterSilent, "it needs a restore; `state_backups` causes it, and runs its remedy"),
    (Kind::StateBackupFailing, "`state_backups` causes it, and runs its remedy"),
    (
        Kind::StandbyBehind,
        "it needs a volume with a standby, as in `standbys`, and its command only lists volumes",
    ),
    (Kind::StandbyLimited, "it needs a volume with a standby; `standbys` causes it, and runs its remedy"),
    (Kind::FailedOver, "it needs the loss of a writer; `standbys` causes that, and removes the snapshot"),
    (Kind::FailoverWaiting, "it needs the loss of a writer; `standbys` causes that, and accepts the loss"),
    (Kind::CertificateFailing, "it needs an authority; `status` runs the remedy for an expired certificate"),
];

/// User who follows remedies.
#[derive(Default)]
pub(super) struct Operator {
    /// Kinds for which a remedy has helped.
    helped: RefCell<BTreeSet<Kind>>,
}

impl Operator {
    /// Returns the command of a problem's remedy that begins like this.
    pub(super) fn find_command(&self, cluster: &Cluster, id: &str, start: &str) -> String {
        let find = |problems: &Vec<Value>| {
            let remedies = problems.iter().find(|problem| problem["id"] == id)?["remedies"].as_array()?;
            let mut commands = remedies.iter().filter_map(|remedy| remedy["command"].as_str());
            commands.find(|command| command.starts_with(start)).map(str::to_owned)
        };
        let read = || list_problems(&cluster.read_status("-o json"));
        let problems = wait_until(&format!("{id} offers {start}"), 120, read, |all| find(all).is_some());
        self.helped.borrow_mut().extend(ProblemId::parse(id).map(|id| id.kind));
        find(&problems).unwrap_or_default()
    }

    /// Runs a remedy whose output has to explain the problem with the text `cause`.
    pub(super) fn look_up(&self, cluster: &Cluster, id: &str, start: &str, cause: &str) {
        let command = self.find_command(cluster, id, start);
        let output = run_command(cluster, &command);
        let printed = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
        assert!(printed.contains(cause), "{id}: {command} does not show {cause}:\n{printed}");
    }

    /// Runs a remedy that has to end the problem.
    pub(super) fn repair(&self, cluster: &Cluster, id: &str, start: &str) {
        expect_end(cluster, id, &self.find_command(cluster, id, start));
    }

    /// Fails for a kind whose remedy was not run, unless it has a reason for that.
    pub(super) fn check_all_kinds(&self) {
        let helped = self.helped.borrow();
        let is_excused = |kind: &Kind| NOT_RUN.iter().any(|(other, _)| other == kind);
        let wrong =
            Vec::from_iter(Kind::ALL.iter().filter(|kind| helped.contains(*kind) == is_excused(kind)));
        assert!(wrong.is_empty(), "either run a remedy of {wrong:?}, or give a reason in NOT_RUN");
    }
}

/// Runs a printed command, and confirms its question.
pub(super) fn run_command(cluster: &Cluster, command: &str) -> Output {
    let mut words = Vec::from_iter(command.split(' ').skip(1).map(|word| word.trim_matches('\'')));
    let output = cluster.run(&words);
    if !String::from_utf8_lossy(&output.stderr).contains("--yes") || output.status.success() {
        return output;
    }
    words.push("--yes");
    cluster.run(&words)
}

/// Runs a printed command, and waits for the end of the problem.
pub(super) fn expect_end(cluster: &Cluster, id: &str, command: &str) {
    let output = run_command(cluster, command);
    assert!(output.status.success(), "{id}: {command}: {output:?}");
    let has_ended = |problems: &Vec<Value>| problems.iter().all(|problem| problem["id"] != id);
    wait_until(&format!("{command} ends {id}"), 120, || cluster.list_problems(), has_ended);
}

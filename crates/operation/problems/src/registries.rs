//! Problems of the cluster's image registry, and their consequences for tasks.
//!
//! The registry has a primary replica, which serves clients, and can have standbys, which copy it. A standby
//! is in sync if it has every acknowledged write.

use wharf_model::{SSH_LABEL, TaskState, image_registry};
use wharf_proto::{
    remedies::RemedyKind,
    v1::{Problem, Task},
};
use wharf_replicated::state::State;

use crate::{
    Kind, Severity, Subject, TypedProblem, Work, find_subject,
    machines::list_address_remedies,
    problem::{advise, advise_on_machine, create_problem},
};

/// Smallest number of controllers that can decide a failover after the loss of a machine.
const FAILOVER_CONTROLLERS: usize = 3;
/// Kinds that a failed pull can cause.
const KINDS_OF_TASKS: [Kind; 5] =
    [Kind::ServiceFailing, Kind::SlowStart, Kind::UpdateStopped, Kind::JobFailed, Kind::ContainerFailing];

/// Returns the problem of a registry that has not answered.
#[must_use]
pub fn describe_unreachable_registry(host: &str, error: &str, planned: Option<Work>) -> Problem {
    let title = format!("The registry {host} is unreachable");
    let reason = format!("Builds and pushes fail, and nodes get its images only from each other: {error}");
    let remedies = vec![
        advise_on_machine("On its machine, check:", &["systemctl", "status", "wharf-registry"]),
        advise(
            "If it is lost for good, set up another one on a node, with the images that the nodes have:",
            &["registry", "replace", host, "--machine", "NODE"],
        ),
    ];
    let problem =
        create_problem(Kind::RegistryUnreachable, host, Severity::Critical, title, &reason, remedies);
    Problem { planned: planned.map(Work::name).unwrap_or_default().to_owned(), ..problem }
}

/// Returns the problem of a registry that has not answered, because the machine of `node` has lost `address`.
#[must_use]
pub fn describe_moved_registry(host: &str, node: &str, address: &str) -> Problem {
    let title = format!("The registry {host} is unreachable");
    let reason =
        format!("Builds and pushes fail, because its machine {node} no longer has the address {address}");
    create_problem(
        Kind::RegistryUnreachable,
        host,
        Severity::Critical,
        title,
        &reason,
        list_address_remedies(),
    )
}

/// Returns the problem of a registry whose primary has started, and does not serve without its standbys.
#[must_use]
pub fn describe_waiting_primary(host: &str, primary: &str) -> Problem {
    let title = format!("The registry {host} waits for a standby");
    let reason = format!(
        "Its primary at {primary} has started, and only a complete standby can tell whether its disk has all \
         images. Builds and pushes fail until then"
    );
    let remedies = vec![
        advise_on_machine(
            "On the machines of its standbys, check:",
            &["systemctl", "status", "wharf-registry"],
        ),
        advise(
            "To go on with the images that the primary has:",
            &["registry", "replace", host, "--with", primary],
        ),
    ];
    create_problem(Kind::RegistryUnreachable, host, Severity::Critical, title, &reason, remedies)
}

/// Returns a problem if replicas stay unused, because they may have images that the primary lacks.
#[must_use]
pub fn describe_diverged_replicas(host: &str, addresses: &[String]) -> Option<Problem> {
    let first = addresses.first()?;
    let title = format!("The registry {host} may lack pushed images");
    let reason = format!(
        "The primary does not descend from the store at {}, which is kept and not used",
        addresses.join(", ")
    );
    let remedies = vec![
        advise(
            "To serve that store instead, stop wharf-registry on the other replicas, and run:",
            &["registry", "replace", host, "--with", first],
        ),
        advise_on_machine(
            "To make it a standby, move the directory `store` out of its data directory, and run there:",
            &["systemctl", "restart", "wharf-registry"],
        ),
    ];
    Some(create_problem(Kind::RegistryDiverged, host, Severity::Warning, title, &reason, remedies))
}

/// Returns a problem if a registry should have an in-sync standby, but has none. A standby is expected:
///
/// * if the registry has had one before, and the cluster has more than one controller;
/// * otherwise, only in clusters where `wharf machine add` would start one. They have enough controllers for
///   a failover, and nodes that were set up over SSH.
#[must_use]
pub fn examine_registry_standbys(state: &State, host: &str) -> Option<Problem> {
    let roles = state.registry(host)?.roles.as_ref()?;
    let controllers = state.controllers().count();
    let is_set_up_over_ssh = || state.nodes().any(|node| node.labels.contains_key(SSH_LABEL));
    let is_expected = if roles.is_replicated {
        controllers > 1
    } else {
        controllers >= FAILOVER_CONTROLLERS && is_set_up_over_ssh()
    };
    if !is_expected || !roles.in_sync.is_empty() {
        return None;
    }
    let primary = &roles.primary.address;
    let cause = match roles.standbys.first() {
        Some(standby) => format!("The standby at {} has not copied all images", standby.address),
        None => "No standby is running".to_owned(),
    };
    let title = format!("The registry {host} has no complete copy");
    let reason = format!("{cause}. If {primary} is lost, images are lost, and builds and pushes fail");
    let mut remedies = Vec::new();
    if roles.is_replicated {
        remedies.push(advise_on_machine(
            "On the machines of its standbys, check:",
            &["journalctl", "-u", "wharf-registry"],
        ));
    }
    remedies.push(advise(
        "To start standbys, name the machines of the controllers:",
        &["machine", "add", "MACHINE..."],
    ));
    Some(create_problem(Kind::RegistryUnreplicated, host, Severity::Warning, title, &reason, remedies))
}

/// Returns the registry from which the last failed one of `tasks` could not pull its image.
pub(crate) fn find_failed_registry(tasks: &[Task]) -> Option<&str> {
    let failed =
        tasks.iter().filter(|task| matches!(task.state(), Some(TaskState::Failed | TaskState::Rejected)));
    let last = failed.max_by_key(|task| task.since)?;
    last.failed_pull.then(|| image_registry(&last.image))
}

/// Returns whether `outage` is the problem of a registry from which the task of `problem` cannot pull.
pub(crate) fn is_failed_pull(problem: &Problem, outage: &Problem) -> bool {
    let Some(Subject::Registry(host)) = find_subject(outage) else { return false };
    outage.kind() == Some(Kind::RegistryUnreachable)
        && problem.kind().is_some_and(|kind| KINDS_OF_TASKS.contains(&kind))
        && problem.failed_registry == host
}

/// If a task cannot pull because of the registry outage `cause`, puts the remedies of the outage first. The
/// remedies that offer a task's log or a change of the Compose file are removed, because they would not help.
pub(crate) fn explain_failed_pull(problem: &mut Problem, cause: &Problem) {
    if is_failed_pull(problem, cause) {
        problem.remedies.retain(|remedy| !matches!(remedy.kind(), RemedyKind::TaskLog | RemedyKind::Apply));
        problem.remedies = [cause.remedies.as_slice(), problem.remedies.as_slice()].concat();
    }
}

//! The problem of a registry of the cluster that does not answer, and its consequences for tasks.

use wharf_proto::v1::Problem;

use crate::{
    Kind, Severity, Subject, TypedProblem, Work, find_subject,
    problem::{advise, create_problem},
    services::APPLY,
};

/// Kinds whose reason quotes the message of a task.
const KINDS_OF_TASKS: [Kind; 5] =
    [Kind::ServiceFailing, Kind::SlowStart, Kind::UpdateStopped, Kind::JobFailed, Kind::ContainerFailing];

/// Returns the problem of a registry that has not answered.
#[must_use]
pub fn describe_unreachable_registry(host: &str, error: &str, planned: Option<Work>) -> Problem {
    let title = format!("The registry {host} is unreachable");
    let reason = format!("Builds and pushes fail, and nodes get its images only from each other: {error}");
    let remedies = vec![
        advise("On its machine, check:", "systemctl status wharf-registry"),
        advise(
            "If it is lost for good, set up another one on a node, with the images that the nodes have:",
            format!("wharf registry replace {host} --machine NODE"),
        ),
    ];
    let problem =
        create_problem(Kind::RegistryUnreachable, host, Severity::Critical, title, &reason, remedies);
    Problem { planned: planned.map(Work::name).unwrap_or_default().to_owned(), ..problem }
}

/// Returns whether `outage` is the problem of a registry from which the task of `problem` cannot pull. Of all messages of tasks,
/// only those about the image name its registry.
pub(crate) fn is_failed_pull(problem: &Problem, outage: &Problem) -> bool {
    let Some(Subject::Registry(host)) = find_subject(outage) else { return false };
    problem.kind().is_some_and(|kind| KINDS_OF_TASKS.contains(&kind))
        && problem.reason.split(' ').any(|word| word.split_once('/').is_some_and(|(first, _)| first == host))
}

/// Replaces the advice about logs and Compose files by the remedies of `cause`, if that is why a task cannot pull.
pub(crate) fn explain_failed_pull(problem: &mut Problem, cause: &Problem) {
    if is_failed_pull(problem, cause) {
        problem.remedies.retain(|remedy| remedy.task.is_empty() && remedy.command != APPLY);
        problem.remedies = [cause.remedies.as_slice(), problem.remedies.as_slice()].concat();
    }
}

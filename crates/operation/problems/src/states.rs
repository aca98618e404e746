//! States of services and stacks in one word, for the lists of the console and the terminal.

use wharf_model::{Activity, RUN_STACK, RolloutState};
use wharf_proto::v1::{Problem, Rollout, Service};

use crate::{Kind, Severity, TypedProblem};

/// Category of a state, which determines how it is highlighted. The tone that needs most attention compares
/// as smallest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    /// Something does not work.
    Bad,
    /// It works, but needs a person.
    Warning,
    /// It is changing.
    Busy,
    /// It works.
    Good,
    /// It is not meant to run now.
    Quiet,
}

impl Tone {
    /// Returns the name in small letters.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Tone::Bad => "bad",
            Tone::Warning => "warning",
            Tone::Busy => "busy",
            Tone::Good => "good",
            Tone::Quiet => "quiet",
        }
    }
}

/// Returns the tone for the severity of a problem.
#[must_use]
pub fn find_tone(problem: &Problem) -> Tone {
    if problem.severity() == Severity::Critical { Tone::Bad } else { Tone::Warning }
}

/// Returns the state of a service. The first matching case applies.
#[must_use]
pub fn judge_service(service: &Service, problems: &[Problem]) -> (Tone, &'static str) {
    // A service that only passes on the errors of another one is not failing.
    let is_passed_on =
        |problem: &Problem| problem.kind() == Some(Kind::RouteErrors) && !problem.cause.is_empty();
    let own_problems =
        problems.iter().filter(|problem| problem.service == service.name && !is_passed_on(problem));
    let worst_problem = own_problems.map(find_tone).min();
    // `finished` counts the slots whose task has completed and is not restarted. `completed` counts the
    // completed slots of a job.
    let ended_slots = service.finished.max(service.completed);
    let is_standalone_container = service.stack == RUN_STACK;
    match (worst_problem, service.rollout.as_ref().and_then(Rollout::state)) {
        _ if service.removing => (Tone::Busy, "removing"),
        _ if service.stopped != 0 && service.running > 0 => (Tone::Busy, "stopping"),
        _ if service.stopped != 0 => (Tone::Quiet, "stopped"),
        (Some(Tone::Bad), _) => (Tone::Bad, "failing"),
        (Some(tone), _) => (tone, "needs attention"),
        (_, Some(RolloutState::Updating)) => (Tone::Busy, "updating"),
        (_, Some(RolloutState::RollingBack)) => (Tone::Busy, "rolling back"),
        _ if !service.waiting.is_empty() => (Tone::Busy, "waiting"),
        // The service was scaled to zero while idle, and starts again at the next request.
        _ if service.activity() == Some(Activity::Asleep) => (Tone::Quiet, "asleep"),
        _ if service.desired == 0 && service.running == 0 => {
            (Tone::Quiet, if service.is_job() { "idle" } else { "stopped" })
        }
        _ if service.running == 0 && ended_slots >= service.desired => (Tone::Quiet, "done"),
        _ if service.running == 0 && is_standalone_container => (Tone::Quiet, "stopped"),
        // Some tasks count as running, but their nodes do not answer.
        _ if service.unconfirmed > 0 => (Tone::Warning, "unknown"),
        _ if service.running > service.desired => (Tone::Busy, "scaling"),
        _ if service.running + service.finished >= service.desired
            || (service.is_job() && service.running > 0) =>
        {
            (Tone::Good, "running")
        }
        _ => (Tone::Busy, "starting"),
    }
}

/// Returns the state of the stack's service that needs most attention. Problems that belong to the stack but
/// to no service count, too, such as problems of backups, certificates and Git deployments.
pub fn judge_stack<'a>(
    name: &str,
    services: impl Iterator<Item = &'a Service>,
    problems: &[Problem],
) -> (Tone, &'static str) {
    let others = problems.iter().filter(|problem| problem.stack == name && problem.service.is_empty());
    let others = others.map(|problem| (find_tone(problem), "needs attention"));
    services
        .map(|service| judge_service(service, problems))
        .chain(others)
        .min()
        .unwrap_or((Tone::Quiet, "empty"))
}

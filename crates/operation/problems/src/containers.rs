//! Problems of standalone containers: unhealthy, in a crash loop, or failed within a Compose project.

use wharf_model::{ContainerHealth, ContainerPhase, ids::Timestamp};
use wharf_proto::v1::{ContainerState, Problem, Remedy, Service, Task};
use wharf_units::CommandLine;

use crate::{
    Kind, Severity,
    crash_loops::REPEATED_RESTARTS,
    problem::{create_problem, offer_task_log},
    services::SETTLING_TIME,
};

/// Exit codes of a program that has done its work, or that a user has stopped: by SIGHUP, SIGINT, SIGQUIT,
/// SIGKILL or SIGTERM.
const INTENDED_CODES: [i32; 6] = [0, 129, 130, 131, 137, 143];

/// Returns the problem of a standalone container, which the API represents as a service with one task.
pub(crate) fn find_container_problem(service: &Service, task: &Task, now: Timestamp) -> Option<Problem> {
    let container = task.container.as_ref()?;
    let has_just_ended = container.finished.is_some_and(|end| Timestamp(end).plus(SETTLING_TIME) > now);
    let restarts = || format!("It was restarted {} times.", container.restarts);
    let mut remedies = vec![offer_task_log(task)];
    let (severity, title, reason) = match container.phase()? {
        ContainerPhase::Running if container.health() == Some(ContainerHealth::Unhealthy) => {
            (Severity::Critical, "is unhealthy", "Its health check fails.".to_owned())
        }
        ContainerPhase::Restarting if container.restarts >= REPEATED_RESTARTS => {
            (Severity::Critical, "keeps failing", restarts())
        }
        // A container in a crash loop runs briefly between its exits, so it remains a problem until its last
        // exit is `SETTLING_TIME` ago.
        ContainerPhase::Running if container.restarts > REPEATED_RESTARTS && has_just_ended => {
            (Severity::Critical, "keeps failing", restarts())
        }
        // A stopped container is a problem only in a Compose project. Users see the result of their own
        // `docker run`, but expect a project to keep running.
        ContainerPhase::Exited | ContainerPhase::Created => {
            let project = find_project(service)?;
            let start = CommandLine::new(["docker", "compose", "-p", project, "start"]);
            remedies.push(Remedy::new("Start it again:", &start));
            (Severity::Warning, "has failed, and is not started again", describe_failure(task, container)?)
        }
        ContainerPhase::Running | ContainerPhase::Restarting => return None,
    };
    let title = format!("{} {title}", service.name);
    Some(create_problem(Kind::ContainerFailing, &service.name, severity, title, &reason, remedies))
}

/// Returns the project of a container that `docker compose up` has created.
fn find_project(service: &Service) -> Option<&str> {
    let labels = &service.spec.as_ref()?.template.as_ref()?.container.as_ref()?.labels;
    // `docker compose run` sets this label on its containers, which are not expected to keep running.
    if labels.get("com.docker.compose.oneoff").is_some_and(|value| value == "True") {
        return None;
    }
    labels.get("com.docker.compose.project").map(String::as_str)
}

/// Returns why a stopped container has failed, or `None` if it has ended as intended.
fn describe_failure(task: &Task, container: &ContainerState) -> Option<String> {
    if !container.error.is_empty() {
        return Some(container.error.clone());
    }
    if task.oom_killed {
        return Some("It ran out of memory.".to_owned());
    }
    let code = task.exit_code.filter(|code| !INTENDED_CODES.contains(code))?;
    Some(format!("Its program has ended with the exit code {code}."))
}

//! The problem of a task that goes on although it fails its health check, because it was never healthy.

use wharf_model::ids::Timestamp;
use wharf_proto::v1::{Problem, Service, Task};

use crate::{
    Kind, Severity,
    problem::{create_problem, offer_apply, offer_task_log},
};

/// Finds a task with an unhealthy start. That is a warning at first, because many programs only need more
/// time than their checks allow. It is critical once `is_slow` holds for the start time of the task, if the
/// service lacks tasks.
pub(crate) fn find_unhealthy_start(
    service: &Service,
    tasks: &[Task],
    is_slow: impl Fn(Timestamp) -> bool,
) -> Option<Problem> {
    let unhealthy = tasks.iter().filter(|task| task.unhealthy_start && !task.must_stop());
    let task = unhealthy.min_by_key(|task| task.since)?;
    let lacks_tasks = !service.is_job() && service.running + service.finished < service.desired;
    let severity =
        if lacks_tasks && is_slow(Timestamp(task.since)) { Severity::Critical } else { Severity::Warning };
    let remedies = vec![
        offer_task_log(task),
        offer_apply("If it is not just slow, correct its health check or its settings, and run:"),
    ];
    let title = format!("{} runs, but fails its health check", service.name);
    let reason = format!("{} on {}: {}", task.name, task.node, task.message);
    let problem = create_problem(Kind::SlowStart, &service.name, severity, title, &reason, remedies);
    Some(Problem { since: task.since, ..problem })
}

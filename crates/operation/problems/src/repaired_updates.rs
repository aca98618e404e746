//! Finds updates that have stopped, although all tasks run the new version by now. That happens when a user
//! removes the cause outside of the Compose file, such as the wrong owner of a directory. An undo would then
//! replace a version that works.

use wharf_model::{RolloutState, TaskState, ids::Timestamp};
use wharf_proto::v1::{Problem, Service, Task};

use crate::{
    Kind, Severity,
    crash_loops::list_crash_loop_ends,
    problem::{create_problem, offer_restart},
    services::find_start_timeout,
};

/// Returns the problem of such an update.
pub(crate) fn find_repaired_update(service: &Service, tasks: &[Task], now: Timestamp) -> Option<Problem> {
    let rollout = service.rollout.as_ref().filter(|rollout| rollout.state() == Some(RolloutState::Paused))?;
    let has_just_started = |task: &Task| {
        task.state() == Some(TaskState::Running)
            && Timestamp(task.since).plus(find_start_timeout(service)) >= now
    };
    let runs_well = service.desired > 0
        && service.up_to_date >= service.desired
        && !tasks.iter().any(has_just_started)
        && list_crash_loop_ends(service, tasks).into_iter().all(|end| end < now);
    if !runs_well || service.is_job() {
        return None;
    }
    let name = &service.name;
    let title = format!("The update of {name} has stopped");
    let reason = format!("All its tasks run the new version by now. Earlier: {}", rollout.message);
    let remedies = vec![offer_restart("To complete the update, restart it:", name)];
    let problem = create_problem(Kind::UpdateStopped, name, Severity::Warning, title, &reason, remedies);
    Some(Problem { since: rollout.since, ..problem })
}

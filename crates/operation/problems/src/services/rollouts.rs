//! Problems of a service's update: it has stopped, waits for a decision, or was rolled back.

use std::time::Duration;

use wharf_model::{RolloutState, ids::Timestamp};
use wharf_proto::v1::{Problem, Rollout, Service, Task};

use super::{ROLLBACK_RETENTION, describe, find_last_failure, offer_log_if_started};
use crate::{
    Kind, Severity,
    problem::{advise, create_problem, offer_all_logs, offer_apply, offer_log, offer_restart},
};

/// Time after the planned end of a canary phase at which the update is reported as waiting for a decision.
const CANARY_TIMEOUT: Duration = Duration::from_secs(10 * 60);

pub(super) fn find_paused_update(service: &Service, tasks: &[Task]) -> Option<Problem> {
    let rollout = service.rollout.as_ref().filter(|rollout| {
        matches!(rollout.state(), Some(RolloutState::Paused | RolloutState::RollbackPaused))
    })?;
    let log = match find_last_failure(service, tasks) {
        Some(task) => offer_log_if_started(task),
        // A service that was scaled to zero while idle has no task left, so the logs of its removed tasks are
        // offered.
        None => Some(offer_all_logs(&service.name)),
    };
    let mut remedies = Vec::from_iter(log);
    let is_restart = service.is_rollout_restart();
    if is_restart {
        remedies
            .push(offer_restart("Its settings have not changed. Remove the cause, and run:", &service.name));
    }
    remedies.push(offer_apply("Or correct the Compose file, and run:"));
    let title =
        format!("The {} of {} has stopped", if is_restart { "restart" } else { "update" }, service.name);
    Some(Problem {
        since: rollout.since,
        ..describe(service, Kind::UpdateStopped, title, &rollout.message, remedies)
    })
}

/// Returns the time from which the canary of a service has waited too long for requests or for a user.
pub(super) fn find_canary_deadline(service: &Service) -> Option<Timestamp> {
    let rollout = service.rollout.as_ref().filter(|rollout| rollout.canary)?;
    Some(Timestamp(rollout.started).plus_millis(service.spec.as_ref()?.canary?.duration).plus(CANARY_TIMEOUT))
}

pub(super) fn find_waiting_canary(service: &Service, now: Timestamp) -> Option<Problem> {
    let since = find_canary_deadline(service).filter(|deadline| *deadline < now)?;
    let name = &service.name;
    let remedies = vec![advise("Or let it continue:", &["rollout", "promote", name])];
    let title = format!("The update of {name} waits for a decision");
    let reason = &service.rollout.as_ref()?.message;
    Some(Problem {
        since: since.0,
        ..create_problem(Kind::UpdateStopped, name, Severity::Warning, title, reason, remedies)
    })
}

/// Returns an automatic rollback that no user has accepted, and the time until which it is listed. That time
/// is the same for all services that were rolled back together.
pub(super) fn find_open_rollback(service: &Service) -> Option<(&Rollout, Timestamp)> {
    let rollout = service.rollout.as_ref().filter(|rollout| rollout.automatic && !rollout.accepted)?;
    Some((rollout, Timestamp(rollout.started).plus(ROLLBACK_RETENTION)))
}

pub(super) fn find_automatic_rollback(service: &Service, now: Timestamp) -> Option<Problem> {
    let (rollout, _) = find_open_rollback(service).filter(|(_, until)| now < *until)?;
    let Rollout { failed_task, failed_service, message, .. } = rollout;
    let mut remedies = Vec::from_iter((!failed_task.is_empty()).then(|| offer_log(failed_task)));
    remedies.push(offer_apply("Correct the cause or undo the change, and run:"));
    let title = format!("The update of {} was rolled back", service.name);
    Some(Problem {
        since: rollout.since,
        dependencies: Vec::from_iter((!failed_service.is_empty()).then(|| failed_service.clone())),
        ..describe(service, Kind::UpdateRolledBack, title, message, remedies)
    })
}

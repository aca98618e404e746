//! Finds the task whose log explains a failed update.

use crate::state::State;
use wharf_model::{RollbackCause, Service, TaskState};

/// Returns the last task that has failed in the last update of a service.
pub(crate) fn find_failed_task(state: &State, service: &Service) -> Option<RollbackCause> {
    let update = service.rollout.as_ref()?;
    let failed = state.tasks_of(service.id).filter(|task| {
        task.template_version == update.to
            && task.created >= update.started
            && task.status.state == TaskState::Failed
    });
    let last = failed.max_by_key(|task| task.status.since)?;
    Some(RollbackCause::Task(last.id, last.node?))
}

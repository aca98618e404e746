//! Derives the outcome of a change from the rollouts of its services, if no release gives a verdict. That is
//! so for a rollout that began below feature level 8.

use super::{
    StateBeforeChange,
    status::{ServiceStatus, describe_rollout},
};
use wharf_model::{FailureAction, RolloutState, keywords::Keyword};
use wharf_proto::v1::{Rollout, Service};

/// Returns the status of a service if its rollout decides it. Returns `None` if the tasks have to decide.
pub(super) fn decide_by_rollout(service: &Service) -> Option<ServiceStatus> {
    let rollout = service.rollout.as_ref()?;
    let describe = || describe_rollout(service, rollout);
    match rollout.state() {
        Some(RolloutState::Paused | RolloutState::RollbackPaused | RolloutState::RolledBack) => {
            Some(ServiceStatus::Failed(format!("the update is {}", describe())))
        }
        Some(RolloutState::Updating | RolloutState::RollingBack) => {
            if rollout.awaits_promotion {
                // Only a user can promote the canary, so waiting longer is useless.
                Some(ServiceStatus::Done)
            } else if should_await_rollout(service, rollout) {
                Some(ServiceStatus::Pending(describe()))
            } else {
                None
            }
        }
        // After a completed rollout, the tasks may still differ from the desired state. An unknown state
        // comes from a newer controller.
        Some(RolloutState::Completed) | None => None,
    }
}

/// Returns whether the client leaves the outcome of a rollout in progress to the cluster, instead of judging
/// the tasks itself.
fn should_await_rollout(service: &Service, rollout: &Rollout) -> bool {
    // The cluster judges a canary itself, and gives it up after failures even if the update is set to
    // continue. So the client waits for that verdict, and the exceptions below do not apply.
    if rollout.canary {
        return true;
    }
    // In two cases, the client cannot rely on the cluster:
    // * A rollout never ends while the slot of a preempted task has no node.
    // * The cluster does not report failures of a rollout that continues after failures.
    service.preempted == 0 && !continues_on_failure(service)
}

/// Returns whether updates of a service continue when tasks fail. The cluster never reports such updates as
/// failed.
fn continues_on_failure(service: &Service) -> bool {
    let update = service.spec.as_ref().and_then(|spec| spec.update.as_ref());
    update.is_some_and(|update| update.failure_action == FailureAction::Continue.keyword())
}

impl StateBeforeChange {
    /// Returns the state of a service's rollback, if the cluster has begun it by itself since the change.
    pub(super) fn find_automatic_rollback(&self, service: &Service) -> Option<RolloutState> {
        let rollout = service.rollout.as_ref().filter(|rollout| rollout.automatic)?;
        let is_new = self.rollouts.get(&service.name) != Some(&rollout.since);
        if is_new { rollout.state() } else { None }
    }

    /// Returns the service, without its rollout if that had finished before the change. A requested rollback
    /// that has ended counts as a completed update.
    pub(super) fn without_old_rollout(&self, service: &Service) -> Service {
        let mut service = service.clone();
        let time_before_change = self.rollouts.get(&service.name).copied();
        service.rollout = service.rollout.filter(|rollout| {
            let has_changed = Some(rollout.since) != time_before_change;
            rollout.state() == Some(RolloutState::Updating) || has_changed
        });
        if self.is_rollback
            && let Some(rollout) = &mut service.rollout
            && rollout.state() == Some(RolloutState::RolledBack)
        {
            rollout.state = RolloutState::Completed.to_string();
        }
        service
    }
}

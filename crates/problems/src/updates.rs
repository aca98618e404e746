//! Suggests a rollback when a service has a problem soon after its last update.

use std::time::Duration;

use wharf_cluster::{
    ids::Timestamp,
    model::{Commit, RolloutState, Service},
    state::State,
};
use wharf_proto::v1::Problem;

use crate::problem::{advise, offer_rollback};

/// Time after its completion for which an update is suspected of causing the service's problems.
const SUSPECT_TIME: Duration = Duration::from_secs(3600);

/// Adds a remedy that reverts the service's last update, if that has completed within the last hour. The
/// faults of an update do not always show during its rollout.
pub fn suspect_update(problem: &mut Problem, state: &State, service: &Service, now: Timestamp) {
    let Some(update) = service
        .rollout
        .as_ref()
        .filter(|rollout| rollout.state == RolloutState::Completed && now < rollout.since.plus(SUSPECT_TIME))
    else {
        return;
    };
    // `wharf restart` also causes a rollout, whose template differs only in the counter `restarted`.
    // Reverting that would not help, so the templates are compared without the counter.
    let previous = service.templates.get(&update.from).map(|template| {
        let mut previous = (*template.spec).clone();
        previous.restarted = service.spec.template.restarted;
        previous
    });
    if previous.is_none_or(|previous| previous == service.spec.template) {
        return;
    }
    let stack = &service.name.stack;
    // If the update came from a Git repository (a source), the user should revert the commit there instead.
    let git_deployment = state
        .sources()
        .find_map(|source| source.stacks.get(stack)?.running.as_ref())
        .filter(|deployment| deployment.applied.is_some_and(|applied| applied >= update.started));
    problem.remedies.push(match git_deployment {
        Some(deployment) => advise(
            &format!(
                "If it began with commit {}, revert that. For its changes:",
                Commit::shorten(&deployment.commit.id)
            ),
            format!("wharf source show {stack}"),
        ),
        None => offer_rollback("If it began with the last update:", &service.name.to_string(), update.from),
    });
}

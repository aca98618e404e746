//! Below feature level 9, the rollout of each service records that a user has accepted its rollback.

use crate::state::State;
use wharf_model::{ReleaseOrigin, Rollout, Service, level::Level};

/// Returns whether nobody has accepted an automatic rollback for which no release has the answer.
pub(crate) fn is_awaited(state: &State, service: &Service, rollout: &Rollout) -> bool {
    // The answer has gone with its release. So many later releases are a reaction, too.
    let oldest = state.stack(&service.name.stack).and_then(|stack| stack.releases.first());
    let is_forgotten = state.level() >= Level::RELEASE_ACCEPTANCE
        && oldest.is_some_and(|oldest| {
            oldest.origin != ReleaseOrigin::Existing && oldest.created > rollout.started
        });
    !rollout.is_accepted && !is_forgotten
}

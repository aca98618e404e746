//! Ends the trials of commits that were applied below feature level 8, and so have no releases.
//!
//! Nothing can judge such a commit. Its deployment therefore fails, which is a problem that a person sees.
//! The stack stays as it is, and its unfinished updates follow their own `failure_action`.

use crate::state::{State, domain::change};
use std::sync::Arc;
use wharf_model::{DeploymentState, SourceStack, TrialPhase, ids::Timestamp};

/// Ends all trials without releases.
pub(super) fn migrate(state: &mut State) {
    let now = state.now();
    for source in Vec::from_iter(state.sources.keys().cloned()) {
        change(&mut state.sources, &source, |source| {
            for (name, stack) in &mut source.stacks {
                // The other phases only wait until the stack runs, and need no releases.
                let trial = stack.trial.as_ref().filter(|trial| trial.phase == TrialPhase::Applied);
                if trial.is_some_and(|trial| trial.first_release.is_none()) {
                    end_trial(name, Arc::make_mut(stack), now);
                }
            }
        });
    }
}

fn end_trial(name: &str, stack: &mut SourceStack, now: Timestamp) {
    stack.trial = None;
    stack.running = None;
    for deployment in stack.deployments.iter_mut().filter(|own| own.state == DeploymentState::Deploying) {
        let deployment = Arc::make_mut(deployment);
        deployment.state = DeploymentState::Failed;
        deployment.since = now;
        deployment.message = format!(
            "the commit is applied, but an upgrade of Wharf has ended its check, so the source does not roll \
             it back; revert it in Git, or check it again: wharf source deploy {name}"
        );
    }
}

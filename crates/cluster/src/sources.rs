//! Decisions about sources. The leader reads repositories and prepares commits; everything that it has achieved is in the state, so
//! the next leader continues there.
//!
//! * `remote`: addresses of repositories; `settings`: checks of a source's settings
//! * `references`: which commit each stack should run; `previews`: what is different in the stack of a branch
//! * `cleanup`: when the data of a former preview is deleted
//! * `verdict`: whether an applied commit works; `availability`: whether a stack runs; `drift`: changes by hand

mod availability;
mod cleanup;
mod drift;
mod previews;
mod references;
mod remote;
mod settings;
mod verdict;

pub use availability::plan_skip;
pub(crate) use cleanup::{Cleanup, find_cleanup, list_unrecorded_previews};
pub use cleanup::{DEFAULT_KEEP_TIME, list_expired_previews, plan_cleanups};
pub use drift::list_changes_by_hand;
pub(crate) use previews::list_granted_hosts;
pub use previews::{PREVIEW_MARK, adapt_for_preview, find_preview_label, separate_networks};
pub use references::{Listing, list_look_arguments, plan_look};
pub use remote::{Remote, Scheme};
pub use settings::{FORGES, check_source};
pub use verdict::judge_trial;

use crate::{
    access::Rights,
    model::{Deployment, DeploymentState, Source, SourceStack},
    planted_bugs::{self, Bug},
    state::State,
};
use std::sync::Arc;

impl Source {
    /// Returns the current rights with which the source deploys one of its stacks. Whoever can push a branch writes its preview, so
    /// a preview has no role in another stack.
    #[must_use]
    pub fn find_rights(&self, state: &State, stack: &str) -> Rights {
        let rights = self.author.find_rights(state);
        if *self.name == *stack { rights } else { rights.confine_to(stack) }
    }
}

impl SourceStack {
    /// Returns the deployment that the leader has to prepare and apply.
    #[must_use]
    pub fn find_preparation(&self) -> Option<&Arc<Deployment>> {
        self.deployments.last().filter(|last| {
            last.state == DeploymentState::Preparing
                // Tests activate this bug to prove that the simulation detects it.
                || last.state == DeploymentState::Deploying && planted_bugs::is_active(Bug::DeploymentRepeated)
        })
    }

    /// Returns the deployment in a state that only one of them can have.
    #[must_use]
    pub fn find_in_state(&self, state: DeploymentState) -> Option<&Arc<Deployment>> {
        self.deployments.iter().rfind(|deployment| deployment.state == state)
    }

    /// Returns whether a deployment with this fingerprint leaves the stack alone, with the changes that people have made by hand.
    #[must_use]
    pub fn is_unchanged_by(&self, deployment: &Deployment, fingerprint: &str) -> bool {
        !deployment.is_requested
            && self.trial.is_none()
            && self.running.as_ref().is_some_and(|running| running.fingerprint == fingerprint)
    }
}

//! Decisions about sources. The leader reads repositories and prepares commits; everything that it has achieved is in the state, so
//! the next leader continues there.
//!
//! * `remote`: addresses of repositories; `settings`: checks of a source's settings
//! * `references`: which commit each stack should run; `previews`: what is different in the stack of a branch
//! * `verdict`: whether an applied commit works; `availability`: whether a stack runs; `drift`: changes by hand

mod availability;
mod drift;
mod previews;
mod references;
mod remote;
mod settings;
mod verdict;

pub use availability::plan_skip;
pub use drift::list_changes_by_hand;
pub use previews::{adapt_for_preview, find_preview_label};
pub use references::{Listing, list_look_arguments, plan_look};
pub use remote::{Remote, Scheme};
pub use settings::{FORGES, check_source};
pub use verdict::judge_trial;

use crate::{
    model::{Deployment, DeploymentState, SourceStack},
    planted_bugs::{self, Bug},
};
use std::sync::Arc;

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

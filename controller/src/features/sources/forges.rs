//! Integration with *forges*, the services that host Git repositories: GitHub, GitLab, Gitea or Forgejo, and
//! Bitbucket. A *source* is a repository from which a stack is deployed.
//!
//! * `webhooks`: receives the calls that make a source poll its repository sooner
//! * `statuses`: the leader's loop that shows the results of deployments at their commits; `api`: its
//!   requests

mod api;
pub(crate) mod statuses;
pub(crate) mod webhooks;

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;

use crate::core::{Core, Extension};
use wharf_identity::Throttle;

/// State of forges in the memory of a controller.
#[derive(Debug, Default)]
pub(crate) struct Forges {
    /// Limits the webhooks with a wrong signature.
    senders: Throttle,
    /// Reason why the last status was not accepted, by source. Only the leader knows it.
    errors: Mutex<BTreeMap<Arc<str>, String>>,
}

impl Extension<Core> for Forges {
    fn create(_: &Core) -> Self {
        Self::default()
    }
}

impl Forges {
    /// Returns why the forge of a source has rejected the last status, if it has.
    pub(crate) fn find_error(&self, source: &str) -> Option<String> {
        self.errors.lock().get(source).cloned()
    }
}

//! Contents of the commands about sources. A source is a Git repository from which the cluster deploys a main
//! stack and, optionally, a preview stack for each branch. The leader polls the repository, and takes each
//! new commit through the steps of a deployment, whose states are in `handlers/sources/deployments.rs`.

use super::Command;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use wharf_model::{Blob, Commit, Revision, Source};

/// Change of a source.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(
    missing_docs,
    reason = "`name` is that of a source, and `stack` that of its main stack or of a preview"
)]
pub enum SourceChange {
    /// Creates a source or changes its settings. Its `version` is the one that it must have now; 0 if it must
    /// not exist.
    Set { source: Box<Source> },
    /// Removes a source. Its stacks stay.
    Remove { name: String },
    /// Records the result of a poll of the repository. `version` is the source's version when the poll began.
    RecordLook { name: String, version: u64, look: PollResult },
    /// Stores the keys of SSH servers that the source has met for the first time, as lines of `known_hosts`.
    TrustHosts { name: String, keys: Vec<String> },
    /// Deploys the commit that the stack should run again, even if it has failed or changes nothing.
    Request {
        stack: String,
        /// See [`Deployment::accepts_loss`](wharf_model::Deployment::accepts_loss).
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        accepts_loss: bool,
    },
    /// Approves the plan of the deployment with this number.
    Approve { stack: String, number: u64 },
    /// Takes a step of the deployment with this number.
    Advance { stack: String, number: u64, step: Box<DeploymentStep> },
    /// Deletes what a removed preview has left behind, or forgets that preview, if the time for this has
    /// come.
    CleanUp { name: String, stack: String },
}

impl From<SourceChange> for Command {
    fn from(change: SourceChange) -> Self {
        Command::Source { change }
    }
}

/// Result of polling a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PollResult {
    /// The repository has the branch or tag of the main stack.
    Found {
        /// Commits by stack. Previews that are missing are removed.
        stacks: BTreeMap<String, Revision>,
        /// Some branches without a preview, each with the reason.
        skipped_branches: Vec<String>,
    },
    /// The repository cannot be read, or lacks that branch or tag, for this reason. No stack changes.
    Failed(String),
}

/// The leader's findings about a commit. The fields become the fields of its deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of a deployment")]
pub struct Preparation {
    pub commit: Commit,
    pub fingerprint: String,
    pub builds: BTreeMap<String, String>,
    pub changes: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Transition of a deployment to its next state. It is rejected if the deployment's present state does not
/// allow it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of a deployment")]
pub enum DeploymentStep {
    /// The preparation has failed temporarily, and is retried.
    Delay {
        commit: Commit,
        message: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        details: Option<String>,
        /// See `Deployment::is_repetition`. It is only set together with `details`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_repetition: bool,
    },
    /// The commit cannot be applied.
    Refuse {
        commit: Commit,
        message: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        details: Option<String>,
        /// See `Deployment::is_repetition`. It is only set together with `details`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_repetition: bool,
    },
    /// The commit gives the same stack as the running commit, so nothing is applied.
    Skip { prepared: Preparation },
    /// The commit gives the same stack as the running commit, but the stack does not run at the moment.
    Recheck { prepared: Preparation },
    /// The plan has to be approved.
    Wait { prepared: Preparation, plan: Blob },
    /// Changes the stack with `command`, an `ApplyStack` that has passed the checks for the source's author.
    Apply { prepared: Preparation, command: Box<Command> },
    /// The new tasks work.
    Succeed,
    /// The new tasks do not work. If `returns_from` is set, and the stack still has this version, the stack
    /// is rolled back to its state before the deployment. If the trial reads releases, the stack has been
    /// rolled back already, and `returns_from` is the number of the release that did so.
    Fail { message: String, returns_from: Option<u64> },
    /// Ends a trial, the period in which the leader watches whether the new tasks work, without changing the
    /// stack. `outage` is the reason if the stack does not run.
    Conclude { outage: Option<String> },
}

//! Data types of GitOps.
//!
//! A `Source` is a Git repository that the leader polls. It has a `SourceStack` for its main stack, and one
//! for each *preview*, the separate stack of a branch. Each new commit becomes a `Deployment`. After a commit
//! is applied, the stack is on `Trial` until its tasks are known to work. `handlers/sources/deployments.rs`
//! has the state machine. A *forge* is the server that hosts the repository, such as GitHub.

use super::{Blob, Delegate, ServiceSpec, StackSpec, is_default};
use crate::{
    ids::{Millis, Timestamp},
    planted_bugs::{self, Bug},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// Kinds of Git hosting services (*forges*) to which the cluster can report the result of a commit.
pub const FORGES: [&str; 4] = ["github", "gitlab", "gitea", "bitbucket"];

/// Number of characters by which people name a commit.
const SHORT_ID_LENGTH: usize = 7;

/// Settings of a source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceSpec {
    /// Address of the repository, without credentials.
    pub url: String,
    /// Branch to follow. Without it and `tags`, the source follows the repository's default branch.
    pub branch: String,
    /// Range of versions, whose highest tag the source follows.
    pub tags: String,
    /// Directory of the project within the repository; empty for its root.
    pub directory: String,
    /// Compose files, relative to the directory; empty for the default ones.
    pub files: Vec<String>,
    /// Files with variables, relative to the directory; empty for `.env`.
    pub env_files: Vec<String>,
    /// Active profiles.
    pub profiles: Vec<String>,
    /// True if submodules are downloaded.
    pub submodules: bool,
    /// Time between two polls of the repository.
    pub interval: Millis,
    /// Time without progress after which a deployment has failed.
    pub timeout: Millis,
    /// True if a person has to approve each plan.
    pub needs_approval: bool,
    /// Pattern of the branches that get a stack of their own; empty for none.
    pub previews: String,
    /// Largest number of such stacks.
    pub max_previews: u32,
    /// User name for the HTTP token; empty for the default.
    pub user: String,
    /// Kind of the forge, to which the results of deployments are reported; empty if it follows from the host
    /// name.
    pub forge: String,
    /// Address of the forge's API; empty if it follows from `url`.
    pub forge_url: String,
}

impl Default for SourceSpec {
    fn default() -> Self {
        SourceSpec {
            url: String::new(),
            branch: String::new(),
            tags: String::new(),
            directory: String::new(),
            files: Vec::new(),
            env_files: Vec::new(),
            profiles: Vec::new(),
            submodules: true,
            interval: Millis::from_mins(1),
            timeout: Millis::from_mins(10),
            needs_approval: false,
            previews: String::new(),
            max_previews: 5,
            user: String::new(),
            forge: String::new(),
            forge_url: String::new(),
        }
    }
}

/// Kind of a source's secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SourceSecret {
    /// Private key for SSH, in the format of OpenSSH.
    DeployKey,
    /// Password or token for HTTP.
    Token,
    /// Text with which the forge signs its webhooks.
    WebhookSecret,
    /// Token for the forge's API.
    ForgeToken,
    /// Variables for the Compose files, as a JSON object.
    Variables,
}

/// Git repository that a stack follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    /// Name, which is also the name of its main stack.
    pub name: Arc<str>,
    /// Number of the last change of its settings or of its wanted commits. No number is used twice, not even
    /// after the source is removed.
    pub version: u64,
    /// Settings of the source.
    pub spec: SourceSpec,
    /// User who has last changed the settings. The source has this user's rights.
    pub author: Delegate,
    /// Encrypted secrets.
    pub secrets: BTreeMap<SourceSecret, Blob>,
    /// Public part of the deploy key, as a line of `authorized_keys`.
    pub deploy_key: String,
    /// Keys of SSH servers, as lines of `known_hosts`.
    pub host_keys: Vec<String>,
    /// Reason why the last poll of the repository has failed.
    pub error: Option<SourceError>,
    /// The main stack and the previews, by name.
    pub stacks: BTreeMap<Arc<str>, Arc<SourceStack>>,
    /// Some branches that match the pattern and have no preview, each with the reason.
    pub skipped_branches: Vec<String>,
    /// Creation time.
    pub created: Timestamp,
    /// Certificates of the authorities of the repository's server and of the forge.
    #[serde(skip_serializing_if = "is_default")]
    pub ca_pem: String,
    /// Time for which the volumes of a preview are kept after its stack is removed; `None` keeps them for
    /// ever.
    #[serde(skip_serializing_if = "is_default")]
    pub keep_preview_data: Option<Millis>,
    /// Previews whose stacks were removed, by name.
    #[serde(skip_serializing_if = "is_default")]
    pub former_previews: BTreeMap<Arc<str>, FormerPreview>,
}

/// Preview whose stack was removed, and which may have left volumes and images.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FormerPreview {
    /// The stack was removed at this time, and its data is still there.
    Kept(Timestamp),
    /// Its volumes were deleted at this time. Registries delete its images.
    Expired(Timestamp),
}

/// Failure to read a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceError {
    /// Cause and next step.
    pub message: String,
    /// Time of the first of the consecutive failures.
    pub since: Timestamp,
}

/// Specs of a stack's services, by their names within it.
pub type ServiceSpecs = BTreeMap<String, Arc<ServiceSpec>>;

/// Stack that follows a branch or tag.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceStack {
    /// Commit that the last poll has found; `None` after a change of the settings.
    pub wanted: Option<Revision>,
    /// Latest deployments, oldest first.
    pub deployments: Vec<Arc<Deployment>>,
    /// Last deployment that has succeeded, unless a failed one has replaced its services.
    pub running: Option<Arc<Deployment>>,
    /// Specs of the services as the source last applied them, to detect changes by hand; `None` if the source
    /// has not changed the stack yet.
    pub services: Option<ServiceSpecs>,
    /// Creation time of the stack that the source has last changed. A later stack of this name may be
    /// somebody else's.
    pub stack_created: Option<Timestamp>,
    /// Set while a deployment is applied, and not known to work.
    pub trial: Option<Trial>,
}

/// Commit with the reference that leads to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// Full name of the branch or tag: `refs/heads/main`.
    pub reference: String,
    /// Id of the commit.
    pub commit: String,
}

/// Period in which a stack has changes that are not known to work. It continues if a newer commit is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// Time of the first of these changes.
    pub since: Timestamp,
    /// Below feature level 8: the stack as it was before, if there is something to return to.
    pub fallback: Option<Arc<StackSpec>>,
    /// Value of [`SourceStack::services`] before the trial. A rollback restores it.
    pub earlier_services: Option<ServiceSpecs>,
    /// Phase.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub phase: TrialPhase,
    /// Number of the first release that belongs to the trial; `None` if the trial only waits until the stack
    /// runs, and below feature level 10 if it began below level 8.
    #[serde(default, skip_serializing_if = "super::is_default")]
    pub first_release: Option<u64>,
}

impl Trial {
    /// Returns the releases of `stack` that belong to the trial, oldest first: its commits, and restarts that
    /// continue them.
    pub fn list_releases<'a>(&self, stack: &'a super::Stack) -> impl Iterator<Item = &'a super::Release> {
        let first = self.first_release.unwrap_or(u64::MAX);
        let releases = stack.releases.iter().map(|release| &**release);
        releases.filter(move |release| {
            release.number >= first
                && (release.commit.is_some() || release.origin == super::ReleaseOrigin::Restart)
        })
    }
}

/// Phase of a [`Trial`]. Each ends when it is known whether the stack runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrialPhase {
    /// The commit is applied.
    #[default]
    Applied,
    /// The commit changes nothing, but the stack did not run when it came.
    Unchanged,
    /// The commit has failed, and the stack has its earlier spec again.
    RollingBack,
}

/// Commit of a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// Id, in hexadecimal digits.
    pub id: String,
    /// Name of its author; empty until the commit is downloaded.
    pub author: String,
    /// First line of its message.
    pub subject: String,
}

impl Commit {
    /// Returns the beginning of an id, by which people name a commit.
    #[must_use]
    pub fn shorten(id: &str) -> &str {
        id.get(..SHORT_ID_LENGTH).unwrap_or(id)
    }

    /// Returns the text for the history and the audit log: `commit 1a2b3c4 by Ann`.
    #[must_use]
    pub fn describe(&self) -> String {
        match self.author.as_str() {
            "" => format!("commit {}", Commit::shorten(&self.id)),
            author => format!("commit {} by {author}", Commit::shorten(&self.id)),
        }
    }
}

/// Attempt to make a stack run a commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Deployment {
    /// Number, which is unique in the cluster. The deployment gets a new number each time that a plan waits
    /// for approval.
    pub number: u64,
    /// Full name of the branch or tag.
    pub reference: String,
    /// Commit that the stack should run.
    pub commit: Commit,
    /// State of the deployment.
    pub state: DeploymentState,
    /// Reason for the state. In the state `Preparing`, this is a temporary error, after which the leader
    /// tries again.
    pub message: String,
    /// Quotations from files and builds for `message`, which may contain secrets. Below feature level 9, this
    /// is `None`, and they follow the first line of `message`. Level 10 moves them here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<String>,
    /// True if it waits or was refused, because it would only repeat an earlier deployment.
    #[serde(skip_serializing_if = "is_default")]
    pub is_repetition: bool,
    /// Changes in its plan without values, and the notes and warnings about it.
    pub changes: Vec<String>,
    /// The warnings of its plan.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Encrypted plan that waits for approval, or has been approved.
    pub plan: Option<Blob>,
    /// Keyed digest of all inputs that the commit gives the stack; empty until it is known. Commits with
    /// equal fingerprints give the same stack.
    pub fingerprint: String,
    /// Images that were built for it, by a keyed digest of their inputs.
    pub builds: BTreeMap<String, String>,
    /// True if a user has asked for it. It then also undoes changes by hand.
    pub is_requested: bool,
    /// True if that user accepts a loss that the commit's files do not show.
    #[serde(skip_serializing_if = "is_default")]
    pub accepts_loss: bool,
    /// Creation time.
    pub created: Timestamp,
    /// Time at which the stack was changed.
    pub applied: Option<Timestamp>,
    /// Time of the last change of the state.
    pub since: Timestamp,
}

/// State of a deployment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeploymentState {
    /// The leader downloads the commit, builds its images and makes the plan.
    #[default]
    Preparing,
    /// The plan waits for approval.
    Waiting,
    /// The stack is changed, and its new tasks are watched.
    Deploying,
    /// The new tasks work.
    Deployed,
    /// The commit means the same for the stack as the running one.
    Unchanged,
    /// The commit was not applied, or it does not work and the stack could not return.
    Failed,
    /// The commit does not work, and the stack has returned to what it was before.
    RolledBack,
    /// Another deployment has taken its place.
    Superseded,
}

impl DeploymentState {
    /// Returns whether no other state can follow.
    #[must_use]
    pub fn is_final(self) -> bool {
        !matches!(self, DeploymentState::Preparing | DeploymentState::Waiting | DeploymentState::Deploying)
    }
}

impl SourceStack {
    /// Returns the deployment that the leader has to prepare and apply.
    #[must_use]
    pub fn find_preparation(&self) -> Option<&Arc<Deployment>> {
        self.deployments.last().filter(|last| {
            last.state == DeploymentState::Preparing
                // Tests activate this bug to prove that the simulation detects it.
                || (last.state == DeploymentState::Deploying && planted_bugs::is_active(Bug::DeploymentRepeated))
        })
    }

    /// Returns the newest deployment in `state`. This is meant for the states that are not final, which at
    /// most one deployment has at a time.
    #[must_use]
    pub fn find_in_state(&self, state: DeploymentState) -> Option<&Arc<Deployment>> {
        self.deployments.iter().rfind(|deployment| deployment.state == state)
    }

    /// Returns whether `deployment` need not be applied, because its `fingerprint` equals the fingerprint of
    /// the running deployment. Changes by hand then stay. A deployment is always applied if a user has
    /// requested it, or if the stack is on trial.
    #[must_use]
    pub fn is_unchanged_by(&self, deployment: &Deployment, fingerprint: &str) -> bool {
        !deployment.is_requested
            && self.trial.is_none()
            && self.running.as_ref().is_some_and(|running| running.fingerprint == fingerprint)
    }
}

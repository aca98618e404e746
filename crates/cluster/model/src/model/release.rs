//! Releases: the stored changes of a stack.
//!
//! A release stores only what it has replaced. So its whole spec is the present stack, with the later
//! releases taken back one by one. Scaling is no release, whether a user or the load causes it.
//!
//! ```text
//!  a service's progress:  Waiting --> Started --> Done
//!                            \           \         ^ it works after all
//!                             +-----------+--> Failed
//!
//!  a release's outcome:   Open --> Good | Superseded | Failed --> RolledBack | Undone
//! ```

use super::{Commit, Mode, NetworkSpec, ServiceSpec, Stack, VolumeSpec, change_record, is_default};
use crate::ids::{TaskId, Timestamp};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Stored change of a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Release {
    /// Number, which is the version that the release gave its stack.
    pub number: u64,
    /// Way in which it was made.
    pub origin: ReleaseOrigin,
    /// See `StackSpec::is_update`. The origin is then `Apply`.
    #[serde(skip_serializing_if = "is_default")]
    pub is_update: bool,
    /// Name of the user who asked for it; empty if the cluster made it.
    pub author: String,
    /// Commit, with the number of its deployment.
    #[serde(skip_serializing_if = "is_default")]
    pub commit: Option<(Commit, u64)>,
    /// Numbers of the releases that it takes back.
    #[serde(skip_serializing_if = "is_default")]
    pub undoes: BTreeSet<u64>,
    /// Services that it could not take back, each with the reason.
    #[serde(skip_serializing_if = "is_default")]
    pub kept: BTreeMap<String, String>,
    /// Creation time.
    pub created: Timestamp,
    /// Verdict of the leader.
    pub outcome: ReleaseOutcome,
    /// Time of the last change of `outcome`.
    pub since: Timestamp,
    /// Reason for the outcome, for users.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// For a rollback after a failure: whether a user has accepted it.
    #[serde(skip_serializing_if = "is_default")]
    pub acceptance: Option<Acceptance>,
    /// Services that it creates, changes or removes, by their names within the stack.
    pub services: OrdMap<String, ServiceChange>,
    /// Other objects that it changes, for users: `secret shop_key`.
    #[serde(skip_serializing_if = "is_default")]
    pub objects: BTreeSet<String>,
    /// Earlier settings of the networks that it changes or drops; `None` for one that it adds.
    #[serde(skip_serializing_if = "is_default")]
    pub earlier_networks: BTreeMap<String, Option<NetworkSpec>>,
    /// Earlier settings of the volumes whose declaration it changes; `None` for one that it adds.
    #[serde(skip_serializing_if = "is_default")]
    pub earlier_volumes: BTreeMap<String, Option<VolumeSpec>>,
    /// Volumes that the stack no longer declares.
    #[serde(skip_serializing_if = "is_default")]
    pub dropped_volumes: BTreeMap<String, VolumeSpec>,
    /// Earlier version of the stack's project; empty if it had none.
    #[serde(skip_serializing_if = "is_default")]
    pub earlier_project: String,
    /// Restore point, or the reason why written data has none.
    #[serde(skip_serializing_if = "is_default")]
    pub point: Option<Arc<super::RestorePoint>>,
}

/// Answer of users to an automatic rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Acceptance {
    /// Nobody has reacted yet.
    Awaited,
    /// A user has applied the stack as it is after the rollback, or a source reports the failure itself.
    Given,
}

/// Way in which a release was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleaseOrigin {
    /// The stack was like this when the cluster began to store releases.
    Existing,
    /// A user applied the stack, or changed some of its services.
    #[default]
    Apply,
    /// A user created, changed or removed one service, as clients of Docker's API do.
    Service,
    /// A user restarted a service.
    Restart,
    /// A source deployed a commit.
    Commit,
    /// The cluster installed a new image.
    Image,
    /// A user went back.
    Undo,
    /// The cluster went back after a failure.
    Rollback,
    /// The stack was removed, and its data has stayed.
    Removal,
}

impl ReleaseOrigin {
    /// Returns whether such a release takes others back.
    #[must_use]
    pub fn is_return(self) -> bool {
        matches!(self, ReleaseOrigin::Undo | ReleaseOrigin::Rollback)
    }
}

/// Verdict on a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleaseOutcome {
    /// Some services are not known to work yet.
    #[default]
    Open,
    /// All its services work.
    Good,
    /// A later release has replaced a service before that was known to work.
    Superseded,
    /// A service does not work, and the release was not rolled back.
    Failed,
    /// The cluster has taken it back after a failure.
    RolledBack,
    /// A user has taken it back.
    Undone,
}

impl ReleaseOutcome {
    /// Returns whether a later release has taken this one back.
    #[must_use]
    pub fn is_taken_back(self) -> bool {
        matches!(self, ReleaseOutcome::RolledBack | ReleaseOutcome::Undone)
    }
}

/// Part of a release that concerns one service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceChange {
    /// Spec before the release; `None` if the release creates the service.
    #[serde(skip_serializing_if = "is_default")]
    pub before: Option<Arc<ServiceSpec>>,
    /// True if the tasks of `before` had completed.
    #[serde(skip_serializing_if = "is_default")]
    pub had_completed: bool,
    /// Mode that the release gave the service; `None` if it removes the service. Scaling changes the mode
    /// without a release, so the next spec does not tell it.
    pub mode: Option<Mode>,
    /// True if the release creates, replaces or removes the tasks.
    pub replaces_tasks: bool,
    /// Progress, as the leader has judged it.
    pub progress: Progress,
    /// True if a later release has replaced the tasks before they were known to work.
    #[serde(skip_serializing_if = "is_default")]
    pub is_superseded: bool,
    /// Task whose log explains the progress: the one that has failed, or the latest one of a job.
    #[serde(skip_serializing_if = "is_default")]
    pub task: Option<TaskId>,
}

impl ServiceChange {
    /// Returns whether the change still waits for its first verdict.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.progress < Progress::Failed && !self.is_superseded
    }
}

/// Progress of a service in a release. It only moves forward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Progress {
    /// No new task has started.
    #[default]
    Waiting,
    /// A new task may have started.
    Started,
    /// The new tasks do not work.
    Failed,
    /// The new tasks work, or have completed.
    Done,
}

/// Last settled state of a service, before its unfinished changes: absent, running a template version, or
/// having completed one, as a job does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Baseline {
    /// Nothing records the last change any more, or it was made below feature level 7.
    #[default]
    Unknown,
    /// The service did not exist.
    Absent,
    /// The service ran this template version.
    Running(u64),
    /// The tasks of this template version had completed.
    Completed(u64),
}

impl Baseline {
    /// Returns the template version to which a rollback leads.
    #[must_use]
    pub fn version(self) -> Option<u64> {
        match self {
            Baseline::Unknown | Baseline::Absent => None,
            Baseline::Running(version) | Baseline::Completed(version) => Some(version),
        }
    }
}

/// Facts of a service's Compose file that only rollbacks and updates need. A spec that differs in nothing
/// else is no change. Each `apply` stores `is_default`, and the next change of the service stores all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RollbackHints {
    /// True if the file has no `failure_action`, so that a failed release is rolled back.
    pub is_default: bool,
    /// True if the image is the project's own build.
    pub is_built: bool,
    /// Image on which that build is based, as its `FROM` names it; empty if that is unknown.
    #[serde(skip_serializing_if = "is_default")]
    pub base_image: String,
    /// True if the file names the digest of the image, so that `wharf update STACK` leaves it alone. Each
    /// `apply` stores it.
    #[serde(skip_serializing_if = "is_default")]
    pub is_pinned: bool,
    /// True if the release goes without a restore point. Only commands have it.
    #[serde(skip_serializing_if = "is_default")]
    pub skips_point: bool,
}

impl RollbackHints {
    /// Returns whether two builds are known to have different base images.
    pub fn has_other_base(&self, other: &RollbackHints) -> bool {
        !self.base_image.is_empty() && !other.base_image.is_empty() && self.base_image != other.base_image
    }
}

impl Release {
    /// Returns whether the leader still judges its services.
    #[must_use]
    pub fn is_watched(&self) -> bool {
        matches!(self.outcome, ReleaseOutcome::Open | ReleaseOutcome::Failed)
    }

    /// Returns whether each of its services has been seen to work, even if it was undone later.
    #[must_use]
    pub fn has_worked(&self) -> bool {
        self.services.values().all(|change| change.progress == Progress::Done)
    }

    /// Returns whether it has tried to take the release `number` back, and has failed. Its point then has the
    /// last data that the earlier version has not touched.
    #[must_use]
    pub fn has_failed_to_undo(&self, number: u64) -> bool {
        self.outcome == ReleaseOutcome::Failed && self.undoes.contains(&number)
    }

    /// Returns the settings that the volumes which it changes or drops had before.
    pub fn list_replaced_volumes(&self) -> impl Iterator<Item = (&String, &VolumeSpec)> {
        let changed = self.earlier_volumes.iter().filter_map(|(name, spec)| Some((name, spec.as_ref()?)));
        changed.chain(&self.dropped_volumes)
    }

    /// Returns whether a user has accepted this rollback.
    fn is_accepted(&self) -> bool {
        self.acceptance.map_or_else(|| change_record::is_accepted(self), |answer| answer == Acceptance::Given)
    }
}

impl Stack {
    /// Returns a listed release.
    #[must_use]
    pub fn release(&self, number: u64) -> Option<&Release> {
        self.releases.iter().map(Arc::as_ref).find(|release| release.number == number)
    }

    /// Returns whether this is the record of a removed stack.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.releases.last().is_some_and(|last| last.origin == ReleaseOrigin::Removal)
    }

    /// Returns whether one of these releases has created the stack, or is the oldest that it lists. To take
    /// that back would leave no service.
    pub fn begins_with_any(&self, numbers: &BTreeSet<u64>) -> bool {
        let successors = self.releases.iter().zip(self.releases.iter().skip(1));
        let recreations = successors.filter(|(earlier, _)| earlier.origin == ReleaseOrigin::Removal);
        let mut beginnings = self.releases.first().into_iter().chain(recreations.map(|(_, next)| next));
        beginnings.any(|release| numbers.contains(&release.number))
    }

    /// Returns the releases before the last change that are known to work, newest first. An undo returns to
    /// them by default, and advice names them. An undone release counts while its undo has not worked.
    pub fn list_ways_back(&self) -> impl Iterator<Item = &Release> {
        let is_unproven = |undo: &Release| {
            undo.outcome == ReleaseOutcome::Open
                || undo.services.values().any(|change| change.progress == Progress::Failed)
        };
        let releases = self.releases.iter().rev().map(Arc::as_ref);
        // Taking back a restart would not help.
        let earlier = releases.skip_while(|last: &&Release| last.origin == ReleaseOrigin::Restart).skip(1);
        earlier.filter(move |release| match release.outcome {
            _ if release.origin == ReleaseOrigin::Removal => false,
            ReleaseOutcome::Good => true,
            ReleaseOutcome::Undone => {
                release.has_worked()
                    && self
                        .releases
                        .iter()
                        .all(|undo| !undo.undoes.contains(&release.number) || is_unproven(undo))
            }
            _ => false,
        })
    }

    /// Returns the releases that have changed a service, newest first.
    pub fn list_changes<'a>(
        &'a self,
        service: &str,
    ) -> impl Iterator<Item = (&'a Release, &'a ServiceChange)> {
        self.releases
            .iter()
            .rev()
            .filter_map(move |release| Some((&**release, release.services.get(service)?)))
    }

    /// Returns the changes of a service that are not known to work, and that the leader still judges, newest
    /// first.
    pub fn list_watched_changes<'a>(
        &'a self,
        service: &str,
    ) -> impl Iterator<Item = (&'a Release, &'a ServiceChange)> {
        self.list_changes(service).filter(|(release, change)| {
            release.is_watched() && change.progress != Progress::Done && !change.is_superseded
        })
    }

    /// Returns the last release if it is a rollback that has removed a failed new service, and that nobody
    /// else reports: no service has a rollout for it, and no source has made the failed release. That release
    /// and the name of the service follow. A rollback that a user has accepted is not returned.
    #[must_use]
    pub fn find_rolled_back_creation(&self) -> Option<(&Release, &Release, &str)> {
        let rollback: &Release = self.releases.last()?;
        let has_rollout = |change: &ServiceChange| {
            change.replaces_tasks && change.before.is_some() && change.mode.is_some()
        };
        if rollback.origin != ReleaseOrigin::Rollback
            || rollback.is_accepted()
            || rollback.services.values().any(has_rollout)
        {
            return None;
        }
        let undone = rollback.undoes.iter().rev().filter_map(|number| self.release(*number));
        undone.filter(|release| release.commit.is_none()).find_map(|release| {
            let (name, _) = release.services.iter().find(|&(name, change)| {
                change.progress == Progress::Failed
                    && rollback.services.get(name).is_some_and(|removal| removal.mode.is_none())
            })?;
            Some((rollback, release, name.as_str()))
        })
    }

    /// Returns the releases that can be taken back: all but the oldest, before which none is listed.
    pub fn list_reversible_releases(&self) -> impl Iterator<Item = &Release> {
        self.releases.iter().skip(1).map(Arc::as_ref)
    }

    /// Returns the specs that services have in earlier releases. Their images and files have to stay.
    pub fn list_earlier_specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        let changes = self.list_reversible_releases().flat_map(|release| release.services.values());
        changes.filter_map(|change| change.before.as_deref())
    }
}

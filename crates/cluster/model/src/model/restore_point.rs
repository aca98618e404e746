//! Restore points: the data of a stack at one moment, before a release has changed an image
//! (docs/adr/0059-a-release-takes-a-restore-point.md).
//!
//! ```text
//!  update:        Preparing ---------------> Taking -----------------------------> Open --> Expired
//!  quiet update:  Preparing --> Stopping --> Taking ----------------> Starting --> Open
//!  return:        Preparing --> Stopping --> Taking --> Replacing --> Starting --> Open
//!                     \____________\___________\___________\--> Failed --> Cancelled
//! ```
//!
//! During a *quiet* point, no client can have a write confirmed until the point is open. A *return* gives the
//! stack the data of an earlier point. Its own point has the data that it sets aside.

use super::{
    DataId, DataWriter, Progress, Release, ReleaseOrigin, ReleaseOutcome, ServiceName, Stack, StackSpec,
    is_default,
};
use crate::ids::{NodeId, Timestamp, VolumeId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

/// Size limit of the data that a point can do without.
pub const MAX_OPTIONAL_BYTES: u64 = 10 << 30;
/// Time for which a point stays.
pub const POINT_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);

/// Label of a service or a volume. With `true`, a service's points have all its data whatever the size, and
/// hold the clients of an own build too. With `false`, its new images cause no point, and points leave a
/// volume out.
pub const RESTORE_POINT_LABEL: &str = "wharf.restore-point";

/// Label of a service with an image that only single runs of it have had so far. A new value takes a point.
pub const RUN_IMAGE_LABEL: &str = "wharf.run-image";

/// Restore point of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestorePoint {
    /// Name on the nodes. No other point ever has it.
    pub name: String,
    /// Number of the first release that the data has not seen. That is an earlier one than its own if that
    /// was still waiting for its point.
    pub first: u64,
    /// Present step.
    pub step: PointStep,
    /// Time of the last change of `step`.
    pub since: Timestamp,
    /// Time of the data.
    #[serde(skip_serializing_if = "is_default")]
    pub taken: Option<Timestamp>,
    /// Data that it has. Empty once the nodes have deleted it.
    #[serde(skip_serializing_if = "is_default")]
    pub data: Vec<PointData>,
    /// Data that the new images may change, whether the point has it or not. The rest of `data` belongs to
    /// other applications, and is only kept in case that guess is wrong. `None` stands for all data and gaps.
    #[serde(skip_serializing_if = "is_default")]
    pub affected: Option<BTreeSet<DataId>>,
    /// Written data that it lacks.
    #[serde(skip_serializing_if = "is_default")]
    pub gaps: Vec<(DataId, Gap)>,
    /// What the nodes have found about each [`Gap::TooLarge`], for users.
    #[serde(skip_serializing_if = "is_default")]
    pub omissions: Vec<String>,
    /// Services whose new versions wait for it, by their names within the stack.
    #[serde(skip_serializing_if = "is_default")]
    pub services: BTreeMap<String, HeldService>,
    /// Other services that could write. A quiet point stops them until it is open.
    #[serde(skip_serializing_if = "is_default")]
    pub writers: BTreeSet<String>,
    /// Unchanged services that `services` depend on. Only a return stops them.
    #[serde(skip_serializing_if = "is_default")]
    pub dependencies: BTreeSet<String>,
    /// True if the application stops, and its clients are held back.
    #[serde(skip_serializing_if = "is_default")]
    pub is_quiet: bool,
    /// Reason why the data does not return by itself, even before the point is open.
    #[serde(skip_serializing_if = "is_default")]
    pub obstacle: Option<ReturnObstacle>,
    /// True if an earlier update that is not known to work has had the data.
    #[serde(skip_serializing_if = "is_default")]
    pub follows_failure: bool,
    /// Set if the release is a return.
    #[serde(skip_serializing_if = "is_default")]
    pub restores: Option<RestoredPoint>,
    /// Reason why it has failed, for users.
    #[serde(skip_serializing_if = "is_default")]
    pub failure: String,
    /// True if the nodes know that they may delete it when their disks fill.
    #[serde(skip_serializing_if = "is_default")]
    pub is_settled: bool,
    /// For a point of feature level 9, once its nodes have told: true while it shares files with the live
    /// data.
    #[serde(skip_serializing_if = "is_default")]
    pub is_incomplete: Option<bool>,
}

/// Step of a restore point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PointStep {
    /// The present version serves. Nodes pull the new images, and copy the data in rounds.
    #[default]
    Preparing,
    /// The tasks of the application end.
    Stopping,
    /// Nodes copy the last changes.
    Taking,
    /// Nodes replace the data by that of the earlier point.
    Replacing,
    /// The release's versions start, while clients are still held back.
    Starting,
    /// The point exists, and clients may write.
    Open,
    /// It could not be taken. The present version serves, and the release is taken back.
    Failed,
    /// It was never taken, and a later release has ended the wait for it.
    Cancelled,
    /// The release goes without a point, for the reasons in `gaps`.
    Skipped,
    /// It is too old, or there are enough later ones.
    Expired,
}

/// Data of one node in a point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointData {
    /// Volume or absolute path.
    pub data: DataId,
    /// Id of the volume, until its removal deletes this part of the point.
    #[serde(default, skip_serializing_if = "is_default")]
    pub volume: Option<VolumeId>,
    /// Node that has the data, and keeps the point.
    pub node: NodeId,
    /// Size in bytes above which the data is left out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub size_limit: Option<u64>,
    /// Writers of the data on that node when the point was taken.
    #[serde(default, skip_serializing_if = "is_default")]
    pub writers: Vec<DataWriter>,
}

impl PointData {
    /// Returns whether the point leaves the data out if the node has no room for it.
    #[must_use]
    pub fn is_optional(&self) -> bool {
        self.size_limit == Some(MAX_OPTIONAL_BYTES)
    }

    /// Returns the number of files above which the data is left out: 100,000 for each 10 GiB of its limit.
    #[must_use]
    pub fn find_file_limit(&self) -> Option<u64> {
        Some(self.size_limit?.div_ceil(10 << 30) * 100_000)
    }
}

/// Service whose new version waits for a point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeldService {
    /// Template version that fits the present data; `None` for a new service.
    pub earlier: Option<u64>,
    /// Template versions that wait.
    pub versions: BTreeSet<u64>,
}

/// Point whose data a return brings back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredPoint {
    /// Number of its release.
    pub release: u64,
    /// Name on the nodes.
    pub name: String,
    /// Time of its data.
    pub taken: Timestamp,
    /// True if the cluster returns after a failure. Clients have then been held back since that point.
    pub is_automatic: bool,
}

/// Reason why a point lacks some written data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gap {
    /// The user goes without a point.
    Declined,
    /// A plugin, a CSI driver or another file system has the data.
    ForeignStorage,
    /// The agent of this node is too old.
    OldAgent(NodeId),
    /// This node is down, and has its own copy for a global service.
    NodeDown(NodeId),
    /// The data is missing, or its node has left the cluster.
    Missing,
    /// It is a directory of the host with more than this number of bytes, or with too many files. Or it
    /// cannot be read, or overlaps the node's volumes.
    TooLarge(u64),
    /// The stack was removed since the data was written. Only points of feature level 9 have this reason.
    NoEarlierRelease,
    /// The volume's settings leave it out.
    Excluded,
}

/// Reason why data does not return by itself. Services are named within their stack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReturnObstacle {
    /// The update leaves the application running.
    NoOutage,
    /// The changed services are stopped, or have no replicas.
    NotRunning,
    /// The settings of the services ask for no rollback, or for that of Swarm.
    NotWanted,
    /// An earlier update that is not known to work has had the data.
    EarlierFailure,
    /// The point lacks this data.
    Uncovered(DataId),
    /// Programs of the host can write to this data.
    HostPath(DataId),
    /// Another stack or a single container mounts the data, or shares a network with the application.
    Outsider(ServiceName),
    /// This service goes on running, and clients can reach it.
    Reachable(String),
    /// This service has a task on a node that does not answer.
    LostTask(String),
    /// This data is being moved or restored, or is on another node now.
    Moved(DataId),
    /// Clients were admitted before the failure.
    ClientsAdmitted,
    /// The cluster's state is from a backup, and may lack later steps.
    Recovered,
    /// The release takes another one back.
    IsUndo,
    /// The new images are the project's own builds, which are deployed too often to hold clients back.
    OwnBuild,
    /// This service has data, and goes on running. It may be a database, or write to one.
    Undeclared(String),
    /// The cluster knows no earlier version of the stack.
    NoEarlierVersion,
    /// All data of the point belongs to other applications.
    NoOwnData,
    /// No node had reported a write, so the update has held no clients back.
    Unwritten,
    /// A single run with a new image has had the data since the last update.
    EarlierRun,
}

impl fmt::Display for ReturnObstacle {
    /// Writes words that follow "because". They name no service of another stack.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReturnObstacle::NoOutage => f.write_str("the application goes on serving during the update"),
            ReturnObstacle::NotRunning => {
                f.write_str("the changed services are stopped, or have no replicas")
            }
            ReturnObstacle::NotWanted => f.write_str("the services ask for no automatic rollback"),
            ReturnObstacle::EarlierFailure => f.write_str("an earlier update is not known to work"),
            ReturnObstacle::Uncovered(data) => write!(f, "{data} has no restore point"),
            ReturnObstacle::HostPath(data) => write!(f, "programs of the host can write to {data}"),
            ReturnObstacle::Outsider(_) => {
                f.write_str("another stack or a single container shares a volume or a network with it")
            }
            ReturnObstacle::Reachable(name) => write!(f, "clients can reach {name}, which goes on running"),
            ReturnObstacle::LostTask(name) => write!(f, "{name} has a task on a node that does not answer"),
            ReturnObstacle::Moved(data) => write!(f, "{data} has been moved or restored"),
            ReturnObstacle::ClientsAdmitted => f.write_str("clients may have written since the update"),
            ReturnObstacle::Recovered => f.write_str("the cluster was recovered during the update"),
            ReturnObstacle::IsUndo => f.write_str("the cluster never rolls an undo back"),
            ReturnObstacle::OwnBuild => {
                f.write_str("clients may have written during the update of your own build")
            }
            ReturnObstacle::Undeclared(name) => write!(f, "{name} has data, and is not in depends_on"),
            ReturnObstacle::NoEarlierVersion => f.write_str("the stack has no earlier version"),
            ReturnObstacle::Unwritten => f.write_str("no write was known when the update began"),
            ReturnObstacle::EarlierRun => f.write_str("a run with a new image has had the data before"),
            ReturnObstacle::NoOwnData => f.write_str("it belongs to other applications"),
        }
    }
}

impl RestorePoint {
    /// Returns whether the release still takes the steps of this point.
    #[must_use]
    pub fn is_in_progress(&self) -> bool {
        use PointStep::{Preparing, Replacing, Starting, Stopping, Taking};
        matches!(self.step, Preparing | Stopping | Taking | Replacing | Starting)
    }

    /// Returns whether the new versions of `services` must not start.
    #[must_use]
    pub fn holds_versions(&self) -> bool {
        self.step == PointStep::Failed || (self.is_in_progress() && self.step != PointStep::Starting)
    }

    /// Returns whether the application is stopped, or starts without its clients.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_quiet && self.is_in_progress() && (self.step != PointStep::Preparing || self.is_automatic())
    }

    /// Returns whether it belongs to a return that the cluster has begun by itself.
    #[must_use]
    pub fn is_automatic(&self) -> bool {
        self.restores.as_ref().is_some_and(|restored| restored.is_automatic)
    }

    /// Returns whether the stack can get its data back.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        matches!(self.step, PointStep::Starting | PointStep::Open)
    }

    /// Returns the names of all services of the application.
    pub fn list_members(&self) -> impl Iterator<Item = &String> {
        self.services.keys().chain(&self.writers).chain(&self.dependencies)
    }

    /// Returns whether a quiet point stops a service at any step.
    #[must_use]
    pub fn interrupts(&self, name: &str) -> bool {
        self.services.contains_key(name)
            || self.writers.contains(name)
            || (self.restores.is_some() && self.dependencies.contains(name))
    }

    /// Returns whether the new images may change this data.
    #[must_use]
    pub fn affects(&self, data: &DataId) -> bool {
        self.affected.as_ref().is_none_or(|affected| affected.contains(data))
    }

    /// Returns the data that it has, and that the new images may change.
    pub fn list_own_data(&self) -> impl Iterator<Item = &PointData> {
        self.data.iter().filter(|entry| self.affects(&entry.data))
    }

    /// Returns the data that the new images may change, also if the point lacks it.
    pub fn list_affected(&self) -> impl Iterator<Item = &DataId> {
        let all = self.data.iter().map(|entry| &entry.data).chain(self.gaps.iter().map(|(data, _)| data));
        all.filter(|data| self.affects(data)).chain(self.affected.iter().flatten())
    }

    /// Returns whether a return to it brings this data back.
    #[must_use]
    pub fn covers(&self, data: &DataId) -> bool {
        self.list_own_data().any(|entry| entry.data == *data)
    }

    /// Returns whether the versions of its release were allowed to start on the data.
    #[must_use]
    pub fn has_released_data(&self) -> bool {
        self.taken.is_some() || self.step == PointStep::Skipped
    }
}

impl Stack {
    /// Returns the point of the last release. Only that can be in progress.
    #[must_use]
    pub fn find_last_point(&self) -> Option<(&Release, &RestorePoint)> {
        let release: &Release = self.releases.last()?;
        Some((release, release.point.as_deref()?))
    }

    /// Returns the number by which users know a point: that of the last release whose data it has. The next
    /// release takes and stores it.
    #[must_use]
    pub fn find_point_number(&self, point: &RestorePoint) -> u64 {
        let earlier =
            self.releases.iter().map(|release| release.number).rfind(|number| *number < point.first);
        earlier.unwrap_or(point.first.saturating_sub(1))
    }

    /// Returns the points of all releases, newest first.
    pub fn list_points(&self) -> impl Iterator<Item = (&Release, &RestorePoint)> {
        self.releases.iter().rev().filter_map(|release| Some((&**release, release.point.as_deref()?)))
    }

    /// Returns whether a service has its later version again, because a return has taken back another.
    #[must_use]
    pub fn is_redone(&self, service: &str) -> bool {
        let is_return =
            |release: &&Release| release.point.as_ref().is_some_and(|point| point.restores.is_some());
        let last = self.list_changes(service).find(|(_, change)| change.replaces_tasks);
        let mut next: Option<&Release> = last.map(|(release, _)| release);
        let mut returns = 0_usize;
        while let Some(release) = next.filter(is_return) {
            returns += 1;
            next = release.point.as_ref().and_then(|point| self.release(point.restores.as_ref()?.release));
        }
        returns > 0 && returns.is_multiple_of(2)
    }

    /// Returns whether a service has the version of a failed update again, because its data could not return.
    /// That update then counts as rolled back, although the data is as it has left it.
    #[must_use]
    pub fn is_left_with_failure(&self, service: &str) -> bool {
        let is_void = |release: &Release| {
            release.point.as_deref().is_some_and(|point| {
                !point.failure.is_empty() || (point.taken.is_none() && point.step != PointStep::Skipped)
            })
        };
        let says_nothing = |release: &Release| {
            let undoes_void = |number: &u64| self.release(*number).is_some_and(is_void);
            is_void(release)
                || (release.origin == ReleaseOrigin::Rollback && release.undoes.iter().all(undoes_void))
                || (release.origin == ReleaseOrigin::Restart && release.outcome != ReleaseOutcome::Good)
        };
        let mut changes = self.list_changes(service);
        let last = changes.find(|(release, change)| change.replaces_tasks && !says_nothing(release));
        last.is_some_and(|(update, _)| {
            update.outcome != ReleaseOutcome::Good
                && update.services.values().any(|change| change.progress == Progress::Failed)
                && self.list_points().any(|(later, point)| {
                    later.number > update.number && point.restores.is_some() && !point.failure.is_empty()
                })
        })
    }
}

impl StackSpec {
    /// Lets the release that this spec makes go without a restore point.
    pub fn skip_point(&mut self) {
        for service in self.services.values_mut() {
            service.rollback_hints.skips_point = true;
        }
    }
}

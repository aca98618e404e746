//! Contents of the commands about releases. The leader makes all decisions (see `wharf_leader::releases`),
//! and these types carry the results.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    Author, DataId, Progress, StackSpec,
    ids::{TaskId, Timestamp},
};

/// New progress of a service in a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressReport {
    /// Number of the release.
    pub release: u64,
    /// Name of the service within its stack.
    pub service: String,
    /// Progress that the service has reached.
    pub progress: Progress,
    /// Task whose log explains the progress.
    pub task: Option<TaskId>,
}

/// Planned return of a stack, which becomes a new release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollback {
    /// Whole spec that the stack gets. It names secrets, configs and files by their stored versions.
    pub spec: StackSpec,
    /// Version of the stack on which the plan is based.
    pub version: u64,
    /// Numbers of the releases that it takes back.
    pub undoes: BTreeSet<u64>,
    /// Failure that causes it; `None` if a user has asked for it.
    pub failure: Option<Failure>,
    /// Service that the user has named.
    pub named: Option<String>,
    /// Services that do not return, each with the reason.
    pub kept: BTreeMap<String, String>,
    /// Jobs that have completed before, and must not run again.
    pub skipped: BTreeSet<String>,
    /// Images that have not seen the data of their services yet. The plan is void if one has by now.
    pub unstarted: Vec<UnstartedImage>,
    /// Non-admin user who has asked for it, and becomes the author of the templates that return. Otherwise,
    /// these keep their authors.
    #[serde(default, skip_serializing_if = "Author::is_admin")]
    pub author: Author,
    /// Number of the release whose restore point the stack gets back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
}

/// Result of the leader's work on a restore point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PointNews {
    /// The nodes have copied all but the last changes, or have prepared the data of a return.
    Prepared {
        /// Data that is above its limits on any node, or cannot be read there, with the reason.
        left_out: Vec<(DataId, String)>,
    },
    /// The tasks of the application have ended.
    Stopped,
    /// All nodes keep the point.
    Taken,
    /// All nodes have replaced the data.
    Replaced,
    /// Clients may reach the application from now on.
    Admitted,
    /// The step has failed, and all data is as it was before the release.
    Failed {
        /// Reason, for users.
        reason: String,
    },
    /// The replacement of the data can be neither finished nor undone.
    Stranded {
        /// Reason, for users.
        reason: String,
    },
    /// The nodes know that they may give the point up.
    Settled,
    /// The nodes have looked at a point of feature level 9.
    Inspected {
        /// True if it still shares files with the live data.
        is_incomplete: bool,
    },
    /// The point is too old, or there are enough later ones.
    Expired,
    /// The nodes have deleted the point.
    Deleted,
}

/// Failure of a service in a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Name of the service within its stack.
    pub service: String,
    /// Reason, for users.
    pub message: String,
}

/// Image with which no task of a service has got a node since some time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnstartedImage {
    /// Name of the service within its stack.
    pub service: String,
    /// Full name of the image.
    pub image: String,
    /// Time of the release that gave the service this image.
    pub since: Timestamp,
}

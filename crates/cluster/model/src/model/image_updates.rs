//! Settings and records of automatic image updates.
//!
//! A service with an `ImagePolicy` *follows* its tag or a range of versions. The leader checks the registry
//! at intervals, and records the new images as *candidates* in the service's `ImageHistory`.
//! `wharf_leader::image_updates` decides when a candidate is installed.

use super::{is_default, strip_digest};
use crate::ids::{Millis, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Default time between two checks.
const DEFAULT_INTERVAL: Millis = Millis::from_hours(1);

/// Which new images a service gets, and when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImagePolicy {
    /// [`ImagePolicy::DIGEST`], or a [range of versions](crate::versions::VersionRange).
    pub follow: String,
    /// Time between two checks.
    pub interval: Millis,
    /// Time for which the cluster must have known an image.
    pub min_age: Millis,
    /// Maintenance window: a cron expression for the minutes in which an update may begin; empty for any
    /// time.
    pub window: String,
    /// Time zone of the window; empty for UTC.
    pub time_zone: String,
    /// True if new images are only reported.
    pub report_only: bool,
    /// Tag in the file that was applied last, if the service follows a range. The leader sets it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub file_tag: String,
}

impl ImagePolicy {
    /// Value of `follow` for a service that keeps its tag.
    pub const DIGEST: &'static str = "digest";
}

impl Default for ImagePolicy {
    fn default() -> Self {
        ImagePolicy {
            follow: ImagePolicy::DIGEST.to_owned(),
            interval: DEFAULT_INTERVAL,
            min_age: Millis::ZERO,
            window: String::new(),
            time_zone: String::new(),
            report_only: false,
            file_tag: String::new(),
        }
    }
}

/// Labels of other tools that make a service follow the digest of its tag.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageLabels {
    /// True if the labels of Watchtower, a tool that updates Docker containers, are obeyed.
    pub reads_watchtower: bool,
    /// Label that selects services, as `KEY` or `KEY=VALUE`; empty for none. Shepherd, which updates the
    /// services of Docker Swarm, has such a filter.
    pub filter: String,
    /// Policy of the services with such labels.
    pub policy: ImagePolicy,
}

/// Known images of a service. Images have a tag and a digest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageHistory {
    /// Time of the last check; 0 if the next one is due at once.
    pub checked: Timestamp,
    /// New images that the last successful check has found, the best first.
    pub candidates: Vec<ImageCandidate>,
    /// Set while checks fail.
    pub unanswered: Option<ImageSetback>,
    /// Set while the backup before an update fails, or the update is a risk for data.
    pub postponed: Option<ImageSetback>,
    /// Images that a rollback or a user has taken away, oldest first. The cluster does not install them
    /// again.
    pub skipped: Vec<String>,
    /// Image that a user has chosen last. It may be empty as long as the service still runs that image.
    pub declared: String,
    /// Last automatic update since a user chose `declared`. It may have been rolled back.
    pub installed: Option<InstalledImage>,
    /// Higher tag or new image that is not a candidate.
    #[serde(skip_serializing_if = "is_default")]
    pub excluded: Option<ExcludedImage>,
    /// Name of a label in the running or a new image that forbids automatic updates, so that candidates are
    /// only reported; empty if there is none.
    #[serde(skip_serializing_if = "is_default")]
    pub restraining_label: String,
    /// Set while the updates keep users from pushing, because they would gain root: the images that the
    /// registry offered when that began. Only a person installs them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unguarded: Option<Vec<String>>,
}

/// Image that a registry offers, and that a service does not get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExcludedImage {
    /// The image. It may have no digest.
    pub image: String,
    /// Reason why the service does not get the image.
    pub reason: Exclusion,
}

/// Reason why an image is not a candidate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Exclusion {
    /// It lacks this platform, which may still be built.
    MissingPlatform(String),
    /// It was built this number of days before the running image.
    Older(u64),
    /// Its tag has another form than the service's tag, such as `1.3` for `1.2-alpine`.
    OtherForm,
}

/// Result of a successful check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImageFindings {
    /// New images, the best first.
    pub images: Vec<String>,
    /// Maps a new image to an earlier candidate that is the same on the service's platforms. The new image
    /// inherits the age of that candidate.
    pub predecessors: BTreeMap<String, String>,
    /// See [`ImageHistory::excluded`].
    pub excluded: Option<ExcludedImage>,
    /// See [`ImageHistory::restraining_label`].
    pub restraining_label: String,
}

/// Image that a registry offers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageCandidate {
    /// The image.
    pub image: String,
    /// Time at which the cluster first saw it.
    pub seen: Timestamp,
}

/// Repeated failure of a check, or of the backup before an update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSetback {
    /// Time of the first failure.
    pub since: Timestamp,
    /// Time of the last one.
    pub at: Timestamp,
    /// Its reason.
    pub reason: String,
    /// True if the update itself is a risk for data, so that a person has to make it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub needs_person: bool,
}

/// Update that the cluster has made by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstalledImage {
    /// The new image.
    pub image: String,
    /// The image before it.
    pub replaced: String,
    /// Version of the service right after the update.
    pub service_version: u64,
    /// Version of the new template.
    pub template_version: u64,
    /// Start of the rollout.
    pub at: Timestamp,
}

/// Result of the leader's check for new images, or of its preparation of an update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageCheckResult {
    /// The registry offers these new images, the best first.
    Found(Vec<String>),
    /// The check has failed for this reason.
    Unanswered(String),
    /// The backup before an update has failed for this reason.
    Postponed(String),
    /// The check has succeeded. Unlike `Found`, this also has the details of `ImageFindings`.
    Examined(Box<ImageFindings>),
    /// The update would do this to data, besides giving it the new image.
    Stopped(String),
}

/// Parts of the name of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageParts<'a> {
    /// Registry and repository.
    pub repository: &'a str,
    /// Tag of the image.
    pub tag: &'a str,
    /// Digest, if the name is pinned.
    pub digest: Option<&'a str>,
}

impl<'a> ImageParts<'a> {
    /// Splits a name such as `host:5000/app:1.2@sha256:ab12`. A name without a tag means `latest`.
    #[must_use]
    pub fn split(image: &'a str) -> Self {
        let (name, digest) =
            image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)));
        // If a slash follows the last colon, as in `host:5000/app`, the colon begins a port and not a tag.
        match name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')) {
            Some((repository, tag)) => ImageParts { repository, tag, digest },
            None => ImageParts { repository: name, tag: "latest", digest },
        }
    }
}

impl ImageHistory {
    /// Records that users may have been able to push since the last check, and requests the next one.
    pub fn interrupt_guard(&mut self) {
        self.unguarded = None;
        self.checked = Timestamp(0);
    }

    /// Returns whether the cluster does not install an image again, under whatever tag.
    #[must_use]
    pub fn skips(&self, image: &str) -> bool {
        self.skipped.iter().any(|skipped| has_same_digest(skipped, image))
    }
}

/// Returns whether two names are pinned to the same image.
pub fn has_same_digest(first: &str, second: &str) -> bool {
    let digest = ImageParts::split(first).digest;
    digest.is_some() && digest == ImageParts::split(second).digest
}

/// Returns the last name of an image's repository: `postgres` for `docker.io/library/postgres:17`. Another
/// registry or owner is usually a mirror of the same program.
#[must_use]
pub fn find_program(image: &str) -> &str {
    let name = strip_digest(image);
    let name = name.rsplit_once('/').map_or(name, |(_, name)| name);
    name.split_once(':').map_or(name, |(name, _)| name)
}

/// Image that one platform would run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageVariant {
    /// Digest of its configuration.
    pub id: String,
    /// False if it is for another architecture that the platform can run, such as 386.
    pub is_native: bool,
    /// Time of its build; 0 if it names none.
    pub created: Timestamp,
    /// Its labels for Watchtower.
    pub labels: BTreeMap<String, String>,
}

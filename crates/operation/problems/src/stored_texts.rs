//! Reads the facts that stored state and the reports of agents have only as text. The texts in this module
//! are stored, so they must not change.

use wharf_model::{BackupWarnings, Deployment, NO_EARLIER_VERSION};
use wharf_proto::v1::{Rollout, RouteOutcomes};

/// Message of a deployment that waits, because it would only repeat the one that is on trial.
pub const REPEATS_TRIAL: &str = "the same commit is still being deployed, and gives the same stack";
/// Beginning of the message of a deployment that was refused, because it would only repeat a failed one.
pub const REPEATS_FAILURE: &str = "nothing was deployed, because the commit has failed before";
/// Start of the message of a good backup that other nodes do not find.
const UNSHARED: &str = "the directory is not shared: ";
/// Start of the part of a good backup's message that says why the registry's backup has failed.
const NO_IMAGES: &str = "the backup of the registry has failed: ";

/// Returns the warning for a backup that `writer` has stored in a directory, and that `others` do not find.
/// Below feature level 9, it has to be the first part of the backup's message.
#[must_use]
pub fn describe_unshared_repository(location: &str, writer: &str, others: &[String]) -> String {
    format!(
        "{UNSHARED}the backup is in {location} on {writer}, but not on {}, so it may be lost together with \
         {writer}. Mount the same file system there on all nodes, or use S3 or SFTP",
        others.join(", ")
    )
}

/// Returns the warning for a backup that has the state, although the backup of the registry has failed.
#[must_use]
pub fn describe_failed_registry_backup(reason: &str) -> String {
    // A semicolon would end this part of the message.
    format!("{NO_IMAGES}{}", reason.replace("; ", ", "))
}

/// Returns the warnings in the message of a good backup that was recorded below feature level 9.
pub(crate) fn parse_backup_warnings(message: &str) -> BackupWarnings {
    let unshared = message.split("; ").next().filter(|part| part.starts_with(UNSHARED));
    let registry_failure = message.split("; ").find(|part| part.starts_with(NO_IMAGES));
    BackupWarnings {
        unshared: unshared.unwrap_or_default().to_owned(),
        registry_failure: registry_failure.unwrap_or_default().to_owned(),
        same_disk: String::new(),
    }
}

/// Returns whether a deployment has done nothing, because it would only have repeated an earlier one.
/// Only one of a level below 9, which has no `details`, is read from its message.
#[must_use]
pub fn is_repetition(deployment: &Deployment) -> bool {
    if deployment.details.is_some() {
        return deployment.is_repetition;
    }
    deployment.message == REPEATS_TRIAL || deployment.message.starts_with(REPEATS_FAILURE)
}

/// Returns whether a failed update was not rolled back, because no earlier version has ever worked.
/// Only a pause of a level below 9 is read from its message.
#[must_use]
pub fn lacks_earlier_version(rollout: &Rollout) -> bool {
    // The leader puts this after the reason of the failure, which can quote a program.
    rollout.lacks_earlier_version.unwrap_or_else(|| rollout.message.ends_with(NO_EARLIER_VERSION))
}

/// Returns whether the kernel has refused the last connection of a proxy to a task.
pub(crate) fn is_refused(outcomes: &RouteOutcomes) -> bool {
    outcomes.cause.contains("Connection refused")
}

//! Reads the cause of a failed step from the error of an agent below feature level 9, which sends only text.

use wharf_cluster::backup::reports_missing_repository;
use wharf_proto::v1::StepFailure;

/// Returns the cause of an error. `repository` is the location, if the step has opened one.
pub(super) fn classify_failure(error: &anyhow::Error, repository: Option<&str>) -> StepFailure {
    let text = format!("{error:#}");
    if reports_missing_repository(&text) {
        StepFailure::NoRepository
    } else if repository.is_some_and(|location| text.contains(location)) {
        // The errors about a directory name it.
        StepFailure::RepositoryDirectory
    } else {
        StepFailure::Other
    }
}

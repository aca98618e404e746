//! Reads the warnings of a deployment that was prepared below feature level 9.

use wharf_proto::v1::SourceDeployment;

/// Returns the warnings of a deployment. An older one has them only among the lines of its plan.
pub(super) fn list_warnings(deployment: &SourceDeployment) -> Vec<&String> {
    if deployment.warnings.is_empty() {
        return deployment.changes.iter().filter(|line| line.starts_with("warning on ")).collect();
    }
    deployment.warnings.iter().collect()
}

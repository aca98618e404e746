//! The history of events, the audit log and the texts of rollbacks, as older feature levels keep them.

use crate::state::State;
use wharf_model::{ServiceName, level::Level};

/// Returns whether a full history drops its oldest record, a fatal lack of memory has no record of its own,
/// a repeated event lacks its first time, and audit entries lack their release.
pub(crate) fn has_plain_records(state: &State) -> bool {
    state.level() < Level::INCIDENT_RECORDS
}

/// Returns the message of the event with which a rollback begins.
pub(crate) fn describe_rollback(state: &State) -> &'static str {
    if has_plain_records(state) {
        "its older template comes back"
    } else {
        "it returns to an earlier version"
    }
}

/// Returns the message of a service that is rolled back because another one has failed for `reason`.
pub(crate) fn describe_joint_rollback(state: &State, failed: &ServiceName, reason: &str) -> String {
    if has_plain_records(state) {
        format!("it was to change together with {failed}, which has failed: {reason}")
    } else {
        format!("{failed} failed in the same release: {reason}")
    }
}

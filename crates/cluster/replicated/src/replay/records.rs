//! The history of events and the audit log as older feature levels keep them.

use crate::state::State;
use wharf_model::level::Level;

/// Returns whether a full history drops its oldest record, a fatal lack of memory has no record of its own,
/// and audit entries lack their release.
pub(crate) fn has_plain_records(state: &State) -> bool {
    state.level() < Level::INCIDENT_RECORDS
}

//! Updates services as the controllers of earlier feature levels do.

use super::change_records::find_rollback_version;
use crate::{
    event::NewRollout,
    state::{State, domain::get_mut, services::events::apply_update},
};
use std::sync::Arc;
use wharf_model::{ServiceSpec, ids::ServiceId, level::Level};

/// Returns whether no update changes a service between replicated and global.
pub(crate) fn has_fixed_modes(state: &State) -> bool {
    state.level() < Level::MODE_CHANGES
}

/// Applies `ServiceUpdated` below level 9. The replaced version follows from the last rollout, and not from
/// the releases.
pub(super) fn update(
    state: &mut State,
    id: ServiceId,
    spec: &Arc<ServiceSpec>,
    to: u64,
    rollout: Option<NewRollout>,
) {
    let Some(from) = state.service(id).map(|service| find_rollback_version(service, to)) else { return };
    apply_update(state, id, spec, (from, to), rollout);
    let Some(service) = get_mut(&mut state.services, &id) else { return };
    if state.level < Level::ROUTES_OF_VERSIONS {
        for version in Vec::from_iter(service.templates.keys().copied()) {
            if let Some(template) = service.templates.get_mut(&version) {
                template.route_labels.clear();
            }
        }
    }
    if state.level < Level::ROLLBACK_CAUSES
        && let Some(rollout) = &mut service.rollout
    {
        rollout.cause = None;
    }
}

//! Tracks which template versions of a service are canaries.
//!
//! A *canary* is a new version that runs next to the old versions, and is compared with them before it
//! replaces them. When the spec of a service changes, this module sets `Rollout::canary_versions`, and lets
//! `Rollout::from` name an old version that is running. An update has no canary if nothing runs that it could
//! be compared with, or if its version is known to work.

use crate::{
    event::NewRollout,
    state::{State, domain::change},
};
use std::collections::BTreeSet;
use wharf_model::{Rollout, RolloutState, Service, TaskState, ids::ServiceId};

/// Returns the canary versions of `rollout` that still count as canaries when the service runs `version`:
/// those that are still stored, and are not equivalent to `version`.
pub(crate) fn list_other_versions(service: &Service, rollout: &Rollout, version: u64) -> Vec<u64> {
    let versions = rollout.canary_versions.iter().copied();
    versions
        .filter(|other| {
            service.templates.contains_key(other) && !service.has_equivalent_templates(*other, version)
        })
        .collect()
}

/// Begins or ends the canary of a service whose spec has just changed. `previous` is its rollout before the
/// change. `kind` is the kind of the new rollout, or `None` if the template version is the same.
pub(super) fn update_canary_versions(
    state: &mut State,
    id: ServiceId,
    previous: Option<&Rollout>,
    kind: Option<NewRollout>,
) {
    let Some(service) = state.service(id) else { return };
    let has_canary_settings = service.spec.canary.is_some();
    // A change without a new rollout, such as scaling, leaves a canary as it is, unless it removes the canary
    // settings.
    if has_canary_settings && kind.is_none() {
        return;
    }
    let version = service.template_version;
    let mut canary_versions =
        previous.map(|rollout| list_other_versions(service, rollout, version)).unwrap_or_default();
    let may_begin_canary = has_canary_settings && kind == Some(NewRollout::Update);
    let old_versions =
        if may_begin_canary { list_versions_to_compare(state, service, previous) } else { BTreeSet::new() };
    if !old_versions.is_empty() {
        // The new version becomes a canary, together with the versions that are equivalent to it.
        canary_versions.extend(
            service.templates.keys().filter(|other| service.has_equivalent_templates(**other, version)),
        );
    }
    change(&mut state.services, &id, |service| {
        let Some(rollout) = &mut service.rollout else { return };
        rollout.canary_versions = canary_versions;
        // While the canary runs, new slots get the version `from`, so that must be a version that runs.
        if !old_versions.contains(&rollout.from)
            && let Some(newest) = old_versions.last()
        {
            rollout.from = *newest;
        }
    });
}

/// Returns the running versions with which the canary of a service's new template is compared. Returns none
/// if the update needs no canary, because its version is known to work. `previous` is the rollout before this
/// update.
pub fn list_versions_to_compare(
    state: &State,
    service: &Service,
    previous: Option<&Rollout>,
) -> BTreeSet<u64> {
    let was_canary =
        |version: u64| previous.is_some_and(|rollout| rollout.canary_versions.contains(&version));
    // A return to the version before the last update must be fast, so it gets no canary. That also holds if
    // the user applies the old file or commit instead of asking for a rollback.
    let is_return = previous.is_some_and(|rollout| {
        rollout.from == service.template_version
            && matches!(
                rollout.state,
                RolloutState::Updating | RolloutState::Paused | RolloutState::Completed
            )
            && !was_canary(rollout.from)
    });
    let tasks =
        state.tasks_of(service.id).filter(|task| task.is_wanted() && task.status.state == TaskState::Running);
    let running: BTreeSet<u64> =
        tasks.map(|task| task.template_version).filter(|version| !was_canary(*version)).collect();
    let mut templates = running.iter().filter_map(|version| service.templates.get(version));
    let is_known_to_work =
        is_return || templates.any(|template| template.spec.has_same_settings(&service.spec.template));
    if is_known_to_work { BTreeSet::new() } else { running }
}

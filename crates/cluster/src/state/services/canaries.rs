//! Beginning and end of an update's canary.

use super::{derive_rollout_state, find_service};
use crate::{
    access::{Action, User},
    event::{Event, NewRollout},
    ids::ServiceId,
    level::Level,
    model::{AuditEntry, CanaryVerdict, Rollout, RolloutState, Service, ServiceName, TaskState},
    state::{
        Rejection, State,
        domain::change,
        handler::{Handler, Rules},
    },
};
use std::{collections::BTreeSet, sync::Arc};

pub(crate) fn promote(name: &ServiceName) -> Handler<'_> {
    let check = move |user: User| user.check_service(Action::Deploy, name);
    let audit = move |state: &State| AuditEntry::for_service(state, "service.promote", name);
    Rules::for_users(Level::SIXTH, check, audit).with_effects(move |state| {
        let service = find_service(state, name)?;
        let Some(rollout) = service.rollout.as_ref().filter(|_| service.runs_canary()) else {
            return Err(Rejection::Precondition(format!(
                "service {name} has no canary to promote; see: wharf rollout status {name}"
            )));
        };
        Ok(vec![derive_promotion(state, service, rollout, "the canary was promoted by hand".into())])
    })
}

pub(crate) fn judge(id: ServiceId, version: u64, verdict: CanaryVerdict, message: &Arc<str>) -> Handler<'_> {
    Rules::for_controllers(Level::SIXTH).with_events(move |state| {
        let Some(service) = state.service(id) else { return Vec::new() };
        let is_meant = service.version == version && service.runs_canary() && !service.is_paused();
        let Some(rollout) = service.rollout.as_ref().filter(|_| is_meant) else { return Vec::new() };
        let change_state = |next| derive_rollout_state(state, service, rollout, next, message);
        match verdict {
            CanaryVerdict::Open => {
                let rollout = Rollout { message: message.clone(), ..rollout.clone() };
                vec![Event::RolloutChanged { id, rollout }]
            }
            CanaryVerdict::Passed => vec![derive_promotion(state, service, rollout, message.clone())],
            CanaryVerdict::Failed => change_state(RolloutState::RollingBack),
            CanaryVerdict::Stuck => change_state(RolloutState::Paused),
        }
    })
}

fn derive_promotion(state: &State, service: &Service, rollout: &Rollout, message: Arc<str>) -> Event {
    let canary_versions = list_other_versions(service, rollout, rollout.to);
    let rollout = Rollout {
        state: RolloutState::Updating,
        since: state.now(),
        message,
        canary_versions,
        ..rollout.clone()
    };
    Event::RolloutChanged { id: service.id, rollout }
}

/// Returns the versions of canaries that remain when the service runs `version` in full.
pub(super) fn list_other_versions(service: &Service, rollout: &Rollout, version: u64) -> Vec<u64> {
    let versions = rollout.canary_versions.iter().copied();
    versions
        .filter(|other| {
            service.templates.contains_key(other) && !service.has_equivalent_templates(*other, version)
        })
        .collect()
}

/// Begins or ends the canary of a service whose spec has just changed. `previous` is its rollout before the change.
pub(super) fn follow_change(
    state: &mut State,
    id: ServiceId,
    previous: Option<&Rollout>,
    kind: Option<NewRollout>,
) {
    let Some(service) = state.service(id) else { return };
    let has_settings = service.spec.canary.is_some();
    if has_settings && kind.is_none() {
        return;
    }
    let version = service.template_version;
    let mut versions =
        previous.map(|rollout| list_other_versions(service, rollout, version)).unwrap_or_default();
    let is_update = has_settings && kind == Some(NewRollout::Update);
    let old_versions =
        if is_update { list_versions_to_compare(state, service, previous) } else { BTreeSet::new() };
    if !old_versions.is_empty() {
        versions.extend(
            service.templates.keys().filter(|other| service.has_equivalent_templates(**other, version)),
        );
    }
    change(&mut state.services, &id, |service| {
        if let Some(rollout) = &mut service.rollout {
            rollout.canary_versions = versions;
            // New slots get this version, so it must be one that runs.
            rollout.from =
                old_versions.get(&rollout.from).or(old_versions.last()).copied().unwrap_or(rollout.from);
        }
    });
}

/// Returns the running versions with which the canary of a service's new template is compared. Returns none if the update needs no
/// canary, because its version is known to work. `previous` is the rollout before this update.
pub(crate) fn list_versions_to_compare(
    state: &State,
    service: &Service,
    previous: Option<&Rollout>,
) -> BTreeSet<u64> {
    let was_canary =
        |version: u64| previous.is_some_and(|rollout| rollout.canary_versions.contains(&version));
    // A return to the version before the last update must be fast, also if it is made with a file or a commit.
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
    let is_known =
        is_return || templates.any(|template| template.spec.has_same_settings(&service.spec.template));
    if is_known { BTreeSet::new() } else { running }
}

//! Commands that end the canary phase of an update: a user's promotion, or the leader's verdict (see
//! `wharf_leader::canary`). A promotion lets the rollout continue to all slots.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::{derive_rollout_state, find_service};
use crate::{
    access::{Action, User},
    audit::entry_for_service,
    command::Rollback,
    event::Event,
    handlers::{
        releases::{
            derive_pause,
            rollbacks::{derive_rollback, redact_rollback},
        },
        rules::{Handler, Rules},
    },
    state::{Rejection, State, services::canaries::list_other_versions},
};
use std::sync::Arc;
use wharf_model::{CanaryVerdict, Rollout, RolloutState, Service, ServiceName, ids::ServiceId, level::Level};

pub(crate) fn promote(name: &ServiceName) -> Handler<'_> {
    let check = move |user: User| user.check_service(Action::Deploy, name);
    let audit = move |state: &State| entry_for_service(state, "service.promote", name);
    Rules::for_users(Level::SIXTH, check, audit).with_effects(move |state| {
        let service = find_service(state, name)?;
        match &service.rollout {
            Some(rollout) if service.runs_canary() => {
                Ok(vec![derive_promotion(state, service, rollout, "the canary was promoted by hand".into())])
            }
            _ => Err(Rejection::Precondition(format!(
                "service {name} has no canary to promote; see: wharf rollout status {name}"
            ))),
        }
    })
}

/// Applies the leader's verdict, if the service still has this `version` and its canary still runs. An `Open`
/// verdict only updates the message. `Stuck` means that the canary has failed, but may not be rolled back.
pub(crate) fn judge<'a>(
    id: ServiceId,
    version: u64,
    verdict: CanaryVerdict,
    message: &'a Arc<str>,
    rollback: Option<&'a Rollback>,
) -> Handler<'a> {
    let level = match verdict {
        CanaryVerdict::NoEarlierVersion => Level::PAUSE_CAUSES,
        _ if rollback.is_some() => Level::RELEASES,
        _ => Level::SIXTH,
    };
    Rules::for_controllers(level).with_secrets(redact_rollback).with_events(move |state| {
        let Some(service) = state.service(id) else { return Vec::new() };
        let is_outdated = service.version != version || !service.runs_canary() || service.is_paused();
        if is_outdated {
            return Vec::new();
        }
        let Some(rollout) = &service.rollout else { return Vec::new() };
        match verdict {
            CanaryVerdict::Open => {
                let rollout = Rollout { message: message.clone(), ..rollout.clone() };
                vec![Event::RolloutChanged { id, rollout }]
            }
            CanaryVerdict::Passed => vec![derive_promotion(state, service, rollout, message.clone())],
            CanaryVerdict::Failed => match rollback {
                // If the plan is outdated, the next verdict has a new one.
                Some(rollback) => derive_rollback(state, rollback).unwrap_or_default(),
                None => derive_rollout_state(state, service, rollout, RolloutState::RollingBack, message),
            },
            CanaryVerdict::Stuck | CanaryVerdict::NoEarlierVersion => {
                let lacks_earlier_version = verdict == CanaryVerdict::NoEarlierVersion;
                Vec::from_iter(derive_pause(state, service, message, lacks_earlier_version))
            }
        }
    })
}

/// Returns the event that ends the canary phase, so that the rollout updates all slots.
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

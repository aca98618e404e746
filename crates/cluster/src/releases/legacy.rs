//! The entries of the planners of rollbacks. Up to feature level 7, the cluster stores no releases, and the
//! state machine computes the rollback of a service. At level 8, an acceptance would record an empty release.

use super::{
    failures::{RollbackObstacle, plan_automatic_rollback},
    undo,
};
use crate::{
    command::{Command, Rollback},
    handlers::check_not_a_run,
    level::Level,
    model::{Service, ServiceName},
    replay::rollbacks::check_automatic_rollback,
    state::{Rejection, State},
};

/// Returns the command that undoes the last update of a service, or gives it the template version `to`.
///
/// # Errors
/// When the service cannot return.
pub fn create_undo(state: &State, name: &ServiceName, to: Option<u64>) -> Result<Command, Rejection> {
    if state.level() < Level::RELEASES {
        return Ok(Command::UndoRollout { service: name.clone(), to });
    }
    undo::create_undo(state, name, to)
}

/// Plans the undo of a service's last update, or its return to the template version `to`.
///
/// # Errors
/// When there is no such version, or the service cannot return to it.
pub fn plan_service_undo(state: &State, name: &ServiceName, to: Option<u64>) -> Result<Rollback, Rejection> {
    if state.level() < Level::RELEASES {
        check_not_a_run(state.service_named(name).ok_or_else(|| Rejection::missing("service", name))?)?;
        return Err(refuse_without_releases());
    }
    undo::plan_service_undo(state, name, to)
}

/// Plans the return of a stack to the release `to`, or to the last good one, and returns its number too.
///
/// # Errors
/// When there is no such release, or the stack cannot return to it.
pub fn plan_stack_undo(state: &State, name: &str, to: Option<u64>) -> Result<(u64, Rollback), Rejection> {
    if state.level() < Level::RELEASES {
        return Err(refuse_without_releases());
    }
    undo::plan_stack_undo(state, name, to)
}

fn refuse_without_releases() -> Rejection {
    Rejection::Precondition(
        "the cluster stores no releases yet; upgrade every controller first (see wharf get controllers)"
            .to_owned(),
    )
}

/// Plans the undo that only accepts the cluster's own rollback of a service, if there is one.
#[must_use]
pub fn plan_acceptance(state: &State, name: &ServiceName) -> Option<Rollback> {
    if state.level() < Level::ACCEPTING_UNDOS { None } else { undo::plan_acceptance(state, name) }
}

/// Like [`plan_acceptance`], for a stack. Returns the number of the rollback's release, too.
#[must_use]
pub fn plan_stack_acceptance(state: &State, name: &str, to: Option<u64>) -> Option<(u64, Rollback)> {
    if state.level() < Level::ACCEPTING_UNDOS { None } else { undo::plan_stack_acceptance(state, name, to) }
}

/// Returns the rollback of a failed canary, or `None` if the state machine returns to the version `from`.
pub(crate) fn plan_canary_rollback(
    state: &State,
    service: &Service,
    from: u64,
    message: &str,
) -> Result<Option<Box<Rollback>>, RollbackObstacle> {
    if state.level() < Level::RELEASES {
        let checked = check_automatic_rollback(state, service, from);
        return checked.map(|()| None).map_err(|refusal| RollbackObstacle::Refused(refusal.to_string()));
    }
    plan_automatic_rollback(state, service, message)?.map(Some).ok_or(RollbackObstacle::AlreadyUndone)
}

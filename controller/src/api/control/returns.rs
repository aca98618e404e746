//! The part of an undo that concerns restore points: the return of a stack with its data.

use tonic::Status;

use super::{plan::plan_change, undo::reject};
use crate::{
    access::{Call, refuse, views::convert_kept},
    features::plans::{
        Change,
        points::{describe_return, to_names},
    },
};
use wharf_leader::releases::{
    list_kept_by_plan,
    points::{ReturnPlan, find_return_offer, plan_return},
};
use wharf_model::{DataId, ReleaseOrigin};
use wharf_proto::attach_advice;
use wharf_proto::v1::{DataReturn, PlanUndoRequest, UndoPlan};
use wharf_replicated::{
    access::{Action, Privilege, Refusal, Rights, check_privilege, find_volume_owner, record_undo_author},
    backup::check_path_permit,
    command::Rollback,
    state::{Rejection, State},
};
use wharf_units::CommandLine;

/// Plans the return of a stack for a caller who may deploy it. `stack` is empty if the request names a
/// service.
pub(super) fn plan(
    call: &Call,
    state: &State,
    stack: &str,
    to: Option<u64>,
    skips_point: bool,
) -> Result<ReturnPlan, Status> {
    if stack.is_empty() || skips_point {
        return Err(Status::invalid_argument("with_data: cannot be combined with a service or skips_point"));
    }
    let mut planned = plan_return(state, stack, to).map_err(reject)?;
    let rights = call.rights();
    if !rights.is_admin() {
        planned.data.iter().try_for_each(|data| check_restore(state, rights, stack, data)).map_err(refuse)?;
    }
    record_undo_author(state, rights, &mut planned.rollback);
    Ok(planned)
}

/// Refuses a return that leaves data behind which a later version may have migrated.
pub(super) fn check_no_loss(planned: &ReturnPlan) -> Result<(), Status> {
    if planned.left.is_empty() {
        return Ok(());
    }
    Err(Status::failed_precondition(DataReturn::refuse_loss(&to_names(planned.left.iter()))))
}

/// Checks that a non-admin user could restore this data by hand. The agent rewrites it as root.
fn check_restore(state: &State, rights: &Rights, stack: &str, data: &DataId) -> Result<(), Refusal> {
    match data {
        DataId::Path(path) => {
            check_privilege(state, stack, &format!("the return of {data}"), &Privilege::new("bind", &**path))
        }
        DataId::Volume(name) => {
            let Some(volume) = state.volume(name) else { return Ok(()) };
            rights
                .check_owner(Action::Deploy, find_volume_owner(volume))
                .map_err(|refusal| Refusal::new(format!("{data}: {refusal}")))?;
            check_path_permit(state, volume)
        }
    }
}

/// Returns what a return would change, without changing anything.
pub(super) async fn create_plan(
    call: &Call,
    state: &State,
    request: &PlanUndoRequest,
) -> Result<UndoPlan, Status> {
    let planned = plan(call, state, &request.stack, request.to, request.skips_point)?;
    let change = Change::Rollback(Box::new(planned.rollback.clone()));
    let mut changes = plan_change(call, state, change, request.show_values).await?;
    // These effects suppose that the data stays as it is.
    let is_returned = |data: &str| planned.data.iter().any(|own| own.as_str() == data);
    for effect in changes.data_effects.extract_if(.., |effect| is_returned(&effect.data)) {
        changes.notes.retain(|note| note.service != effect.service || note.text != effect.text);
    }
    let returned = DataReturn {
        taken: planned.taken.0,
        data: to_names(planned.data.iter()),
        left: to_names(planned.left.iter()),
        set_aside: call.to_requester().now.millis_since(planned.taken),
        obstacle: String::new(),
    };
    describe_return(state, &planned, &returned, &mut changes);
    Ok(UndoPlan {
        plan: Some(changes),
        to: planned.to,
        undoes: planned.rollback.undoes.iter().copied().collect(),
        kept: convert_kept(&request.stack, &list_kept_by_plan(state, &planned.rollback)),
        data_return: Some(returned),
        ..UndoPlan::default()
    })
}

/// Lets an undo go without a restore point, if the user has asked for that.
pub(super) fn skip_point_if(is_asked: bool, state: &State, rollback: &mut Rollback) {
    if is_asked {
        rollback.spec.skip_point();
        rollback.spec.lower_to(state.level());
    }
}

/// Returns the advice to take back the last update with its data, or to return so to the release `to`, if
/// that is possible, and the command in that advice.
pub(super) fn advise_return(state: &State, name: &str, to: Option<u64>) -> Option<(String, CommandLine)> {
    let stack = state.stack(name)?;
    let last = stack.releases.iter().rfind(|release| release.origin != ReleaseOrigin::Restart)?;
    // The point of an earlier update would take back more than the user means.
    let is_of_last = last.point.as_ref().is_some_and(|point| point.is_kept());
    if to.is_none() && !is_of_last && find_return_offer(state, stack).is_none() {
        return None;
    }
    let number = plan_return(state, name, to).ok()?.to;
    let command =
        CommandLine::wharf(["rollout", "undo", name, "--with-data", "--to"]).arg(number.to_string());
    Some((format!("to return with the data that release {number} had: {command}"), command))
}

/// Returns the error for the undo of a stack, with the way that is open if its data is the obstacle.
pub(super) fn refuse_undo(state: &State, stack: &str, to: Option<u64>, rejection: Rejection) -> Status {
    match (rejection, advise_return(state, stack, to)) {
        (Rejection::Precondition(reason), Some((advice, command))) => {
            attach_advice(reject(Rejection::Precondition(format!("{reason}; {advice}"))), &[command])
        }
        (rejection, _) => reject(rejection),
    }
}

//! Takes back a release of a stack, or the update of one service. `wharf_leader::releases` plans the
//! rollback, and the command carries the result, so the caller's rights are checked on exactly what returns.

use tonic::Status;

use super::{
    plan::{check_losses, plan_change},
    returns,
    stacks::parse_service_name,
};
use crate::{
    access::{
        Call, audit, refuse,
        views::convert_kept,
        write_request::{Lookup, look_up, write_change},
    },
    core::propose::{WriteError, parse_request_id},
    features::plans::{Change, needs_consent},
};
use wharf_leader::releases::{
    check_service_undo, create_undo, find_undo_risk, list_kept_by_plan, plan_acceptance, plan_service_undo,
    plan_stack_acceptance, plan_stack_undo, points::check_no_automatic_return,
};
use wharf_model::{AuditEntry, Progress, ReleaseOrigin, ServiceName};
use wharf_proto::{
    remarks::NoteKind,
    v1::{PlanUndoRequest, PlannedNote, UndoPlan, UndoRolloutRequest, WriteResponse},
};
use wharf_replicated::{
    access::{Action, record_undo_author},
    command::{Command, Rollback},
    handlers::check_command,
    state::{Rejection, State},
};

/// Object that a request takes back.
enum Subject<'a> {
    Stack(&'a str),
    Service(ServiceName),
}

impl<'a> Subject<'a> {
    fn parse(stack: &'a str, service: &str) -> Result<Self, Status> {
        match (stack, service) {
            ("", service) => Ok(Subject::Service(parse_service_name(service)?)),
            (stack, "") => Ok(Subject::Stack(stack)),
            _ => Err(Status::invalid_argument("stack: cannot be combined with a service")),
        }
    }

    fn get_stack(&self) -> &str {
        match self {
            Subject::Stack(name) => name,
            Subject::Service(name) => &name.stack,
        }
    }

    /// Returns the rollback that changes nothing, if the cluster has already made this undo. For a stack, the
    /// number of its present release comes first.
    fn plan_acceptance(&self, state: &State, to: Option<u64>) -> Option<(u64, Rollback)> {
        match (self, to) {
            (Subject::Stack(name), _) => plan_stack_acceptance(state, name, to),
            (Subject::Service(name), None) => plan_acceptance(state, name).map(|rollback| (0, rollback)),
            (Subject::Service(_), Some(_)) => None,
        }
    }

    /// Returns the audit entry for a request that has got no command.
    fn describe(&self, state: &State) -> AuditEntry {
        match self {
            Subject::Stack(name) => {
                AuditEntry { stack: (*name).to_owned(), ..audit::describe("stack.undo", *name) }
            }
            Subject::Service(name) => {
                audit::describe_command(state, &Command::UndoRollout { service: name.clone(), to: None })
            }
        }
    }

    /// Checks the caller's role. This comes first, because the errors of a plan tell what the stack contains.
    fn authorize(&self, call: &Call, state: &State) -> Result<(), Status> {
        let checked = match self {
            Subject::Stack(name) => call.rights().check(Action::Deploy, name),
            // A container's labels can name another stack than its name does. Its removal needs the same
            // role.
            Subject::Service(name) => check_command(
                state,
                call.rights(),
                &Command::RemoveService { service: name.clone(), volumes: false },
            ),
        };
        checked.map_err(refuse)
    }
}

pub(super) fn reject(rejection: Rejection) -> Status {
    WriteError::Rejected(rejection).into()
}

pub(super) async fn undo_rollout(call: &Call, request: UndoRolloutRequest) -> Result<WriteResponse, Status> {
    let subject = Subject::parse(&request.stack, &request.service)?;
    let found = look_up(call, &request.request_id, |state| {
        let created = create_command(call, state, &subject, &request);
        // A repeated request fails here because its first attempt has succeeded.
        let is_repeated =
            parse_request_id(&request.request_id).is_ok_and(|id| state.request_outcome(id).is_some());
        created.map_err(|status| {
            if is_repeated { status } else { call.record_failure(subject.describe(state), status) }
        })
    })?;
    let command = match found {
        Lookup::Found(command) => command,
        Lookup::AlreadyExecuted(response) => return Ok(response),
    };
    let state = call.published.state();
    if !request.accepts_loss && state.request_outcome(parse_request_id(&request.request_id)?).is_none() {
        let checked = check_losses(call, &state, &command, /* omission */ None).await;
        checked.map_err(|status| call.record_failure(subject.describe(&state), status))?;
    }
    write_change(call, &request.request_id, command).await
}

fn create_command(
    call: &Call,
    state: &State,
    subject: &Subject<'_>,
    request: &UndoRolloutRequest,
) -> Result<Command, Status> {
    subject.authorize(call, state)?;
    let stack = subject.get_stack();
    check_no_automatic_return(state, stack).map_err(reject)?;
    let version = state.stack(stack).map(|stack| stack.version);
    if request.expected_version.is_some_and(|expected| Some(expected) != version) {
        return Err(Status::aborted(format!(
            "stack {stack} has changed since the plan was made: plan again"
        )));
    }
    if request.with_data {
        let planned = returns::plan(call, state, &request.stack, request.to, request.skips_point)?;
        if !request.accepts_loss {
            returns::check_no_loss(&planned)?;
        }
        return Ok(Command::RollBack { rollback: Box::new(planned.rollback) });
    }
    if let Some((_, rollback)) = subject.plan_acceptance(state, request.to) {
        return Ok(Command::RollBack { rollback: Box::new(rollback) });
    }
    let planned = match subject {
        Subject::Stack(name) => plan_stack_undo(state, name, request.to)
            .map(|(_, rollback)| Command::RollBack { rollback: Box::new(rollback) }),
        Subject::Service(name) => create_undo(state, name, request.to),
    };
    let mut command = planned.map_err(reject)?;
    if let Command::RollBack { rollback } = &mut command {
        record_undo_author(state, call.rights(), rollback);
        returns::skip_point_if(request.skips_point, state, rollback);
    }
    Ok(command)
}

/// Returns what an undo would change, without changing anything.
pub(super) async fn plan_undo(call: &Call, request: PlanUndoRequest) -> Result<UndoPlan, Status> {
    let subject = Subject::parse(&request.stack, &request.service)?;
    let state = call.read_latest().await?.state;
    subject.authorize(call, &state)?;
    check_no_automatic_return(&state, subject.get_stack()).map_err(reject)?;
    if request.with_data {
        return returns::create_plan(call, &state, &request).await;
    }
    let acceptance = subject.plan_acceptance(&state, request.to);
    let is_rolled_back = acceptance.is_some();
    let (to, mut rollback) = match (&subject, acceptance) {
        (_, Some(acceptance)) => acceptance,
        (Subject::Stack(name), None) => plan_stack_undo(&state, name, request.to)
            .map_err(|rejection| returns::refuse_undo(&state, name, request.to, rejection))?,
        (Subject::Service(name), None) => (0, plan_service_undo(&state, name, request.to).map_err(reject)?),
    };
    check_service_undo(&state, &rollback).map_err(reject)?;
    record_undo_author(&state, call.rights(), &mut rollback);
    returns::skip_point_if(request.skips_point, &state, &mut rollback);
    let change = Change::Rollback(Box::new(rollback.clone()));
    let mut plan = plan_change(call, &state, change, request.show_values).await?;
    if let Some((service, number)) = find_failed_target(&state, &rollback) {
        let text = format!("this version has failed in release {number}, and may fail again");
        plan.notes.insert(0, PlannedNote::warning(NoteKind::Rollout, service, text));
    }
    let risk = find_undo_risk(&state, &rollback);
    if let Some(risk) = &risk {
        // The effects on this data would say the same again.
        let service = risk.service.to_string();
        for effect in plan.data_effects.iter().filter(|effect| effect.data == risk.data.as_str()) {
            plan.notes.retain(|note| note.service != service || note.text != effect.text);
        }
        plan.notes.insert(0, PlannedNote::danger(NoteKind::Data, &risk.service, risk.describe()));
        plan.has_unshown_loss |= needs_consent(&state, risk);
    }
    if risk.is_some() || !rollback.kept.is_empty() {
        let to = if matches!(subject, Subject::Stack(_)) { Some(to) } else { None };
        let advice = returns::advise_return(&state, subject.get_stack(), to);
        plan.notes
            .extend(advice.map(|(text, _)| PlannedNote::note(NoteKind::Data, subject.get_stack(), text)));
    }
    let (release, others) = list_others(&state, &rollback).filter(|_| !is_rolled_back).unwrap_or_default();
    Ok(UndoPlan {
        plan: Some(plan),
        to,
        undoes: rollback.undoes.iter().copied().collect(),
        kept: convert_kept(&rollback.spec.name, &list_kept_by_plan(&state, &rollback)),
        release,
        others,
        is_rolled_back,
        data_return: None,
    })
}

/// Returns the service that a user has named, and the last release with the version to which it returns, if
/// it has failed there. The undo of an undo goes to such a version.
fn find_failed_target(state: &State, rollback: &Rollback) -> Option<(ServiceName, u64)> {
    let stack = state.stack(&rollback.spec.name)?;
    let named = rollback.named.as_ref()?;
    let target = &rollback.spec.services.get(named)?.template;
    let (release, change) = stack.list_changes(named).find(|(release, _)| {
        state.find_released_spec(stack, release.number, named).is_some_and(|spec| spec.template == *target)
    })?;
    (change.progress == Progress::Failed).then(|| (ServiceName::new(&stack.name, named), release.number))
}

/// Returns the release that has last replaced the tasks of the service which a user has named, with its other
/// services that the rollback leaves as they are.
fn list_others(state: &State, rollback: &Rollback) -> Option<(u64, Vec<String>)> {
    let stack = state.stack(&rollback.spec.name)?;
    let named = rollback.named.as_ref()?;
    let (release, _) = stack
        .list_changes(named)
        .find(|(release, change)| change.replaces_tasks && release.origin != ReleaseOrigin::Restart)?;
    let names = release.services.keys().filter(|name| *name != named).filter_map(|name| {
        let service = state.service_named(&ServiceName::new(&stack.name, name))?;
        (rollback.spec.services.get(name) == Some(&*service.spec)).then(|| service.name.to_string())
    });
    Some((release.number, names.collect()))
}

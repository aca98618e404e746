//! Admission control: checks a command against its caller's permissions and against quotas. The leader calls
//! these functions before it proposes the command, so a corrected rule needs no feature level.

use super::derive_events;
use crate::{
    access::{Refusal, Rights, User, check_foreign_volumes, check_late_permits, check_usage},
    command::Command,
    event::Event,
    state::State,
};
use wharf_model::Service;

/// Checks that the users who wrote the spec of a service and its template could propose a command now.
pub fn check_as_authors(state: &State, service: &Service, command: &Command) -> Result<(), Refusal> {
    let of_template = service.templates.get(&service.template_version).map(|found| &found.author);
    let mut authors =
        [&service.spec.author].into_iter().chain(of_template).filter(|author| !author.is_admin());
    authors.try_for_each(|author| check_command(state, &Rights::of_author(author), command))
}

/// Checks that a caller with these rights may propose a command.
///
/// # Errors
/// When the caller lacks a role, or its stack lacks a permit. When the command would put the data of a stack
/// into a volume that the users of another stack can read.
pub fn check_command(state: &State, rights: &Rights, command: &Command) -> Result<(), Refusal> {
    command.find_handler().check(User { state, rights })?;
    if !rights.is_admin() {
        check_starts(state, command)?;
    }
    check_foreign_volumes(state, command)
}

/// Checks that no stopped service which a command starts uses a permit that has been taken back.
fn check_starts(state: &State, command: &Command) -> Result<(), Refusal> {
    let stacks = command.find_impact().list_stacks();
    if stacks.into_iter().all(|stack| state.list_stopped_services(stack).next().is_none()) {
        return Ok(());
    }
    let events = derive_events(state, command).unwrap_or_default();
    // The same command may take the privilege away from the service.
    let after = state.with_events(&events);
    for event in &events {
        if let Event::ServiceSwitched { id, stop: None } = event
            && let Some(service) = after.service(*id)
        {
            check_late_permits(&after, service)?;
        }
    }
    Ok(())
}

/// Checks a command against all quotas. A change that uses no more than before is allowed, also above a
/// limit.
///
/// # Errors
/// When it exceeds a quota, or has a service without a limit that the quota needs.
pub fn check_quotas(state: &State, command: &Command) -> Result<(), Refusal> {
    let may_use_more = matches!(
        command,
        Command::ApplyStack { .. }
            | Command::ApplyService { .. }
            | Command::Run { .. }
            | Command::ScaleServices { .. }
            | Command::SwitchServices { .. }
            | Command::RollBack { .. }
            | Command::UndoRollout { .. }
    );
    if !may_use_more || state.quotas().next().is_none() {
        return Ok(());
    }
    // A rejected command has no events, and so passes here. The state machine then gives the reason.
    check_usage(state, &derive_events(state, command).unwrap_or_default())
}

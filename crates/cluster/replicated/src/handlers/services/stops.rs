//! The command that stops and starts services, and the starts that other commands include. A stop changes no
//! spec, and so is no release.

use super::{find_service, runs::check_not_a_run, update_stack_versions};
use crate::{
    access::{Action, User, check_late_permits},
    audit::entry_for_service,
    event::Event,
    handlers::rules::{Handler, Rules},
    replay::stop_labels::derive_start,
    state::{Rejection, RejectionKind, State},
};
use std::collections::BTreeSet;
use wharf_model::{AuditEntry, ReleaseOrigin, Service, ServiceName, Stop, Switch, level::Level};

/// Stops or starts the services `names` of a stack, or all of them if there are no names.
pub(crate) fn switch<'a>(stack: &'a str, names: &'a [String], switch: Switch) -> Handler<'a> {
    let check = move |user: User| {
        user.rights.check(Action::Restart, stack)?;
        if switch != Switch::Start {
            return Ok(());
        }
        let services = user.state.list_switched_services(stack, names, switch).into_iter();
        let mut labelled = services.filter(|service| derive_start(user.state, service).is_some());
        labelled.try_for_each(|service| check_late_permits(user.state, service))
    };
    let audit = move |state: &State| {
        let verb = if switch == Switch::Start { "start" } else { "stop" };
        if names.is_empty() {
            return AuditEntry::new(&format!("stack.{verb}"), stack).in_stack(stack);
        }
        let parts = names.iter().map(|name| entry_for_service(state, "", &ServiceName::new(stack, name)));
        AuditEntry::merge(&format!("service.{verb}"), parts)
    };
    Rules::for_users(Level::STOPS, check, audit).with_effects(move |state| {
        let services = select_services(state, stack, names, switch)?;
        let mut events: Vec<Event> = services
            .iter()
            .filter_map(|service| {
                let since = service.stop.map_or(state.now(), |stop| stop.since);
                let stop = match switch {
                    Switch::Stop { timeout } => Some(Stop { since, timeout }),
                    Switch::Start => None,
                };
                (stop != service.stop).then_some(Event::ServiceSwitched { id: service.id, stop })
            })
            .collect();
        if switch == Switch::Start {
            events.extend(services.into_iter().filter_map(|service| derive_start(state, service)));
        }
        // An `apply` starts stopped services, so a plan that was made before is no longer right.
        if !events.is_empty() {
            events.splice(0..0, update_stack_versions(state, [stack.into()]));
        }
        Ok(events)
    })
}

/// Adds the start of the stopped services `names` and their dependencies to the `events` of a change.
pub(super) fn add_starts(state: &State, stack: &str, names: &[String], events: &mut Vec<Event>) {
    if names.is_empty() {
        return;
    }
    let handled = BTreeSet::from_iter(events.iter().filter_map(|event| match event {
        Event::ServiceSwitched { id, .. } | Event::ServiceRemoving { id, .. } => Some(*id),
        _ => None,
    }));
    let services = state.list_switched_services(stack, names, Switch::Start).into_iter();
    let stopped = services.filter(|service| service.stop.is_some() && !handled.contains(&service.id));
    let starts = Vec::from_iter(stopped.map(|service| Event::ServiceSwitched { id: service.id, stop: None }));
    if !starts.is_empty() && !events.iter().any(|event| matches!(event, Event::StackUpdated { .. })) {
        events.splice(0..0, update_stack_versions(state, [stack.into()]));
    }
    events.extend(starts);
}

/// Starts the stopped services whose tasks a person's release replaces, because it waits for their verdicts.
pub(crate) fn start_replaced(state: &State, stack: &str, origin: ReleaseOrigin, events: &mut Vec<Event>) {
    let is_of_person = matches!(
        origin,
        ReleaseOrigin::Apply | ReleaseOrigin::Service | ReleaseOrigin::Restart | ReleaseOrigin::Undo
    );
    if !is_of_person || state.list_stopped_services(stack).next().is_none() {
        return;
    }
    let names = Vec::from_iter(events.iter().filter_map(|event| match event {
        Event::ServiceUpdated { id, rollout: Some(_), .. } => {
            Some(state.service(*id)?.name.service.to_string())
        }
        _ => None,
    }));
    add_starts(state, stack, &names, events);
}

/// Rejects a request for a run of a stopped job.
pub(super) fn check_not_stopped(state: &State, job: &Service) -> Result<(), Rejection> {
    if job.stop.is_none() {
        return Ok(());
    }
    let name = &job.name;
    Err(RejectionKind::SuspendedJob.advise(state.level(), [&["start", &name.to_string()]], |[command]| {
        format!("job {name} is stopped; to let it run again: {command}")
    }))
}

fn select_services<'a>(
    state: &'a State,
    stack: &'a str,
    names: &[String],
    switch: Switch,
) -> Result<Vec<&'a Service>, Rejection> {
    if names.is_empty() {
        state.stack(stack).ok_or_else(|| Rejection::missing("stack", stack))?;
    }
    for name in names {
        check_not_a_run(find_service(state, &ServiceName::new(stack, name))?)?;
    }
    Ok(state.list_switched_services(stack, names, switch))
}

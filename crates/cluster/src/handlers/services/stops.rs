//! The command that stops and starts services. It changes no spec, and so is no release.

use super::{find_service, runs::check_not_a_run, update_stack_versions};
use crate::{
    access::{Action, User, check_late_permits},
    event::Event,
    handlers::rules::{Handler, Rules},
    level::Level,
    model::{AuditEntry, Service, ServiceName, Stop, Switch},
    state::{Rejection, State},
};

/// Stops or starts the services `names` of a stack, or all of them if there are no names.
pub(crate) fn switch<'a>(stack: &'a str, names: &'a [String], switch: Switch) -> Handler<'a> {
    let check = move |user: User| {
        user.rights.check(Action::Restart, stack)?;
        if switch != Switch::Start {
            return Ok(());
        }
        // As with more replicas, a start must not use a permit that has been taken back.
        let services = select_services(user.state, stack, names, switch).unwrap_or_default();
        let mut stopped = services.into_iter().filter(|service| service.stop.is_some());
        stopped.try_for_each(|service| check_late_permits(user.state, service))
    };
    let audit = move |state: &State| {
        let verb = if switch == Switch::Start { "start" } else { "stop" };
        if names.is_empty() {
            return AuditEntry::new(&format!("stack.{verb}"), stack).in_stack(stack);
        }
        let parts =
            names.iter().map(|name| AuditEntry::for_service(state, "", &ServiceName::new(stack, name)));
        AuditEntry::merge(&format!("service.{verb}"), parts)
    };
    Rules::for_users(Level::STOPS, check, audit).with_effects(move |state| {
        let services = select_services(state, stack, names, switch)?;
        let mut events: Vec<Event> = services
            .into_iter()
            .filter_map(|service| {
                let since = service.stop.map_or(state.now(), |stop| stop.since);
                let stop = match switch {
                    Switch::Stop { timeout } => Some(Stop { since, timeout }),
                    Switch::Start => None,
                };
                (stop != service.stop).then_some(Event::ServiceSwitched { id: service.id, stop })
            })
            .collect();
        // An `apply` starts stopped services, so a plan that was made before is no longer right.
        if !events.is_empty() {
            events.splice(0..0, update_stack_versions(state, [stack.into()]));
        }
        Ok(events)
    })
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

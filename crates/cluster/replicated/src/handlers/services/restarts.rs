//! The commands that replace the tasks of services. Their specs stay, except that replaced secrets and
//! configs take effect.
//!
//! All services of one command get their rollouts at once. So a dependent waits for the new tasks of its
//! dependencies, as it does in an update.

use super::{
    derive_restart, executions, find_service, replace_spec, restart_dependents, runs::check_not_a_run,
    update_stack_versions,
};
use crate::{
    access::User,
    audit::entry_for_service,
    handlers::{
        releases::recording::record_release,
        rules::{EventsResult, Handler, Rules},
    },
    state::{Rejection, RejectionKind, State},
};
use std::collections::BTreeSet;
use wharf_model::{AuditEntry, ReleaseOrigin, Service, ServiceName, level::Level};

/// Replaces all tasks of a service. For a job with a schedule, starts an execution instead.
pub(crate) fn restart(name: &ServiceName) -> Handler<'_> {
    create_rules(Level::FIRST, vec![name.clone()]).with_effects(move |state| {
        let service = find_service(state, name)?;
        check_not_a_run(service)?;
        if service.spec.schedule.is_some() {
            return executions::start_now(state, service);
        }
        derive_release(state, &name.stack, std::slice::from_ref(name))
    })
}

/// Replaces all tasks of some services of a stack, or of none if one of them cannot restart.
pub(crate) fn restart_together<'a>(stack: &'a str, services: &BTreeSet<String>) -> Handler<'a> {
    let names = Vec::from_iter(services.iter().map(|name| ServiceName::new(stack, name)));
    create_rules(Level::STACK_RESTARTS, names.clone()).with_effects(move |state| {
        if names.is_empty() {
            return Err(Rejection::Invalid(format!("the restart names no service of stack {stack}")));
        }
        derive_release(state, stack, &names)
    })
}

fn create_rules<'a>(level: Level, names: Vec<ServiceName>) -> Rules<'a> {
    let checked = names.clone();
    let check = move |user: User| checked.iter().try_for_each(|name| user.check_restart(name));
    let audit = move |state: &State| {
        AuditEntry::merge("service.restart", names.iter().map(|name| entry_for_service(state, "", name)))
    };
    Rules::for_users(level, check, audit)
}

fn derive_release(state: &State, stack: &str, names: &[ServiceName]) -> EventsResult {
    let mut events = update_stack_versions(state, [stack.into()]);
    let mut origin = ReleaseOrigin::Restart;
    for name in names {
        let service = find_service(state, name)?;
        check_not_a_run(service)?;
        if service.spec.schedule.is_some() {
            return Err(Rejection::Invalid(format!(
                "job {name} has a schedule, so its restart is a run and no release; request it separately"
            )));
        }
        if !service.spec.parameters.is_empty() {
            return Err(RejectionKind::RestartWithParameters.advise(
                state.level(),
                [&["job", "start", &name.to_string(), "NAME=VALUE"]],
                |[command]| format!("job {name} has parameters; to run it: {command}"),
            ));
        }
        let renewed = state.renew_files(service);
        // Rollbacks pass over a mere restart, because it has changed nothing that could return.
        if renewed.is_some() {
            origin = ReleaseOrigin::Service;
        }
        events.push(derive_restart(service, renewed.as_ref().unwrap_or(&*service.spec)));
    }
    restart_dependents(state, stack, &mut events);
    Ok(record_release(state, origin, events))
}

/// Returns the release that gives a job the new contents of its replaced secrets and configs, before a run
/// that a user asks for. Without such files, there are no events.
pub(super) fn derive_renewal(state: &State, job: &Service) -> EventsResult {
    let Some(spec) = state.renew_files(job) else { return Ok(Vec::new()) };
    let mut events = update_stack_versions(state, [job.name.stack.clone()]);
    events.extend(replace_spec(state, job, spec)?);
    Ok(record_release(state, ReleaseOrigin::Service, events))
}

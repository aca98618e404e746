//! Commands about single services, without the rest of their stacks. Clients of the Docker Engine API create
//! and change services one by one.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use crate::{
    access::{Action, User, find_operation},
    audit::entry_for_spec,
    event::Event,
    handlers::{
        networks::{network_allocator::NetworkAllocator, ports},
        projects,
        releases::recording::record_release,
        rules::{Handler, Rules},
        services,
    },
    state::{Rejection, State},
};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    FileUse, RUN_STACK, ReleaseOrigin, Service, ServiceName, ServiceSpec, count_replicas, ids::ServiceId,
    level::Level,
};

/// Creates a service or changes its spec. `expected_version` is 0 for a new service.
pub fn apply<'a>(name: &'a ServiceName, spec: &'a ServiceSpec, expected_version: u64) -> Handler<'a> {
    let check = move |user: User| {
        // An update that only scales or restarts (an "operation") needs a weaker role than a deployment. That
        // role is checked first, because comparing the specs would confirm guessed values to a user who may
        // not read them.
        let may_operate = user.check_service(Action::Scale, name).is_ok();
        if may_operate && find_operation(user.state, name, spec).is_some_and(|operation| operation == *spec) {
            if user.state.service_named(name).is_some_and(|service| !user.state.only_scales(service, spec)) {
                user.check_replaced_files(name)?;
            }
            return if spec.mode.is_job() {
                user.check_restart(name)
            } else {
                user.check_scaling(name, count_replicas(spec))
            };
        }
        user.check_service(Action::Deploy, name)?;
        user.check_single_spec(name, spec)
    };
    let audit = move |_: &State| entry_for_spec("service.apply", name, spec);
    Rules::for_users(spec.level().max(Level::FOURTH), check, audit).with_effects(move |state| {
        let existing = state.service_named(name);
        check_version(name, existing.map(|service| &**service), expected_version)?;
        projects::check_files(state, &name.stack, &spec.template.container)?;
        let mut spec = spec.clone();
        if let Some(service) = existing.filter(|service| state.only_scales(service, &spec)) {
            spec.template.clone_from(&service.spec.template);
        } else {
            for file in &mut spec.template.container.files {
                set_file_version(state, file)?;
            }
        }
        // For a service with autoscaling, decide whose number of replicas counts.
        match existing.map(|service| &*service.spec) {
            // The expected version proves that the client has read the present number. So a different number
            // is the user's choice.
            Some(current) if current.mode != spec.mode => services::scaling::accept_number(name, &mut spec)?,
            current => crate::handlers::keep_number(current, &mut spec),
        }
        ports::assign_numbers(state, [(name.clone(), &mut spec.template.container)].into_iter())?;
        let id = existing.map_or(ServiceId(state.next_id()), |service| service.id);
        let wanted = [(name, &spec.template.container)];
        // The service's own present ports are replaced, so only the ports of other services can conflict.
        let keeps_ports = |other: &Service| other.id != id;
        crate::state::networks::ports::check_conflicts(state, wanted.into_iter(), keeps_ports)?;
        let changed = match existing {
            None => Event::ServiceCreated { id, name: name.clone(), spec: Arc::new(spec.clone()) },
            Some(service) => match services::replace_spec(state, service, spec.clone())? {
                Some(event) => event,
                // The spec has not changed.
                None => return Ok(Vec::new()),
            },
        };
        // The first event creates the stack if it does not exist. Its volumes stay the same.
        let volumes = state.stack(&name.stack).map_or_else(BTreeMap::new, |stack| stack.volumes.clone());
        let mut events = vec![Event::StackUpdated { stack: name.stack.clone(), volumes }, changed];
        let mut networks = NetworkAllocator::new(state);
        networks.add_service(id, name, &spec)?;
        events.append(&mut networks.events);
        services::restart_dependents(state, &name.stack, &mut events);
        Ok(record_release(state, ReleaseOrigin::Service, events))
    })
}

/// Checks that a service has the `expected` version, or does not exist if that is 0.
fn check_version(name: &ServiceName, existing: Option<&Service>, expected: u64) -> Result<(), Rejection> {
    match existing {
        None if expected > 0 => Err(Rejection::missing("service", name)),
        None if *name.stack == *RUN_STACK => Err(Rejection::Invalid(format!(
            "stack {RUN_STACK} is reserved for the tasks of `wharf run`: choose another name"
        ))),
        Some(_) if expected == 0 => {
            Err(Rejection::Conflict(format!("there is already a service {name}: choose another name")))
        }
        Some(service) if service.version != expected => Err(Rejection::Conflict(format!(
            "service {name} has changed in the meantime (version {}, expected {expected}): read it again",
            service.version
        ))),
        _ => Ok(()),
    }
}

/// Sets the version of a secret or config to the version of its current content.
fn set_file_version(state: &State, file: &mut FileUse) -> Result<(), Rejection> {
    let kind = file.kind;
    let name = &file.source;
    let existing = state.file(kind, name);
    let existing =
        existing.ok_or_else(|| Rejection::Precondition(format!("{kind} {name} does not exist")))?;
    file.version = existing.current.to_string();
    Ok(())
}

/// Returns whether the stack of a service is removed together with it: clients of the Docker Engine API
/// manage the service, and the stack contains nothing else. These clients create and remove only services.
pub(super) fn removes_stack(state: &State, service: &Service) -> bool {
    let name = &*service.name.stack;
    // Only services that such a client manages have these settings.
    if service.spec.docker_settings.is_empty() {
        return false;
    }
    let stays =
        |other: &Arc<Service>| other.id != service.id && !other.removing && !other.is_declared_by(service);
    let has_networks_or_files = || {
        state.networks().any(|network| network.stack.as_deref() == Some(name))
            || state.files().any(|file| file.stack.as_deref() == Some(name))
    };
    state.stack(name).is_some_and(|stack| stack.volumes.is_empty())
        && !state.services_of(name).any(stays)
        && !has_networks_or_files()
}

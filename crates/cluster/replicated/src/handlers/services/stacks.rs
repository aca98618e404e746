//! Commands that apply and remove stacks.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::{anonymous_volumes, renames, stops};
use crate::{
    access::{Action, User, check_existing_ids},
    audit::list_secrets,
    command::Command,
    event::Event,
    handlers::{
        files,
        networks::{self, network_allocator::NetworkAllocator, ports},
        projects,
        releases::recording::record,
        rules::{EventsResult, Handler, Rules},
        services,
    },
    state::{Rejection, RejectionKind, State, complete_advice, volumes},
};
use std::sync::Arc;
use wharf_model::{
    AuditEntry, ContainerSpec, FileKind, Release, ReleaseOrigin, Service, ServiceName, ServiceSpec,
    StackSpec, ids::ServiceId, level::Level,
};

/// Creates or updates a stack, and removes its services that `spec` does not declare. The command is rejected
/// if the stack does not have the expected version, which is 0 for a stack that does not exist.
pub fn apply(spec: &StackSpec, expected_version: Option<u64>) -> Handler<'_> {
    let check = move |user: User| user.check_stack(spec);
    let audit = move |state: &State| describe_stack(state, spec);
    let guard = move |user: User| {
        check_existing_ids(user.state, spec.volumes.iter().map(|(name, volume)| (name.as_str(), volume)))
    };
    let redact = |command: &mut Command| {
        if let Command::ApplyStack { spec, .. } = command {
            for kind in [FileKind::Secret, FileKind::Config] {
                for file in spec.files_mut(kind).values_mut() {
                    file.data = None;
                }
            }
            spec.volumes.values_mut().for_each(volumes::redact_volume);
        }
    };
    let rules = Rules::for_users(spec.level(), check, audit).with_guard(guard).with_secrets(redact);
    rules.with_effects(move |state| {
        let version = state.stack(&spec.name).map_or(0, |stack| stack.version);
        if let Some(expected) = expected_version
            && expected != version
        {
            return Err(Rejection::Conflict(format!(
                "stack {} has changed since the plan was made (version {version}, planned for {expected}): plan again",
                spec.name
            )));
        }
        let events = derive_apply(state, &complete_spec(state, spec)?)?;
        let release = Release { origin: ReleaseOrigin::Apply, is_update: spec.is_update, ..Release::default() };
        let mut events = record(state, release, events);
        stops::add_starts(state, &spec.name, &spec.started, &mut events);
        Ok(events)
    })
}

/// Returns `spec` with what the cluster decides: the versions of secrets and configs, the numbers of replicas
/// that autoscaling has chosen, the names of anonymous volumes, and the numbers of published ports that the
/// user has left open.
fn complete_spec(state: &State, spec: &StackSpec) -> Result<StackSpec, Rejection> {
    let mut spec = files::set_file_versions(state, spec)?;
    crate::handlers::keep_scaled_numbers(state, &mut spec);
    state.name_anonymous_volumes(&mut spec);
    let full_name = |short_name: &str| ServiceName::new(&spec.name, short_name);
    let containers = spec
        .services
        .iter_mut()
        .map(|(short_name, wanted)| (full_name(short_name), &mut wanted.template.container));
    ports::assign_numbers(state, containers)?;
    Ok(spec)
}

/// Function that returns the event which gives a service a spec, if that is a change.
pub(crate) type Update = fn(&State, &Service, &ServiceSpec) -> Result<Option<Event>, Rejection>;

/// Returns the events that give a stack the services and objects of the completed `spec`.
pub(crate) fn derive_contents(state: &State, spec: &StackSpec, update: Update) -> EventsResult {
    check_ports(state, spec)?;
    // Create and change the objects that services use, and then the services.
    let mut events = files::apply_stack(state, spec)?;
    events.extend(crate::handlers::volumes::apply_stack(state, spec)?);
    events.extend(derive_services_and_networks(state, spec, update)?);

    // Remove the services that the spec no longer declares.
    let undeclared = find_declared_services(state, &spec.name)
        .filter(|service| !spec.services.contains_key(&*service.name.service));
    events.extend(undeclared.map(derive_service_removal));
    for service in find_declared_services(state, &spec.name) {
        events.extend(anonymous_volumes::keep(state, service, spec.services.get(&*service.name.service)));
        if !spec.services.contains_key(&*service.name.service) {
            events.extend(renames::record_disposable_paths(state, service));
        }
    }
    events.extend(renames::move_volumes(state, spec));
    Ok(events)
}

/// Returns the events that apply the completed `spec`.
fn derive_apply(state: &State, spec: &StackSpec) -> EventsResult {
    let mut events = derive_contents(state, spec, services::update)?;
    // A service can request to be restarted when one that it depends on is updated.
    services::restart_dependents(state, &spec.name, &mut events);
    // If the spec undoes an unfinished update, its jobs, such as migrations, do not run again.
    events.extend(services::changes::derive_skipped_runs(state, &spec.name, &events));

    // `StackUpdated` creates the stack or increases its version, so it comes first, and only with a change.
    let has_same_volumes = state.stack(&spec.name).is_some_and(|stack| stack.volumes == spec.volumes);
    if !events.is_empty() || !has_same_volumes {
        events.insert(
            0,
            Event::StackUpdated { stack: spec.name.as_str().into(), volumes: spec.volumes.clone() },
        );
    }
    // The remaining events do not count as a change. They note that the user accepts an automatic rollback,
    // and store the project's files, in which only a comment may be new.
    events.extend(services::changes::accept_rollbacks(state, spec, &events));
    events.extend(projects::apply_stack(state, spec)?);
    events.extend(derive_default_rollbacks(state, spec));
    events.extend(derive_image_pins(state, spec));
    Ok(events)
}

/// Returns the events that store which services have no `failure_action` in their file. That alone is no
/// release, because the same file gives another hint after an upgrade. Below level 8, no spec has the hint.
fn derive_default_rollbacks(state: &State, spec: &StackSpec) -> Vec<Event> {
    let events = find_declared_services(state, &spec.name).filter_map(|service| {
        let is_default = spec.services.get(&*service.name.service)?.rollback_hints.is_default;
        (is_default != service.spec.rollback_hints.is_default)
            .then_some(Event::DefaultRollbackSet { id: service.id, is_default })
    });
    events.collect()
}

/// Returns the events that store which files name a digest. A user who pins the running image changes nothing
/// else. Below level 9, no spec has the hint.
fn derive_image_pins(state: &State, spec: &StackSpec) -> Vec<Event> {
    let events = find_declared_services(state, &spec.name).filter_map(|service| {
        let is_pinned = spec.services.get(&*service.name.service)?.rollback_hints.is_pinned;
        (is_pinned != service.spec.rollback_hints.is_pinned)
            .then_some(Event::ImagePinSet { id: service.id, is_pinned })
    });
    let hidden = spec.services.iter().filter_map(|(name, wanted)| {
        let (service, image) = (ServiceName::new(&spec.name, name), &wanted.template.container.image);
        let is_known =
            state.service_named(&service).is_some_and(|old| old.image_before_pins.as_ref() == Some(image));
        let is_hidden = spec.hides_pins && image.contains('@') && !wanted.rollback_hints.is_pinned;
        (is_hidden && !is_known).then_some(Event::ImagePinHidden { service })
    });
    events.chain(hidden).collect()
}

/// Returns the events that create or update the services of `spec`, followed by those for its networks and
/// the services' addresses.
fn derive_services_and_networks(state: &State, spec: &StackSpec, update: Update) -> EventsResult {
    let mut events = Vec::new();
    let mut networks = NetworkAllocator::new(state);
    networks.apply_stack(spec)?;
    let mut next_id = state.next_id();
    for (short_name, wanted) in &spec.services {
        let name = ServiceName::new(&spec.name, short_name);
        match state.service_named(&name) {
            None => {
                networks.add_service(ServiceId(next_id), &name, wanted)?;
                events.push(Event::ServiceCreated {
                    id: ServiceId(next_id),
                    name,
                    spec: Arc::new(wanted.clone()),
                });
                next_id += 1;
            }
            Some(service) => {
                check_allowed_sources(state, service, wanted)?;
                events.extend(update(state, service, wanted)?);
                networks.add_service(service.id, &name, wanted)?;
            }
        }
    }
    events.append(&mut networks.events);
    Ok(events)
}

/// Returns the services that the stack's last spec declared. All runs (containers of `wharf run` and Docker's
/// API) are in one stack. If a user's stack has the same name, `services_of` also returns the runs, which no
/// spec declares.
fn find_declared_services<'a>(
    state: &'a State,
    stack: &str,
) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
    state.services_of(stack).filter(|service| !service.is_run())
}

/// Returns the event that starts the removal of a stack's service. Its volumes stay.
fn derive_service_removal(service: &Arc<Service>) -> Event {
    Event::ServiceRemoving { id: service.id, volumes: false }
}

/// Rejects ports that other services publish, or that two services of this stack publish.
fn check_ports(state: &State, spec: &StackSpec) -> Result<(), Rejection> {
    let wanted: Vec<(ServiceName, &ContainerSpec)> = spec
        .services
        .iter()
        .map(|(short_name, wanted)| (ServiceName::new(&spec.name, short_name), &wanted.template.container))
        .collect();
    // The stack's declared services get the new spec or are removed, so their present ports do not matter.
    let keeps_ports = |other: &Service| *other.name.stack != *spec.name || other.is_run();
    crate::state::networks::ports::check_conflicts(
        state,
        wanted.iter().map(|(name, container)| (name, *container)),
        keeps_ports,
    )
}

/// Rejects new rules for who may connect to a service's ports (`x-wharf-allow`), if an agent that does not
/// support them has already published such a port. That agent would keep the port open.
fn check_allowed_sources(state: &State, service: &Service, wanted: &ServiceSpec) -> Result<(), Rejection> {
    let allowed = &wanted.allowed_sources;
    if allowed.is_empty() || *allowed == service.spec.allowed_sources {
        return Ok(());
    }
    let tasks = state.tasks_of(service.id).filter(|task| !task.is_final());
    let limited = tasks.filter(|task| {
        state.template_of(task).is_some_and(|template| allowed.limits_host_ports(&template.container))
    });
    match limited.filter_map(|task| state.node(task.node?)).find(|node| !node.description.limits_sources) {
        None => Ok(()),
        Some(node) => Err(RejectionKind::OldAgent.advise(
            state.level(),
            [complete_advice(state.level(), &["upgrade", "--from=DIR"])],
            |[command]| {
                format!(
                    "service {} has a task on {}, whose agent is too old for x-wharf-allow: run {command}, or \
                     drain that node",
                    service.name, node.name
                )
            },
        )),
    }
}

/// Removes a stack with its services, networks, secrets and configs. Its volumes stay. With `removes_data`,
/// nodes make no volumes of what its replicas have written to their image's paths.
pub(crate) fn remove(name: &str, removes_data: bool) -> Handler<'_> {
    let check = move |user: User| user.rights.check(Action::Deploy, name);
    let audit = move |state: &State| {
        AuditEntry::new("stack.remove", name)
            .in_stack(name)
            .with_names("removes secrets", list_declared_secrets(state, name))
    };
    let level = if removes_data { Level::STACK_DATA_REMOVAL } else { Level::FIRST };
    Rules::for_users(level, check, audit).with_effects(move |state| {
        let stack = state.stack(name).ok_or_else(|| Rejection::missing("stack", name))?;
        let mut events: Vec<Event> = find_declared_services(state, name)
            .map(|service| Event::ServiceRemoving { id: service.id, volumes: removes_data })
            .collect();
        for service in find_declared_services(state, name) {
            events.extend(anonymous_volumes::keep(state, service, /* wanted */ None));
            events.extend(renames::record_disposable_paths(state, service));
        }
        events.extend(files::derive_stack_removal(state, name));
        events.extend(networks::derive_stack_removal(state, name));
        events.push(Event::StackRemoved { stack: stack.name.as_str().into() });
        Ok(events)
    })
}

fn describe_stack(state: &State, spec: &StackSpec) -> AuditEntry {
    let stored = spec.secrets.iter().filter(|(_, secret)| secret.data.is_some());
    let removed = list_declared_secrets(state, &spec.name).filter(|name| !spec.secrets.contains_key(*name));
    AuditEntry::new("stack.apply", &spec.name)
        .in_stack(&spec.name)
        .with_names("stores secrets", stored.map(|(name, _)| name.as_str()))
        .with_names("removes secrets", removed)
        .with_names("uses secrets", spec.services.values().flat_map(list_secrets))
}

fn list_declared_secrets<'a>(state: &'a State, stack: &'a str) -> impl Iterator<Item = &'a str> {
    // Files are sorted by kind, with secrets first.
    let secrets = state.files().take_while(|file| file.kind == FileKind::Secret);
    secrets.filter(move |file| file.stack.as_deref() == Some(stack)).map(|file| &*file.name)
}

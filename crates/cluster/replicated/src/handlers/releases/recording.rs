//! Derives the release that the events of a command make.

use crate::{
    access::credit_template,
    event::Event,
    state::{State, dependency::has_finished},
};
use std::sync::Arc;
use wharf_model::{
    Baseline, INGRESS_NETWORK, Progress, Release, ReleaseOrigin, Service, ServiceChange, ServiceSpec, Stack,
};

/// Adds a release to `events`, if they change a stack. They then begin with `StackUpdated`.
pub(crate) fn record_release(state: &State, origin: ReleaseOrigin, events: Vec<Event>) -> Vec<Event> {
    record(state, Release { origin, ..Release::default() }, events)
}

/// Completes `release` with the effects of `events`, and adds it to them.
pub(crate) fn record(state: &State, mut release: Release, mut events: Vec<Event>) -> Vec<Event> {
    let Some(Event::StackUpdated { stack: name, volumes }) = events.first() else { return events };
    let stack = state.stack(name).map(Arc::as_ref);
    release.number = state.find_next_release(name);
    release.created = state.now();
    release.since = state.now();
    state.project_version(name).unwrap_or_default().clone_into(&mut release.earlier_project);
    for (volume, spec) in stack.iter().flat_map(|stack| &stack.volumes) {
        if !volumes.contains_key(volume) {
            release.objects.insert(format!("volume {volume}"));
            release.dropped_volumes.insert(volume.clone(), spec.clone());
        }
    }
    for (volume, spec) in volumes {
        let earlier = stack.and_then(|stack| stack.volumes.get(volume));
        if earlier != Some(spec) {
            release.earlier_volumes.insert(volume.clone(), earlier.cloned());
        }
    }
    for event in &events {
        release.services.extend(describe_service(state, stack, event));
        note_object(state, name, event, &mut release);
    }
    // The release precedes the other events, so that they delete no file that it needs.
    let (name, origin) = (name.clone(), release.origin);
    events.insert(1, Event::ReleaseBegan { stack: name.clone(), release: Arc::new(release) });
    crate::handlers::services::stops::start_replaced(state, &name, origin, &mut events);
    events
}

/// Returns the change of a service that an event makes, with the service's name.
fn describe_service(state: &State, stack: Option<&Stack>, event: &Event) -> Option<(String, ServiceChange)> {
    match event {
        Event::ServiceCreated { name, spec, .. } => {
            let change =
                ServiceChange { mode: Some(spec.mode), replaces_tasks: true, ..ServiceChange::default() };
            Some((name.service.to_string(), change))
        }
        Event::ServiceUpdated { id, spec, rollout, .. } => {
            let service = state.service(*id)?;
            // If the tasks stay, the change is as far as the one that has made them.
            let previous = stack.and_then(|stack| stack.list_changes(&service.name.service).next());
            let is_done =
                rollout.is_none() && previous.is_none_or(|(_, change)| change.progress == Progress::Done);
            let change = ServiceChange {
                mode: Some(spec.mode),
                replaces_tasks: rollout.is_some(),
                progress: if is_done { Progress::Done } else { Progress::Waiting },
                ..describe_present(state, service)
            };
            Some((service.name.service.to_string(), change))
        }
        Event::ServiceRemoving { id, .. } => {
            let service = state.service(*id)?;
            let change = ServiceChange {
                replaces_tasks: true,
                progress: Progress::Done,
                ..describe_present(state, service)
            };
            Some((service.name.service.to_string(), change))
        }
        _ => None,
    }
}

/// Returns a change that has the present state of a service as its earlier one.
fn describe_present(state: &State, service: &Service) -> ServiceChange {
    let mut before = service.spec.clone();
    // A user's template can be in an admin's spec. Restored without its author, it would have an admin's
    // rights.
    let template = service.templates.get(&service.template_version);
    if let Some(template) =
        template.filter(|template| before.author.is_admin() && !template.author.is_admin())
    {
        Arc::make_mut(&mut before).author = template.author.clone();
    }
    ServiceChange {
        before: Some(before),
        had_completed: service.skips_run() || has_finished(state, service),
        ..ServiceChange::default()
    }
}

/// Records in `release` that an event changes a network, volume, secret or config of the stack.
fn note_object(state: &State, stack: &str, event: &Event, release: &mut Release) {
    let object = match event {
        Event::NetworkRecorded { name, .. }
        | Event::NetworkRemoving { name }
        | Event::NetworkRemoved { name } => {
            let declared = state.network(name).filter(|network| !network.removing);
            let is_leftover = declared.is_none() && !matches!(event, Event::NetworkRecorded { .. });
            let is_foreign = declared.is_some_and(|network| network.stack.as_deref() != Some(stack));
            if is_leftover || is_foreign || **name == *INGRESS_NETWORK {
                return;
            }
            release.earlier_networks.insert(name.to_string(), declared.map(|network| network.spec.clone()));
            format!("network {name}")
        }
        Event::VolumeRecorded { name, .. } => format!("volume {name}"),
        Event::FileStored { kind, name, .. } | Event::FileRemoved { kind, name } => format!("{kind} {name}"),
        _ => return,
    };
    release.objects.insert(object);
}

/// Returns the events that give each stack its present state as a first release, when the cluster's level
/// rises. Unfinished updates make a second release, so that they can still be rolled back. Old logs are
/// replayed with this function, so it must not change.
pub(crate) fn record_existing_stacks(state: &State) -> Vec<Event> {
    let mut events = Vec::new();
    for stack in state.stacks() {
        let create = |number: u64| Release {
            number,
            origin: ReleaseOrigin::Existing,
            created: stack.updated,
            since: stack.updated,
            earlier_project: state.project_version(&stack.name).unwrap_or_default().to_owned(),
            ..Release::default()
        };
        let mut last = create(stack.version);
        for service in state.services_of(&stack.name).filter(|service| service.has_open_update()) {
            let Some(rollout) = &service.rollout else { continue };
            let Some(template) = service.templates.get(&rollout.from) else { continue };
            let mut before = ServiceSpec { template: (*template.spec).clone(), ..(*service.spec).clone() };
            before.allowed_sources.clone_from(service.find_allowed_sources(rollout.from));
            credit_template(&mut before, template);
            #[allow(clippy::disallowed_fields, reason = "migrates the old records to releases")]
            let change = ServiceChange {
                before: Some(Arc::new(before)),
                had_completed: matches!(service.change.baseline, Baseline::Completed(_)),
                mode: Some(service.spec.mode),
                replaces_tasks: true,
                // Nothing has recorded whether the update has touched the data.
                progress: if service.writes_data(rollout.to) { Progress::Started } else { Progress::Waiting },
                ..ServiceChange::default()
            };
            last.created = last.created.min(rollout.started);
            last.services.insert(service.name.service.to_string(), change);
        }
        // An update has raised the stack's version, so the number before it is free.
        let first = (!last.services.is_empty()).then(|| create(stack.version.saturating_sub(1)));
        for release in first.into_iter().chain([last]) {
            events
                .push(Event::ReleaseBegan { stack: stack.name.as_str().into(), release: Arc::new(release) });
        }
    }
    events
}

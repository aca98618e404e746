//! Commands that change one service: remove, scale, and change the state of its rollout.
//!
//! A service keeps numbered versions of its task template. A command that changes `template_version` starts a
//! rollout, which the orchestrator then carries out. A rollback is a rollout to an older version. A restart
//! is a rollout to a template that differs only in the counter `restarted`.
//!
//! Runs, the services that `wharf run` and `docker run` create for a single task, cannot be changed. The
//! submodules have the other commands about services, such as `stacks` for applying a whole Compose file.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

mod anonymous_volumes;
pub(super) mod canaries;
pub(super) mod changes;
pub(super) mod containers;
pub(super) mod executions;
pub(super) mod image_updates;
pub(super) mod kept_numbers;
mod mode_changes;
mod renames;
pub(super) mod restarts;
pub(super) mod run_queue;
pub(crate) mod runs;
pub(super) mod scaling;
pub(super) mod single_services;
pub(super) mod stacks;
pub(super) mod stops;

use super::{
    networks,
    releases::recording::record_release,
    rules::{Handler, Rules},
    volumes,
};
use crate::{
    access::{Action, User},
    audit::entry_for_service,
    event::{Event, NewRollout},
    replay,
    state::{Rejection, State},
};
use runs::check_not_a_run;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use wharf_model::{
    AuditEntry, Mode, ReleaseOrigin, Rollout, RolloutState, Schedule, Service, ServiceName, ServiceSpec,
    TaskTemplate, ids::ServiceId, level::Level,
};

pub(crate) fn find_service<'a>(state: &'a State, name: &ServiceName) -> Result<&'a Arc<Service>, Rejection> {
    state.service_named(name).ok_or_else(|| Rejection::missing("service", name))
}

/// Returns the events that increment the versions of `stacks`. A change that a client has planned with an
/// earlier version is then rejected.
pub(crate) fn update_stack_versions(state: &State, stacks: impl IntoIterator<Item = Arc<str>>) -> Vec<Event> {
    let stacks: BTreeSet<Arc<str>> = stacks.into_iter().collect();
    stacks
        .into_iter()
        .filter_map(|name| {
            let volumes = state.stack(&name)?.volumes.clone();
            Some(Event::StackUpdated { stack: name, volumes })
        })
        .collect()
}

/// Returns the version of `template` in `service`: the version of an equal existing template, else the next
/// number.
pub(crate) fn choose_template_version(service: &Service, template: &TaskTemplate) -> u64 {
    let equal = service.templates.iter().rev().find(|(_, existing)| *existing.spec == *template);
    match equal {
        Some((version, _)) => *version,
        None => service.templates.keys().next_back().copied().unwrap_or(0) + 1,
    }
}

/// Returns the event that gives `service` the spec `wanted` of its stack, if that differs from the current
/// spec. A Compose file does not contain the number of requested restarts, so this number stays, unless
/// `wanted` asks for new containers.
pub(super) fn update(
    state: &State,
    service: &Service,
    wanted: &ServiceSpec,
) -> Result<Option<Event>, Rejection> {
    let mut wanted = wanted.clone();
    if wanted.template.recreated > service.spec.template.recreated {
        wanted.template.restarted = count_next_restart(service);
    } else {
        wanted.template.copy_counters(&service.spec.template);
    }
    replace_spec(state, service, wanted)
}

/// Returns the event that gives `service` the spec `wanted`, if that differs from the current spec.
pub(super) fn replace_spec(
    state: &State,
    service: &Service,
    mut wanted: ServiceSpec,
) -> Result<Option<Event>, Rejection> {
    if state.level() >= Level::ADOPTIONS {
        wanted.inherit_adopted_files(&service.spec);
    }
    set_spec(state, service, wanted)
}

/// Like [`replace_spec`], for a spec that the service has had before. Its record of adopted files returns
/// with it, because that makes the nodes give the files back.
pub(super) fn restore_spec(
    state: &State,
    service: &Service,
    earlier: ServiceSpec,
) -> Result<Option<Event>, Rejection> {
    if earlier.has_adopted_files() {
        set_spec(state, service, earlier)
    } else {
        replace_spec(state, service, earlier)
    }
}

fn set_spec(state: &State, service: &Service, mut wanted: ServiceSpec) -> Result<Option<Event>, Rejection> {
    check_not_a_run(service)?;
    // Compare without the author, so that a colleague who applies the same file changes nothing.
    let author = std::mem::replace(&mut wanted.author, service.spec.author.clone());
    // Nor do the hints count, which not all clients send.
    let hints = std::mem::replace(&mut wanted.rollback_hints, service.spec.rollback_hints.clone());
    if wanted == *service.spec {
        return Ok(None);
    }
    wanted.author = author;
    wanted.rollback_hints = hints;
    // An execution is one start of a job. A job cannot gain or lose parameters while it has unfinished
    // executions: these would be dropped silently, or be mistaken for the executions of a schedule.
    if wanted.parameters.is_empty() != service.spec.parameters.is_empty()
        && service.executions.iter().any(|execution| !execution.has_ended())
    {
        return Err(Rejection::Precondition(format!(
            "job {0} cannot get or lose x-wharf-parameters until its runs have ended; to list them: wharf describe job {0}",
            service.name
        )));
    }
    mode_changes::check(state, service, &wanted)?;
    // All tasks move to other slots. A new template makes that a rollout, with a verdict and a rollback.
    if wanted.mode.is_global() != service.spec.mode.is_global()
        && wanted.template.runs_like(&service.spec.template)
    {
        wanted.template.restarted = count_next_restart(service);
    }
    let (template_version, rollout) = if wanted.template == service.spec.template {
        (service.template_version, None)
    } else {
        (choose_template_version(service, &wanted.template), Some(NewRollout::Update))
    };
    Ok(Some(Event::ServiceUpdated { id: service.id, spec: Arc::new(wanted), template_version, rollout }))
}

/// Starts the removal of a service. With `volumes`, its anonymous volumes are removed too.
pub(crate) fn remove(name: &ServiceName, volumes: bool) -> Handler<'_> {
    let level = if volumes { Level::FOURTH } else { Level::FIRST };
    let check = move |user: User| user.check_service(Action::Deploy, name);
    let audit = move |state: &State| entry_for_service(state, "service.remove", name);
    Rules::for_users(level, check, audit).with_effects(move |state| {
        let service = find_service(state, name)?;
        // Clients of the Docker Engine API create and remove only services. A stack that exists only for this
        // service is removed with it.
        let mut events = if single_services::removes_stack(state, service) {
            vec![Event::StackRemoved { stack: name.stack.clone() }]
        } else {
            update_stack_versions(state, [name.stack.clone()])
        };
        // Jobs that the service's labels declare are removed with it.
        let jobs = state.services_of(&name.stack).filter(|job| job.is_declared_by(service) && !job.removing);
        events.extend(jobs.map(|job| Event::ServiceRemoving { id: job.id, volumes: false }));
        events.extend(renames::record_disposable_paths(state, service));
        events.push(Event::ServiceRemoving { id: service.id, volumes });
        Ok(if service.is_run() { events } else { record_release(state, ReleaseOrigin::Service, events) })
    })
}

/// Sets the numbers of replicas of services, or of completions of jobs. A global job with a schedule is
/// suspended by 0, and resumed by 1.
pub(crate) fn scale(replicas: &[(ServiceName, u32)]) -> Handler<'_> {
    let check =
        move |user: User| replicas.iter().try_for_each(|(name, number)| user.check_scaling(name, *number));
    let audit = move |state: &State| {
        let parts = replicas
            .iter()
            .map(|(name, count)| entry_for_service(state, "", name).with_detail(count.to_string()));
        AuditEntry::merge("service.scale", parts)
    };
    Rules::for_users(Level::FIRST, check, audit).with_effects(move |state| {
        let mut events = Vec::new();
        let mut stacks = Vec::new();
        for (name, number) in replicas {
            let service = find_service(state, name)?;
            check_not_a_run(service)?;
            let mode = match service.spec.mode {
                Mode::Replicated { .. } => Mode::Replicated { replicas: *number },
                Mode::ReplicatedJob { concurrent, .. } => {
                    Mode::ReplicatedJob { completions: *number, concurrent }
                }
                Mode::GlobalJob if service.spec.schedule.is_some() => {
                    check_suspension(name, *number)?;
                    Mode::GlobalJob
                }
                Mode::Global | Mode::GlobalJob => {
                    return Err(Rejection::Invalid(format!(
                        "service {name} is global and cannot be scaled: it has one task on every suitable node"
                    )));
                }
            };
            let suspended = mode == Mode::GlobalJob && *number == 0;
            let schedule = service.spec.schedule.clone().map(|schedule| Schedule { suspended, ..schedule });
            let mut spec = ServiceSpec { mode, schedule, ..(*service.spec).clone() };
            // For a service with autoscaling, this checks the number and updates the policy.
            scaling::accept_number(name, &mut spec)?;
            if spec != *service.spec {
                let spec = Arc::new(spec);
                stacks.push(name.stack.clone());
                events.push(Event::ServiceUpdated {
                    id: service.id,
                    spec,
                    template_version: service.template_version,
                    rollout: None,
                });
            }
        }
        // The events of stacks come before the events of their services.
        events.splice(0..0, update_stack_versions(state, stacks));
        Ok(events)
    })
}

/// Checks that scaling a global job with a schedule suspends or resumes it.
fn check_suspension(name: &ServiceName, number: u32) -> Result<(), Rejection> {
    if number > 1 {
        return Err(Rejection::Invalid(format!(
            "job {name} is global and cannot be scaled: 0 suspends it, and 1 resumes it"
        )));
    }
    Ok(())
}

/// Adds restarts to `events`: a service restarts if `events` start a rollout of a service that it depends on,
/// and its `depends_on` has `restart: true`. Restarts propagate through chains of dependencies.
///
/// If `events` already update the dependent service without a rollout, that event is replaced by a restart
/// with the same new spec.
pub(super) fn restart_dependents(state: &State, stack: &str, events: &mut Vec<Event>) {
    // Work list of the services with a rollout whose dependents are still to be examined.
    let mut updated: Vec<ServiceName> = events
        .iter()
        .filter_map(|event| match event {
            Event::ServiceUpdated { id, rollout: Some(_), .. } => Some(state.service(*id)?.name.clone()),
            _ => None,
        })
        .collect();
    // Position of each service's event in `events`. All services of a stack can change at once, so searching
    // the events or all services in the loop below would take quadratic time.
    let mut positions = BTreeMap::new();
    for (position, event) in events.iter().enumerate() {
        if let Event::ServiceUpdated { id, .. } | Event::ServiceRemoving { id, .. } = event {
            positions.entry(*id).or_insert(position);
        }
    }
    // Candidates are services that `events` update without a rollout, and unchanged services with
    // dependencies.
    let may_restart = |service: &&Arc<Service>| match positions.get(&service.id) {
        Some(position) => matches!(events[*position], Event::ServiceUpdated { rollout: None, .. }),
        None => !service.spec.depends_on.is_empty(),
    };
    let candidates: Vec<&Arc<Service>> =
        state.services_of(stack).filter(|service| service.stop.is_none()).filter(may_restart).collect();
    while let Some(name) = updated.pop() {
        for service in &candidates {
            let position = positions.get(&service.id).copied();
            let spec = match position.map(|position| &events[position]) {
                // The tasks of this service are replaced or removed anyway.
                Some(Event::ServiceUpdated { rollout: Some(_), .. } | Event::ServiceRemoving { .. }) => {
                    continue;
                }
                Some(Event::ServiceUpdated { spec, .. }) => spec,
                _ => &service.spec,
            };
            if !spec.depends_on.get(&*name.service).is_some_and(|dependency| dependency.restart) {
                continue;
            }
            let restart = derive_restart(service, spec);
            match position {
                Some(position) => events[position] = restart,
                None => {
                    positions.insert(service.id, events.len());
                    events.push(restart);
                }
            }
            // Services that depend on this one may restart too.
            updated.push(service.name.clone());
        }
    }
}

/// Returns a counter of restarts above that of every existing template, so that the template is new even
/// after a rollback.
fn count_next_restart(service: &Service) -> u64 {
    service.templates.values().map(|template| template.spec.restarted).max().unwrap_or(0) + 1
}

/// Returns the event that replaces a service's tasks without a change of the template in `spec`.
fn derive_restart(service: &Service, spec: &ServiceSpec) -> Event {
    let mut spec = spec.clone();
    spec.template.restarted = count_next_restart(service);
    let template_version = choose_template_version(service, &spec.template);
    Event::ServiceUpdated {
        id: service.id,
        spec: Arc::new(spec),
        template_version,
        rollout: Some(NewRollout::Update),
    }
}

/// Changes the state of the rollout to template version `to`, unless another rollout has replaced it.
pub(crate) fn set_rollout(id: ServiceId, to: u64, next: RolloutState, message: &Arc<str>) -> Handler<'_> {
    Rules::for_controllers(Level::FIRST).with_events(move |state| {
        let Some(service) = state.service(id) else { return Vec::new() };
        // While a canary runs, only a promotion lets the rollout continue. Any other state than a pause or a
        // rollback comes from a stale command, meant for an earlier rollout to the same version.
        let skips_canary =
            service.runs_canary() && !matches!(next, RolloutState::Paused | RolloutState::RollingBack);
        match &service.rollout {
            Some(rollout) if rollout.to == to && rollout.state != next && !skips_canary => {
                derive_rollout_state(state, service, rollout, next, message)
            }
            _ => Vec::new(),
        }
    })
}

/// Returns the events that give the rollout of a service another state.
pub(crate) fn derive_rollout_state(
    state: &State,
    service: &Service,
    rollout: &Rollout,
    next: RolloutState,
    message: &Arc<str>,
) -> Vec<Event> {
    if next == RolloutState::RollingBack {
        return replay::rollbacks::roll_back(state, service, rollout, message);
    }
    let rollout = Rollout { state: next, since: state.now(), message: message.clone(), ..rollout.clone() };
    vec![Event::RolloutChanged { id: service.id, rollout }]
}

/// Deletes the record of a removed service that has no tasks left.
pub(crate) fn delete(id: ServiceId) -> Handler<'static> {
    Rules::for_controllers(Level::FIRST).with_effects(move |state| {
        let Some(service) = state.service(id) else { return Ok(Vec::new()) };
        if !service.removing {
            return Err(Rejection::Precondition(format!("service {} is not being removed", service.name)));
        }
        if state.tasks_of(id).next().is_some() {
            return Err(Rejection::Precondition(format!("service {} still has tasks", service.name)));
        }
        let mut events = networks::derive_service_removal(state, id);
        // A service of a stack has Docker's anonymous volumes only as external ones, which are not its own.
        if service.removes_volumes && service.is_run() {
            events.extend(volumes::derive_anonymous_volume_removal(state, service));
        }
        events.push(Event::ServiceRemoved { id });
        Ok(events)
    })
}

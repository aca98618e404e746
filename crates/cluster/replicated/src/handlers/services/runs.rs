//! Creates runs. A *run* is a service with a single task that is never replaced. `wharf run` creates runs,
//! and so does Docker's API, whose runs are standalone containers. All runs are in the stack `RUN_STACK`.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use crate::{
    access::User,
    audit::entry_for_spec,
    event::Event,
    feasibility::{Candidate, Locations, compute_allocation},
    handlers::{
        networks::{network_allocator::NetworkAllocator, ports},
        projects,
        rules::{EventsResult, Handler, Rules},
    },
    state::{Rejection, RejectionKind, State},
};
use std::sync::Arc;
use wharf_model::{
    DesiredState, Mode, RUN_STACK, Service, ServiceName, ServiceSpec, Slot,
    expand::has_placeholder,
    ids::{NodeId, ServiceId, TaskId},
    level::Level,
};

/// First version of a service's template.
const FIRST_TEMPLATE_VERSION: u64 = 1;
/// Slot of the only task.
const SLOT: Slot = Slot::Replica(1);

/// Run whose task has no node yet.
struct NewRun {
    service: ServiceId,
    task: TaskId,
    /// Spec with numbers for all ports that are published on every node.
    spec: Arc<ServiceSpec>,
    events: Vec<Event>,
}

/// Creates the service and its task, and places the task on `node` if possible.
pub(crate) fn run<'a>(name: &'a str, spec: &'a Arc<ServiceSpec>, node: Option<NodeId>) -> Handler<'a> {
    let check = move |user: User| user.check_single_spec(&ServiceName::new(RUN_STACK, name), spec);
    let audit = move |_: &State| {
        let action =
            if spec.template.container.is_standalone() { "container.create" } else { "container.run" };
        entry_for_spec(action, &ServiceName::new(RUN_STACK, name), spec)
    };
    Rules::for_users(spec.level().max(Level::THIRD), check, audit).with_effects(move |state| {
        let NewRun { service, task, spec, mut events } = create(state, name, spec)?;
        let candidate = Candidate { template: &spec.template, service, slot: SLOT };
        if spec.template.container.is_standalone() {
            events.extend(place_container(&state.with_events(&events), candidate, task, node)?);
            return Ok(events);
        }
        let mut locations = Locations::new(state);
        // If the preferred node cannot run the task, the scheduler chooses another node later.
        if let Some(id) = node
            && let Some(preferred) = state.node(id)
            && let Ok(allocation) = compute_allocation(candidate, preferred, &state.load(id), &locations)
        {
            events.extend(locations.add_placement(candidate, id));
            events.push(Event::TaskPlaced { id: task, node: id, allocation });
        }
        Ok(events)
    })
}

/// Returns the events that create the service and its task.
fn create(state: &State, name: &str, spec: &ServiceSpec) -> Result<NewRun, Rejection> {
    let name = ServiceName::new(RUN_STACK, name);
    let once = Mode::ReplicatedJob { completions: 1, concurrent: 1 };
    if spec.run.is_none() || spec.mode != once {
        return Err(Rejection::Invalid(format!("the spec of {name} is not a run")));
    }
    if state.service_named(&name).is_some() {
        return Err(RejectionKind::ExistingRun.advise_as(
            state.level(),
            [&["rm", "service", &name.to_string()]],
            |[command]| {
                Rejection::Conflict(format!(
                    "there is already a run {name}: choose another name, or delete it with its files \
                     ({command})"
                ))
            },
        ));
    }
    check_settings(state, &name, spec)?;
    let mut spec = spec.clone();
    let is_standalone = spec.template.container.is_standalone();
    ports::assign_numbers(state, [(name.clone(), &mut spec.template.container)].into_iter())?;
    // `keeps_ports` selects the existing services with whose ports a conflict is possible. A run replaces no
    // service, so all of them count. For a standalone container, none does: it occupies its ports only while
    // it runs, so conflicts are found when it starts.
    let keeps_ports = |_: &Service| !is_standalone;
    crate::state::networks::ports::check_conflicts(
        state,
        [(&name, &spec.template.container)].into_iter(),
        keeps_ports,
    )?;
    let spec = Arc::new(spec);
    let service = ServiceId(state.next_id());
    let task = TaskId(state.next_id() + 1);
    let mut networks = NetworkAllocator::new(state);
    networks.add_run(service, &name, &spec)?;
    // A removed run with this name may still write to the same data, so the new task is only prepared
    // (`Ready`) until that one has ended. Standalone containers do not wait: they may share data, as in
    // Docker.
    let has_live_predecessor = || {
        state
            .removing_services_named(&name)
            .any(|previous| state.tasks_of(previous.id).any(|task| !task.is_final()))
    };
    let needs_exclusive_data = !is_standalone && spec.template.container.writes_data();
    let has_to_wait = needs_exclusive_data && has_live_predecessor();
    let desired = if has_to_wait { DesiredState::Ready } else { DesiredState::Running };
    let mut events = networks.events;
    events.extend([
        Event::ServiceCreated { id: service, name, spec: spec.clone() },
        Event::TaskCreated {
            id: task,
            service,
            slot: SLOT,
            template_version: FIRST_TEMPLATE_VERSION,
            desired,
            hold_until: None,
        },
    ]);
    Ok(NewRun { service, task, spec, events })
}

/// Rejects the settings that only the services of a stack can have.
fn check_settings(state: &State, name: &ServiceName, spec: &ServiceSpec) -> Result<(), Rejection> {
    let container = &spec.template.container;
    if container.volume_names().any(has_placeholder)
        || container.exec_in.is_some()
        || (!container.is_standalone() && !container.shared_namespaces.is_empty())
    {
        return Err(Rejection::Invalid(format!(
            "{name} is a run, which can neither use a service's namespaces nor have placeholders in volume names"
        )));
    }
    // The runs of all users share one stack, so an affinity would steer the containers of others.
    if !spec.template.placement.affinities.is_empty() {
        return Err(Rejection::Invalid(format!(
            "{name} is a run, which cannot have affinities: use a service"
        )));
    }
    if let Some(origin) = spec.find_origin() {
        return projects::check_files(state, &origin.stack, container);
    }
    if container.uses_project_files() || container.directory_mounts().next().is_some() {
        return Err(Rejection::Invalid(format!(
            "{name} is a run, which has no project whose files it could mount"
        )));
    }
    Ok(())
}

/// Returns the events that place a standalone container on `node`. Such a container has its node from the
/// beginning, and keeps it. `state` contains the container already.
fn place_container(
    state: &State,
    candidate: Candidate<'_>,
    task: TaskId,
    node: Option<NodeId>,
) -> EventsResult {
    let missing = || Rejection::not_found("the node of the container does not exist");
    let node = node.and_then(|id| state.node(id)).ok_or_else(missing)?;
    let mut locations = Locations::new(state);
    let allocation =
        compute_allocation(candidate, node, &state.load(node.id), &locations).map_err(|reason| {
            Rejection::Precondition(format!("node {} cannot run the container: {reason}", node.name))
        })?;
    let mut events = locations.add_placement(candidate, node.id);
    events.push(Event::TaskPlaced { id: task, node: node.id, allocation });
    Ok(events)
}

impl State {
    /// Returns a copy of the state in which a run exists that has no node yet, and the service of the run.
    ///
    /// # Errors
    /// When the run would be rejected on every node.
    pub fn with_run(&self, name: &str, spec: &ServiceSpec) -> Result<(State, ServiceId), Rejection> {
        let NewRun { service, events, .. } = create(self, name, spec)?;
        Ok((self.with_events(&events), service))
    }
}

/// Rejects a change that is not possible for runs.
pub fn check_not_a_run(service: &Service) -> Result<(), Rejection> {
    if !service.is_run() {
        return Ok(());
    }
    let name = service.name.to_string();
    // The name needs no quotes, so all levels have the same text.
    Err(RejectionKind::ChangedRun.advise(Level::FIRST, [&["rm", "service", &name]], |[command]| {
        format!(
            "{name} is a run, which cannot be changed: delete it with its files ({command}) and start \
             another"
        )
    }))
}

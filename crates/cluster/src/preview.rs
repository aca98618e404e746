//! Computes the plan that a user sees before applying a stack: which services change, and where each task
//! goes. The command is applied to a copy of the state, on which `simulation` then plays the orchestrators,
//! the scheduler and the agents. Throughout, `state` is the real state, and `after` is the result of the
//! simulation.

mod compose_differences;
mod data_images;
mod drain;
mod drain_plan;
mod listing;
mod node_loss;
mod notes;
mod preempted;
mod simulation;
mod sleepers;
mod splits;
mod standbys;
mod taken_ports;

pub use crate::diff::{Difference, diff_specs, diff_templates};
pub use compose_differences::describe_compose_differences;
pub use drain::{DrainImpact, preview_drain};
pub use drain_plan::{DrainPlan, DrainedTask, Fate, PlannedMove, plan_drain};
pub use listing::list_settings;
pub use node_loss::{LostTask, NodeLoss, plan_node_loss};
pub use preempted::{PreemptedTask, list_preempted};
pub use sleepers::Sleeper;
pub use standbys::describe_standby_losses;
pub use taken_ports::{check_taken_ports, describe_taken_ports};

use crate::{
    command::{Command, Rollback},
    current_tasks::CurrentTasks,
    diff::copy_authorship,
    event::Event,
    handlers::derive_events,
    ids::NodeId,
    model::{
        CONTAINER_NAME_LABEL, INGRESS_NETWORK, Mode, Service, ServiceName, ServiceSpec, Slot, StackSpec,
        Task, TaskState, keywords::Keyword,
    },
    planted_bugs::{self, Bug},
    scheduler::explain_no_eligible_node,
    state::{Rejection, State},
};
use simulation::simulate;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Effects of applying a stack.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Preview {
    /// Current version of the stack, before the change; 0 if the stack does not exist.
    pub version: u64,
    /// Changes of the stack's services, by name.
    pub changes: Vec<Change>,
    /// Changes of the stack's other objects, by kind and name.
    pub objects: Vec<ObjectChange>,
    /// Nodes of the new tasks.
    pub placements: Vec<PlannedTask>,
    /// Tasks that would have no node.
    pub unplaced: Vec<Unplaced>,
    /// Tasks of all stacks that would stop for more important ones.
    pub preempted: Vec<PreemptedTask>,
    /// Notes for users, by service.
    pub notes: Vec<(ServiceName, String)>,
    /// Images that services should keep because of data, unless the user has asked for newer ones. The keys
    /// are the names of the services within the stack.
    pub images_to_keep: BTreeMap<String, String>,
    /// Services with a new image, which would be bound to their node by a `VOLUME` of that image.
    pub new_images: Vec<ServiceName>,
    /// Services whose tasks are replaced, because a volume gets or loses its standby.
    pub standby_restarts: Vec<ServiceName>,
    /// Notes about what will not work, or harms others.
    pub warnings: Vec<(ServiceName, String)>,
}

/// Tasks of a service that would have no node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unplaced {
    /// Service to which the tasks belong.
    pub service: ServiceName,
    /// Number of tasks; 0 if a global service has no suitable node.
    pub tasks: usize,
    /// Reason why the tasks would have no node.
    pub reason: String,
    /// True if the tasks only wait for a dependency.
    pub is_wait: bool,
}

/// Change of one service.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// Service that changes.
    pub service: ServiceName,
    /// Kind of the change.
    pub action: Action,
    /// Settings that differ.
    pub fields: Vec<Difference>,
}

/// Change of a network, volume, secret or config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectChange {
    /// Kind of the object.
    pub kind: &'static str,
    /// Name of the object.
    pub name: Arc<str>,
    /// Kind of the change: `Create`, `Configure` or `Remove`.
    pub action: Action,
}

/// Kind of a service's or another object's change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The service is created.
    Create,
    /// Its tasks are replaced.
    Update,
    /// The number of tasks changes, and no task is replaced.
    Scale,
    /// Other settings change, and no task is replaced.
    Configure,
    /// The service is removed.
    Remove,
    /// No change.
    Unchanged,
}

/// Node of a new task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedTask {
    /// Its service.
    pub service: ServiceName,
    /// Slot of the new task.
    pub slot: Slot,
    /// Id of the node.
    pub node: NodeId,
    /// Name of the node.
    pub node_name: String,
}

/// Predicts the effects of applying `spec` to `state`, if every agent does what it is asked and nothing else
/// changes meanwhile.
///
/// # Errors
/// When the command would be rejected.
pub fn preview(state: &State, spec: &StackSpec) -> Result<Preview, Rejection> {
    preview_command(state, spec, |spec| Command::ApplyStack { spec, expected_version: None })
}

/// Predicts the effects of a rollback.
///
/// # Errors
/// When the command would be rejected.
pub fn preview_rollback(state: &State, rollback: &Rollback) -> Result<Preview, Rejection> {
    let create = |spec| Command::RollBack { rollback: Box::new(Rollback { spec, ..rollback.clone() }) };
    Ok(Preview { images_to_keep: BTreeMap::new(), ..preview_command(state, &rollback.spec, create)? })
}

/// Predicts the effects of the command that `create` makes of `spec`.
fn preview_command(
    state: &State,
    spec: &StackSpec,
    create: impl Fn(StackSpec) -> Command,
) -> Result<Preview, Rejection> {
    let events = derive_events(state, &create(spec.clone()))?;
    let after = simulate(state, spec, create)?;
    let mut placements = Vec::new();
    let mut unplaced = Vec::new();
    let mut notes = Vec::new();
    let mut new_images = Vec::new();
    let mut standby_restarts = Vec::new();
    for service in after.services_of(&spec.name) {
        let planned = list_planned_tasks(state, &after, service);
        let has_placements = !planned.is_empty();
        placements.extend(planned);
        unplaced.extend(list_unplaced(&after, service));
        if notes::may_get_image_volume(state, &after, service) {
            new_images.push(service.name.clone());
        }
        if standbys::restarts_tasks(state, &after, service) {
            standby_restarts.push(service.name.clone());
        }
        let mut service_notes = notes::create_notes(state, &after, service, has_placements);
        service_notes.extend(standbys::create_notes(state, &after, service));
        if has_placements {
            service_notes.extend(splits::explain_loopback_ports(&after, service));
        }
        notes.extend(service_notes.into_iter().map(|note| (service.name.clone(), note)));
    }
    let mut warnings = splits::create_warnings(&after, &spec.name);
    warnings.extend(standbys::create_warnings(state, &after, &spec.name));
    for service in after.services_of(&spec.name) {
        warnings.extend(notes::explain_left_volume(state, service).map(|text| (service.name.clone(), text)));
        let failures = crate::routing::warn_about_update(state, &after, service);
        warnings.extend(failures.into_iter().map(|text| (service.name.clone(), text)));
    }
    notes.extend(crate::routing::create_notes(&after, spec, &mut warnings));
    Ok(Preview {
        version: state.stack(&spec.name).map_or(0, |stack| stack.version),
        changes: collect_changes(state, spec, &events),
        objects: collect_object_changes(state, &events),
        placements,
        unplaced,
        preempted: list_preempted(state, &after),
        notes,
        images_to_keep: data_images::list_images_to_keep(state, spec, &events),
        new_images,
        standby_restarts,
        warnings,
    })
}

/// Returns the tasks of a service that get their node in the simulation.
fn list_planned_tasks(state: &State, after: &State, service: &Service) -> Vec<PlannedTask> {
    let is_newly_placed = |task: &&Arc<Task>| {
        // In the simulation, a task completes if other services wait for that. It counts too, because it
        // needs a node.
        let fills_slot = task.is_wanted() || has_completed(after, task);
        fills_slot && state.task(task.id).is_none_or(|before| before.node.is_none())
    };
    let tasks = after.tasks_of(service.id).filter(is_newly_placed);
    let planned = tasks.filter_map(|task| {
        let node = after.node(task.node?)?;
        Some(PlannedTask {
            service: service.name.clone(),
            slot: task.slot,
            node: node.id,
            node_name: node.name.clone(),
        })
    });
    planned.collect()
}

/// Returns the reasons why tasks of a service have no node after the simulation.
fn list_unplaced(after: &State, service: &Service) -> Vec<Unplaced> {
    let mut unplaced = Vec::new();
    for (version, reason) in &service.unplaced {
        let tasks = count_unplaced(after, service, *version);
        // A stored reason may be stale, if the tasks have got nodes since.
        if tasks > 0 {
            unplaced.push(Unplaced {
                service: service.name.clone(),
                tasks,
                reason: reason.to_string(),
                is_wait: service.waits.contains(version),
            });
        }
    }
    // A global service without a suitable node has no task that could have a reason.
    if let Some(no_node) = explain_no_eligible_node(after, service) {
        unplaced.push(Unplaced {
            service: service.name.clone(),
            tasks: 0,
            reason: no_node.reason.to_string(),
            is_wait: false,
        });
    }
    unplaced
}

/// Returns whether a task has completed and no other task has its slot.
fn has_completed(after: &State, task: &Task) -> bool {
    task.status.state == TaskState::Complete
        && !after.slot_tasks(task.service, task.slot).any(|other| other.is_wanted())
}

/// Returns the number of a template version's tasks without a node.
fn count_unplaced(after: &State, service: &Service, version: u64) -> usize {
    match service.spec.mode {
        // An update may not have created new tasks in all slots yet. These slots count too.
        Mode::Replicated { replicas } if version == service.template_version => {
            let current = CurrentTasks::new(after, service);
            let fills_slot = |task: &Task| task.is_wanted() || has_completed(after, task);
            let placed =
                |task: &&Arc<Task>| fills_slot(task) && task.node.is_some() && current.contains(task);
            let slots: BTreeSet<Slot> =
                after.tasks_of(service.id).filter(placed).map(|task| task.slot).collect();
            (replicas as usize).saturating_sub(slots.len())
        }
        _ => after.unplaced_tasks_of(service.id, version).count(),
    }
}

/// Returns the changes of the stack's services that `events` contain, by name.
fn collect_changes(state: &State, spec: &StackSpec, events: &[Event]) -> Vec<Change> {
    let mut changes: BTreeMap<ServiceName, Change> = spec
        .services
        .keys()
        .map(|service| ServiceName::new(&spec.name, service))
        .map(|service| (service.clone(), Change { service, action: Action::Unchanged, fields: Vec::new() }))
        .collect();
    for event in events {
        let (service, action, fields) = match event {
            Event::ServiceCreated { name, .. } => (name.clone(), Action::Create, Vec::new()),
            Event::ServiceUpdated { id, spec, rollout, .. } => {
                let Some(service) = state.service(*id) else { continue };
                let before = copy_authorship(&service.spec, spec);
                let only_changes_author = rollout.is_none() && before == **spec;
                if only_changes_author || only_records_container_name(&before, spec) {
                    continue;
                }
                let fields = diff_specs(&service.name.stack, &before, spec);
                let action = match rollout {
                    Some(_) if planted_bugs::is_active(Bug::UpdateUnplanned) => Action::Unchanged,
                    Some(_) => Action::Update,
                    None if service.spec.mode != spec.mode => Action::Scale,
                    None => Action::Configure,
                };
                (service.name.clone(), action, fields)
            }
            Event::ServiceRemoving { id, .. } => {
                let Some(service) = state.service(*id) else { continue };
                (service.name.clone(), Action::Remove, Vec::new())
            }
            _ => continue,
        };
        changes.insert(service.clone(), Change { service, action, fields });
    }
    changes.into_values().collect()
}

/// Returns whether `new` only adds the label with the `container_name` to `old`. A client that did not send
/// this label may have applied the same file, so that is no change for the user.
fn only_records_container_name(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    if !new.labels.contains_key(CONTAINER_NAME_LABEL) {
        return false;
    }
    let mut without_name =
        ServiceSpec { author: old.author.clone(), rollback_hints: old.rollback_hints, ..new.clone() };
    without_name.labels.remove(CONTAINER_NAME_LABEL);
    without_name == *old
}

/// Returns the changes of networks, volumes, secrets and configs that `events` contain, by kind and name.
fn collect_object_changes(state: &State, events: &[Event]) -> Vec<ObjectChange> {
    let create_or_configure = |exists: bool| if exists { Action::Configure } else { Action::Create };
    let mut changes: BTreeMap<(&'static str, &Arc<str>), Action> = BTreeMap::new();
    for event in events {
        let (kind, name, action) = match event {
            // Services create this network when they publish ports. No stack declares it.
            Event::NetworkRecorded { name, .. } if **name == *INGRESS_NETWORK => continue,
            Event::NetworkRecorded { name, .. } => {
                ("network", name, create_or_configure(state.network(name).is_some()))
            }
            Event::NetworkRemoving { name } | Event::NetworkRemoved { name } => {
                ("network", name, Action::Remove)
            }
            Event::VolumeRecorded { name, .. } => {
                ("volume", name, create_or_configure(state.volume(name).is_some()))
            }
            Event::FileStored { kind, name, .. } => {
                (kind.keyword(), name, create_or_configure(state.file(*kind, name).is_some()))
            }
            Event::FileRemoved { kind, name } => (kind.keyword(), name, Action::Remove),
            _ => continue,
        };
        changes.insert((kind, name), action);
    }
    changes
        .into_iter()
        .map(|((kind, name), action)| ObjectChange { kind, name: name.clone(), action })
        .collect()
}

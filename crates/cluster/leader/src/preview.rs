//! Computes the plan that a user sees before applying a stack: which services change, and where each task
//! goes. The command is applied to a copy of the state, on which `simulation` then plays the orchestrators,
//! the scheduler and the agents. Throughout, `state` is the real state, and `after` is the result of the
//! simulation.

mod chains;
mod changes;
mod compose_differences;
pub mod deleted_namesakes;
mod drain;
mod drain_outages;
mod drain_plan;
mod effect_weight;
mod firewalls;
mod node_loss;
mod notes;
mod opened_routes;
mod outages;
mod preempted;
mod scale_down;
mod simulation;
mod sleepers;
mod splits;
mod standbys;
mod stopped;
mod taken_ports;

pub use compose_differences::describe_compose_differences;
pub use drain::{DrainImpact, preview_drain};
pub use drain_outages::{Pace, list_drain_outages, list_interrupted_services, list_possible_outages};
pub use drain_plan::{DrainPlan, DrainedTask, Fate, PlannedMove, plan_drain};
pub use effect_weight::weigh_effect;
pub use firewalls::check_firewalls;
pub use node_loss::{LostTask, NodeLoss, plan_node_loss};
pub use opened_routes::describe_opened_routes;
pub use outages::{Outage, OutageCause, list_outages};
pub use preempted::{PreemptedTask, list_preempted};
pub use scale_down::describe_scale_down;
pub use sleepers::Sleeper;
pub use standbys::describe_standby_losses;
pub use stopped::StrandedStop;
pub use taken_ports::{check_taken_ports, describe_taken_ports};
pub use wharf_model::note::{Note, NoteKind, Severity};
pub use wharf_replicated::diff::{Difference, diff_specs, diff_templates};

use crate::{releases::points::find_planned_point, scheduler::explain_no_eligible_node};
use changes::{collect_changes, collect_object_changes};
use simulation::simulate;
use std::{collections::BTreeSet, sync::Arc};
use wharf_model::{Mode, RestorePoint, Service, ServiceName, Slot, StackSpec, Task, TaskState, ids::NodeId};
use wharf_replicated::{
    command::Command,
    current_tasks::CurrentTasks,
    event::Event,
    handlers::derive_events,
    state::{Rejection, State},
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
    /// Notes for users, the most harmful first.
    pub notes: Vec<Note>,
    /// Services whose tasks are replaced, because a volume gets or loses its standby.
    pub standby_restarts: Vec<ServiceName>,
    /// Restore point of the new release.
    pub point: Option<Arc<RestorePoint>>,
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
    /// Settings of a volume or network that differ.
    pub fields: Vec<Difference>,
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
    /// The service is stopped, and starts without another change.
    Start,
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
    let create = |spec| Command::ApplyStack { spec, expected_version: None };
    Ok(preview_command(state, spec, create, /* is_abandoned */ &|| false)?.unwrap_or_default())
}

/// Predicts the effects of the command that `create` makes of `spec`. Returns `None` soon after
/// `is_abandoned` says that nobody waits for the result any more.
///
/// # Errors
/// When the command would be rejected.
pub fn preview_command(
    state: &State,
    spec: &StackSpec,
    create: impl Fn(StackSpec) -> Command,
    is_abandoned: &dyn Fn() -> bool,
) -> Result<Option<Preview>, Rejection> {
    let events = derive_events(state, &create(spec.clone()))?;
    let after = simulate(state, spec, &events, create, is_abandoned)?;
    Ok(after.map(|after| compare_states(state, &after, spec, &events)))
}

/// Returns the state in which `spec` has been applied, under the assumptions of [`preview`].
///
/// # Errors
/// When the command would be rejected.
pub fn predict_state(state: &State, spec: &StackSpec) -> Result<State, Rejection> {
    let create = |spec| Command::ApplyStack { spec, expected_version: None };
    let events = derive_events(state, &create(spec.clone()))?;
    Ok(simulate(state, spec, &events, create, /* is_abandoned */ &|| false)?.unwrap_or_else(|| state.clone()))
}

/// Returns the effects of a command with these events, whose simulation has led to `after`.
fn compare_states(state: &State, after: &State, spec: &StackSpec, events: &[Event]) -> Preview {
    let mut preview = Preview {
        version: state.stack(&spec.name).map_or(0, |stack| stack.version),
        changes: collect_changes(state, spec, events),
        objects: collect_object_changes(state, events),
        preempted: list_preempted(state, after),
        point: find_planned_point(events),
        ..Preview::default()
    };
    for service in after.services_of(&spec.name) {
        let planned = list_planned_tasks(state, after, service);
        preview.notes.extend(notes::create_notes(state, after, service, !planned.is_empty()));
        preview.placements.extend(planned);
        preview.unplaced.extend(list_unplaced(after, service));
        if standbys::restarts_tasks(state, after, service) {
            preview.standby_restarts.push(service.name.clone());
        }
    }
    preview.notes.extend(scale_down::create_notes(state, events));
    preview.notes.extend(notes::create_stack_notes(state, after, spec));
    preview.notes.sort_by_key(|note| note.severity);
    preview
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

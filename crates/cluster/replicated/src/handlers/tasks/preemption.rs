//! Command that stops tasks, so that tasks with a higher priority fit on their node. The state may have
//! changed since the scheduler's decision, so each preemption is checked again: it happens completely, or not
//! at all.

use crate::{
    command::Preemption,
    event::Event,
    feasibility::{Locations, Preemptor, add_if_feasible},
    handlers::rules::{Handler, Rules},
    state::State,
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    DesiredState, Task,
    ids::{ServiceId, TaskId},
    level::Level,
};

/// Carries out the preemptions that are still valid. In each one, the `victims` are asked to stop, and the
/// `tasks`, which have no node yet, claim the freed capacity of the node.
pub(crate) fn preempt(preemptions: &[Preemption]) -> Handler<'_> {
    Rules::for_controllers(Level::SIXTH).with_events(move |state| {
        let locations = Locations::new(state);
        let mut events = Vec::new();
        for preemption in
            preemptions.iter().filter(|preemption| is_still_valid(state, preemption, &locations))
        {
            for (id, by) in preemption.victims.iter().copied() {
                events.push(Event::TaskDesired { id, desired: DesiredState::Shutdown });
                events.push(Event::TaskPreempted { id, by });
            }
            events.extend(
                preemption.tasks.iter().map(|id| Event::CapacityClaimed { id: *id, node: preemption.node }),
            );
        }
        events
    })
}

/// Returns whether all of these hold:
///
/// * each waiting task is still entitled to preempt others, and could start on the node
/// * each victim may be preempted by the service that the preemption names for it
/// * all waiting tasks fit on the node once the victims have stopped
fn is_still_valid(state: &State, preemption: &Preemption, locations: &Locations<'_>) -> bool {
    let Some(node) = state.node(preemption.node) else { return false };
    let mut waiting_tasks: Vec<&Task> = Vec::new();
    let mut allowed_victims_by_service: BTreeMap<ServiceId, BTreeSet<TaskId>> = BTreeMap::new();
    for id in &preemption.tasks {
        let Some(task) = state.task(*id) else { return false };
        let Some(service) = state.service(task.service) else { return false };
        let preemptor = Preemptor::new(state, service);
        // A task is blocked if a task on a node that is down may write to the same data. Free capacity would
        // not let it start.
        if !preemptor.is_entitled(task) || state.is_blocked_by_lost_node(task, node.id) {
            return false;
        }
        allowed_victims_by_service
            .entry(service.id)
            .or_insert_with(|| preemptor.list_victims(node.id).iter().map(|victim| victim.id).collect());
        waiting_tasks.push(&**task);
    }
    let is_allowed = |(victim, by): &(TaskId, ServiceId)| {
        allowed_victims_by_service.get(by).is_some_and(|allowed| allowed.contains(victim))
    };
    // Compute the node's future load: without the victims, the tasks that the waiting tasks replace, and the
    // tasks that are already stopping.
    let mut load = state.load(node.id);
    for other in state.list_live_tasks(node.id) {
        let is_victim = preemption.victims.iter().any(|(victim, _)| *victim == other.id);
        let is_replaced =
            waiting_tasks.iter().any(|task| (task.service, task.slot) == (other.service, other.slot));
        let is_asked_to_stop = other.desired > DesiredState::Running;
        if is_victim || is_replaced || is_asked_to_stop {
            state.release_capacity(&mut load, other);
        }
    }
    preemption.victims.iter().all(is_allowed) && add_if_feasible(&waiting_tasks, node, &mut load, locations)
}

//! Dependencies between services that scale to zero.
//!
//! A service with `min: 0` *sleeps* without any task while it is idle. If an active service needs it
//! (`state/needs.rs`), it is woken and kept awake, and the new tasks that need it wait until it is healthy.
//! `wharf_leader::scaling` proposes the wake-ups, and the scheduler holds back the waiting tasks.
//!
//! `reserved_capacity` keeps capacity on the node on which a sleeping service would wake.

mod reserved_capacity;

pub use reserved_capacity::{ReservedCapacity, has_usable_node, list_reserved_capacity};

use crate::{
    command::Command,
    state::{
        State,
        needs::{Link, follow_links, has_failed_task, list_links, list_needed_sleepers},
    },
};
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{
    Activity, NodeState, Service, Task, TaskState,
    ids::{ServiceId, Timestamp},
    planted_bugs::{self, Bug},
};

/// Returns whether a service runs or is about to. A service that has completed or sleeps needs nothing.
fn is_active(state: &State, service: &Service) -> bool {
    // A rollout waits for the dependencies, also if it has no task to replace.
    let is_updating = service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active());
    (is_updating && !service.spec.mode.is_job())
        || state.activity(service) == Activity::Waking
        || state.tasks_of(service.id).any(|task| task.is_wanted() || task.is_recoverable())
}

/// Returns the services that can sleep and that another service needs now, each with the reason for users.
pub fn find_needed(state: &State) -> BTreeMap<ServiceId, String> {
    let mut reasons = BTreeMap::new();
    let mut visited = BTreeSet::new();
    if !state.services().any(|service| service.spec.can_sleep())
        || planted_bugs::is_active(Bug::NeededServiceSleeps)
    {
        return reasons;
    }
    let linked = state.services().filter(|service| list_links(state, service).next().is_some());
    for dependent in
        linked.filter(|service| !service.removing && !state.is_stopped(service) && is_active(state, service))
    {
        follow_links(state, dependent, &mut visited, |needed, link, owner| {
            if !needed.spec.can_sleep() {
                return;
            }
            let name = &dependent.name;
            let reason = match link {
                // The readers of a stack may have no right to know other stacks.
                _ if name.stack != needed.name.stack => "a service of another stack needs it".to_owned(),
                _ if owner.id != dependent.id => format!("{name} needs it through {}", owner.name),
                Link::Dependency => format!("{name} depends on it"),
                Link::Neighbour => format!("{name} must be near it"),
                Link::Command => format!("{name} runs a command in it"),
            };
            reasons.insert(needed.id, reason);
        });
    }
    reasons
}

/// Returns whether another service would wake this service by its own start.
pub fn has_users(state: &State, service: &Service) -> bool {
    let mut owners = state.list_affinity_owners(service).filter_map(|id| state.service(id));
    state.dependents_of(&service.name).next().is_some()
        || owners.any(|owner| list_links(state, owner).any(|(_, needed)| needed.id == service.id))
}

/// Returns whether a service must stay awake, because its tasks have not proven to work. Sleep removes the
/// tasks, and would hide a crash loop.
///
/// A task has proven itself when it has run for the `monitor` time of updates. That is required in two cases:
/// a task has failed since the service woke, or the service has not slept since its last change.
pub fn is_unproven(state: &State, service: &Service, now: Timestamp) -> bool {
    let is_young = |task: &Task| {
        task.status
            .running
            .is_some_and(|since| now.duration_since(since) < service.spec.update.monitor.to_duration())
    };
    let mut wanted = state.tasks_of(service.id).filter(|task| task.is_wanted());
    if has_failed_task(state, service) {
        return wanted.any(|task| task.status.running.is_none() || is_young(task));
    }
    let has_slept =
        service.scaling.changes.iter().any(|change| change.to == 0 && change.at >= service.updated);
    !has_slept && wanted.any(|task| is_young(task))
}

/// Returns whether it is worth waiting for a service that is kept awake: no task runs yet, and nothing is
/// known that prevents it.
#[must_use]
pub fn is_about_to_run(state: &State, id: ServiceId) -> bool {
    let Some(service) = state.service(id) else { return false };
    match state.activity(service) {
        Activity::Asleep => true,
        Activity::Waking => {
            explain_missing_node(state, service).is_none() && !has_failed_task(state, service)
        }
        Activity::Stopped | Activity::Running => false,
    }
}

/// Returns why a service finds no node, or why a sleeping service of its stack does, for which it waits.
#[must_use]
pub fn explain_missing_node(state: &State, service: &Service) -> Option<String> {
    if let Some(reason) = find_lasting_obstacle(state, service) {
        return Some(format!("it finds no node: {reason}"));
    }
    // `service.waits` has the template versions whose tasks wait for another service.
    let awaited = list_needed_sleepers(state, service).into_iter().filter(|other| {
        !service.waits.is_empty()
            && other.name.stack == service.name.stack
            && state.activity(other) == Activity::Waking
    });
    let mut obstacles = awaited.filter_map(|other| Some((other, find_lasting_obstacle(state, other)?)));
    obstacles.next().map(|(other, reason)| format!("it needs {}, which finds no node: {reason}", other.name))
}

/// Returns the stored reason why a task of a service has no node. Returns `None` if the task only waits for
/// another service, or if a stopping task of the service is about to release its capacity.
fn find_lasting_obstacle<'a>(state: &State, service: &'a Service) -> Option<&'a str> {
    let is_stopping = |task: &Task| {
        let node = task.node.and_then(|node| state.node(node));
        !task.is_final() && !task.is_wanted() && node.is_none_or(|node| node.status.state == NodeState::Ready)
    };
    let pending = state.tasks_of(service.id).filter(|task| task.status.state == TaskState::Pending);
    let mut versions =
        pending.map(|task| task.template_version).filter(|version| !service.waits.contains(version));
    let reason = versions.find_map(|version| service.unplaced.get(&version))?;
    (!state.tasks_of(service.id).any(|task| is_stopping(task))).then_some(&**reason)
}

/// Returns the command that wakes a service in a plan, unless the service is awake.
pub fn create_wake(service: &Service) -> Option<Command> {
    service.spec.is_asleep().then(|| Command::ScaleByLoad {
        service: service.id,
        version: service.version,
        replicas: 1,
        reason: "a plan needs it".into(),
    })
}

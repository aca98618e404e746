//! Dependencies between services that scale to zero.
//!
//! A service with `min: 0` *sleeps* without any task while it is idle. An active service *needs* all services
//! that it reaches through `depends_on`, a required `near` affinity, or `exec_in`. A needed service is woken
//! and kept awake, and the new tasks that need it wait until it is healthy. [`crate::scaling`] proposes the
//! wake-ups, and the scheduler holds back the waiting tasks.
//!
//! `reserved_capacity` keeps capacity on the node on which a sleeping service would wake.

mod reserved_capacity;

pub(crate) use reserved_capacity::{ReservedCapacity, has_usable_node, list_reserved_capacity};

use crate::{
    command::Command,
    ids::{ServiceId, Timestamp},
    model::{Activity, DesiredState, Distance, NodeState, Service, ServiceName, Task, TaskState},
    planted_bugs::{self, Bug},
    state::State,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Way in which a service needs another service.
#[derive(Clone, Copy)]
enum Link {
    /// The service lists the other service in `depends_on`.
    Dependency,
    /// A required `near` affinity.
    Neighbour,
    /// `exec_in`: the service runs its command in a container of the other service.
    Command,
}

/// Returns the services that a service needs directly.
fn list_links<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = (Link, &'a Service)> {
    let spec = &service.spec;
    let stack = &service.name.stack;
    let dependencies =
        spec.depends_on.keys().map(move |name| (Link::Dependency, ServiceName::new(stack, name)));
    let rules = spec.template.placement.affinities.iter().filter(|rule| rule.requires(Distance::Near));
    // An affinity may name a service of another stack. A non-admin user may have no permissions there and
    // must not wake it, so such a link only counts in a spec of an admin.
    let neighbours = rules
        .map(move |rule| rule.resolve(&service.name))
        .filter(move |name| name.stack == *stack || spec.author.is_admin());
    let target = spec
        .template
        .container
        .exec_in
        .iter()
        .map(move |name| (Link::Command, ServiceName::new(stack, name)));
    let names = dependencies.chain(neighbours.map(|name| (Link::Neighbour, name))).chain(target);
    names.filter_map(move |(link, name)| Some((link, &**state.service_named(&name)?)))
}

/// Visits the services that `first` needs through any chain of links, the nearest first. Services in
/// `visited` are skipped, and their links are not followed.
///
/// `visit` gets the needed service, the last link of the chain, and the service that has this link.
fn follow_links<'a>(
    state: &'a State,
    first: &'a Service,
    visited: &mut BTreeSet<ServiceId>,
    mut visit: impl FnMut(&'a Service, Link, &'a Service),
) {
    let mut unexamined = VecDeque::from([first]);
    while let Some(owner) = unexamined.pop_front() {
        for (link, needed) in list_links(state, owner) {
            if needed.id != first.id && visited.insert(needed.id) {
                visit(needed, link, owner);
                unexamined.push_back(needed);
            }
        }
    }
}

/// Returns whether a service runs or is about to. A service that has completed or sleeps needs nothing.
fn is_active(state: &State, service: &Service) -> bool {
    // A rollout waits for the dependencies, also if it has no task to replace.
    let is_updating = service.rollout.as_ref().is_some_and(|rollout| rollout.state.is_active());
    (is_updating && !service.spec.mode.is_job())
        || state.activity(service) == Activity::Waking
        || state.tasks_of(service.id).any(|task| task.is_wanted() || task.is_recoverable())
}

/// Returns the services that can sleep and that another service needs now, each with the reason for users.
pub(crate) fn find_needed(state: &State) -> BTreeMap<ServiceId, String> {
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
pub(crate) fn has_users(state: &State, service: &Service) -> bool {
    let mut owners = state.list_affinity_owners(service).filter_map(|id| state.service(id));
    state.dependents_of(&service.name).next().is_some()
        || owners.any(|owner| list_links(state, owner).any(|(_, needed)| needed.id == service.id))
}

/// Returns the services that can sleep and that `service` needs through any chain, the nearest first.
pub(crate) fn list_needed_sleepers<'a>(state: &'a State, service: &'a Service) -> Vec<&'a Service> {
    let mut sleepers = Vec::new();
    follow_links(state, service, &mut BTreeSet::new(), |needed, _, _| {
        if needed.spec.can_sleep() && !state.is_stopped(needed) {
            sleepers.push(needed);
        }
    });
    sleepers
}

/// Returns why the new tasks of a service wait for a needed service that sleeps or wakes. Without sleep, they
/// would have found that service healthy. So they wait until it is, whatever their `depends_on` conditions
/// say.
pub(crate) fn find_wait(state: &State, service: &Service) -> Option<String> {
    // A task that replaces another task does not wait for a waking service, because it would not wait without
    // sleep either. Tasks of jobs always count as first tasks.
    let places_first_tasks = || {
        service.spec.mode.is_job()
            || !state
                .tasks_of(service.id)
                .any(|task| task.node.is_some() && task.desired != DesiredState::Remove)
    };
    let is_awaited = |other: &&Service| match state.activity(other) {
        Activity::Asleep => true,
        Activity::Waking => {
            // A service that was never scaled has not slept. It starts for the first time, so the conditions
            // of `depends_on` decide.
            let has_slept = !other.scaling.changes.is_empty();
            has_slept && !has_failed_task(state, other) && places_first_tasks()
        }
        Activity::Stopped | Activity::Running => false,
    };
    let other = list_needed_sleepers(state, service).into_iter().find(is_awaited)?;
    Some(if other.name.stack == service.name.stack {
        format!("waiting for {} to be healthy", other.name.service)
    } else {
        format!("waiting for {} to be healthy", other.name)
    })
}

/// Returns whether a task has ended by itself since the service woke.
fn has_failed_task(state: &State, service: &Service) -> bool {
    let has_ended = |task: &Task| {
        matches!(task.status.state, TaskState::Failed | TaskState::Rejected | TaskState::Complete)
    };
    state.tasks_of(service.id).any(|task| task.desired != DesiredState::Remove && has_ended(task))
}

/// Returns whether a service must stay awake, because its tasks have not proven to work. Sleep removes the
/// tasks, and would hide a crash loop.
///
/// A task has proven itself when it has run for the `monitor` time of updates. That is required in two cases:
/// a task has failed since the service woke, or the service has not slept since its last change.
pub(crate) fn is_unproven(state: &State, service: &Service, now: Timestamp) -> bool {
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
pub(crate) fn create_wake(service: &Service) -> Option<Command> {
    service.spec.is_asleep().then(|| Command::ScaleByLoad {
        service: service.id,
        version: service.version,
        replicas: 1,
        reason: "a plan needs it".into(),
    })
}

//! Finds the services that a service *needs*: all that it reaches through `depends_on`, a required `near`
//! affinity, or `exec_in`.

use super::State;
use std::collections::{BTreeSet, VecDeque};
use wharf_model::{
    Activity, DesiredState, Distance, Service, ServiceName, Task, TaskState,
    ids::ServiceId,
    planted_bugs::{self, Bug},
};

/// Way in which a service needs another service.
#[derive(Clone, Copy)]
pub(crate) enum Link {
    /// The service lists the other service in `depends_on`.
    Dependency,
    /// A required `near` affinity.
    Neighbour,
    /// `exec_in`: the service runs its command in a container of the other service.
    Command,
}

/// Returns the services that a service needs directly.
pub(crate) fn list_links<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = (Link, &'a Service)> {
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
pub(crate) fn follow_links<'a>(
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

/// Returns the services that can sleep and that `service` needs through any chain, the nearest first.
pub fn list_needed_sleepers<'a>(state: &'a State, service: &'a Service) -> Vec<&'a Service> {
    let mut sleepers = Vec::new();
    follow_links(state, service, &mut BTreeSet::new(), |needed, _, _| {
        if needed.spec.can_sleep() && !state.is_stopped(needed) {
            sleepers.push(needed);
        }
    });
    sleepers
}

/// Returns a needed service that sleeps or wakes. Without sleep, the new tasks of `service` would have found
/// it healthy. So they wait until it is, whatever their `depends_on` conditions say.
pub(super) fn find_awaited_sleeper<'a>(state: &'a State, service: &'a Service) -> Option<&'a Service> {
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
        Activity::Stopped | Activity::Running => planted_bugs::is_active(Bug::SleeperAwaitedInVain),
    };
    list_needed_sleepers(state, service).into_iter().find(is_awaited)
}

/// Returns whether a task has ended by itself since the service woke.
pub(crate) fn has_failed_task(state: &State, service: &Service) -> bool {
    let has_ended = |task: &Task| {
        matches!(task.status.state, TaskState::Failed | TaskState::Rejected | TaskState::Complete)
    };
    state.tasks_of(service.id).any(|task| task.desired != DesiredState::Remove && has_ended(task))
}

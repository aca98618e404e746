//! Decides for how long a task that has to stop may finish the requests of proxies.
//!
//! A task with `network_mode: service:NAME` is a *user* of the network of another task, its *owner*. Proxies
//! reach both at the owner's address.

use super::read_declarations;
use std::{sync::Arc, time::Duration};
use wharf_model::{Service, Task, TaskState};
use wharf_replicated::state::State;
use wharf_routes::labels::Declarations;

/// Time for which a task that has to stop may finish the requests of proxies, unless its labels say
/// otherwise.
const DEFAULT_DRAIN: Duration = Duration::from_secs(30);
/// Default drain time if the service has no other running task. It is short, because new requests wait for
/// the successor meanwhile.
const LAST_TASK_DRAIN: Duration = Duration::from_secs(5);

/// Returns the time for which a task that has to stop may finish the requests of proxies; zero if it has no
/// routes. An owner that stops and its users all get the longest time of their routes.
#[must_use]
pub fn find_drain_time(state: &State, task: &Task) -> Duration {
    let first = find_network_owner(state, task).filter(|owner| !owner.is_wanted()).unwrap_or(task);
    let Some(service) = state.service(first.service) else { return Duration::ZERO };
    let find_default = || {
        let mut tasks = state.tasks_of(task.service);
        let has_other_task = tasks.any(|other| other.is_wanted() && other.status.state == TaskState::Running);
        if has_other_task { DEFAULT_DRAIN } else { LAST_TASK_DRAIN }
    };
    let services = list_users(state, service).into_iter().chain([service]);
    let declared = services.filter_map(|service| read_routes(state, service));
    declared.map(|declared| declared.drain.unwrap_or_else(find_default)).max().unwrap_or_default()
}

/// Returns the task whose network a task uses.
#[must_use]
pub fn find_network_owner<'a>(state: &'a State, task: &Task) -> Option<&'a Task> {
    let owners = &task.allocation.as_ref()?.namespace_owners;
    let name = state.template_of(task)?.container.shared_namespaces.network.as_ref()?;
    state.task(*owners.get(name)?).map(|owner| &**owner)
}

/// Returns whether proxies must send no requests to the address of `owner`, because the user that answers all
/// of them is stopping. The requests then go to other tasks, or wait for the user's successor.
#[must_use]
pub fn must_hold_requests(state: &State, owner: &Task) -> bool {
    let Some(service) = state.service(owner.service) else { return false };
    let mut users = list_users(state, service);
    users.retain(|user| read_routes(state, user).is_some());
    let [user] = users[..] else { return false };
    let is_stopping = |task: &Task| {
        task.status.state == TaskState::Running
            && !task.is_wanted()
            && !task.lost
            && find_network_owner(state, task).is_some_and(|found| found.id == owner.id)
    };
    read_routes(state, service).is_none() && state.tasks_of(user.id).any(|task| is_stopping(task))
}

/// Returns the services that use the network of `owner`. They always depend on it.
fn list_users<'a>(state: &'a State, owner: &Service) -> Vec<&'a Arc<Service>> {
    let uses_network = |user: &&Arc<Service>| {
        user.spec.template.container.shared_namespaces.network.as_deref() == Some(&*owner.name.service)
    };
    state.dependents_of(&owner.name).filter(uses_network).collect()
}

/// Returns the declarations of a service, if its tasks get requests.
fn read_routes(state: &State, service: &Service) -> Option<Declarations> {
    let reads_traefik = !state.proxy_settings().ignores_traefik_labels;
    read_declarations(&service.name.service, &service.spec, reads_traefik).filter(Declarations::gets_requests)
}

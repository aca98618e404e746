//! The chain of waits of a task or a service, from its own wait to the root cause.
//!
//! Each link names a task or a service, and says why it does not get on. Its [`Wait`] leads to the next link.

use std::collections::BTreeSet;

use super::{convert_service, convert_task, service::find_unmet_dependency};
use wharf_model::{Service, Task, TaskState};
use wharf_proto::v1::{self, WaitLink};
use wharf_replicated::{
    access::{Action, Rights, find_service_owner, hide_foreign_names},
    state::{State, Wait},
};

/// Largest number of links that are followed.
const MAX_LINKS: usize = 16;

/// Link of a chain, with what it waits for. The root cause has no `wait`.
struct Link<'a> {
    service: &'a Service,
    name: String,
    reason: String,
    wait: Option<Wait<'a>>,
}

/// Returns the chain of a task; empty if it has a node, and waits for nothing. An admin has no `rights`.
pub(super) fn trace_task(state: &State, task: &Task, rights: Option<&Rights>) -> Vec<WaitLink> {
    let is_waiting = lacks_node(task) || state.find_wait(task).is_some();
    follow(state, if is_waiting { link_task(state, task) } else { None }, rights)
}

/// Returns the chain of a service, or of one of its tasks that wait. `view` is the converted service.
pub(super) fn trace_service(
    state: &State,
    service: &Service,
    view: &v1::Service,
    rights: Option<&Rights>,
) -> Vec<WaitLink> {
    follow(state, link_waiting_service(state, service, view), rights)
}

fn follow<'a>(state: &'a State, mut next: Option<Link<'a>>, rights: Option<&Rights>) -> Vec<WaitLink> {
    let mut chain = Vec::new();
    let mut seen = BTreeSet::new();
    while let Some(Link { service, name, reason, wait }) = next.take() {
        // Even the number of further links would tell something about another stack.
        let owner = find_service_owner(&service.name, &service.spec);
        if rights.is_some_and(|rights| !rights.allows(Action::Read, owner)) {
            break;
        }
        let reason = if !seen.insert((name.clone(), reason.clone())) {
            "closes a cycle: these wait for each other".to_owned()
        } else if chain.len() == MAX_LINKS {
            "the chain continues in its description".to_owned()
        } else {
            next = wait.and_then(|wait| link_awaited(state, wait, service));
            match rights {
                Some(rights) => hide_foreign_names(state, rights, &reason),
                None => reason,
            }
        };
        chain.push(WaitLink { name, reason });
    }
    chain
}

/// Returns the link of what `waiting` waits for, if there is more to say about that.
fn link_awaited<'a>(state: &'a State, wait: Wait<'a>, waiting: &Service) -> Option<Link<'a>> {
    let service: &Service = state.service(wait.awaited_service()?)?;
    // A task of another service that is still wanted goes only when the update of that service gets on.
    if let Wait::PreStart(task) | Wait::Task(task) = wait
        && (service.id == waiting.id || !task.is_wanted())
    {
        return link_task(state, task);
    }
    link_waiting_service(state, service, &convert_service(state, service)).or_else(|| {
        let mut wanted = state.tasks_of(service.id).filter(|task| task.is_wanted());
        link_task(state, wanted.find(|task| task.status.state < TaskState::Running)?)
    })
}

/// Returns the link of a service that waits as a whole, or else that of one of its tasks that wait.
fn link_waiting_service<'a>(state: &'a State, service: &'a Service, view: &v1::Service) -> Option<Link<'a>> {
    let link = |reason: &String, wait: Option<Wait<'a>>| Link {
        service,
        name: view.name.clone(),
        reason: reason.clone(),
        wait,
    };
    if !view.waiting.is_empty() {
        return Some(link(&view.waiting, find_unmet_dependency(state, service)));
    }
    if let Some(reason) = view.unplaced.get(&view.template) {
        return Some(link(reason, state.find_recorded_wait(service, view.template)));
    }
    let mut tasks = state.tasks_of(service.id);
    link_task(state, tasks.find(|task| lacks_node(task) || state.find_task_wait(task).is_some())?)
}

fn link_task<'a>(state: &'a State, task: &'a Task) -> Option<Link<'a>> {
    let service: &Service = state.service(task.service)?;
    let wait = state.find_wait(task);
    let view = convert_task(state, task);
    let reason = match wait {
        // The message of a task without a node also has the progress of its CSI volumes.
        Some(Wait::Node { .. }) | None if !view.message.is_empty() => view.message,
        Some(wait) => wait.describe(state, service),
        None if view.node.is_empty() => "has no node yet".to_owned(),
        None => format!("its state is {} on {}", view.state, view.node),
    };
    Some(Link { service, name: view.name, reason, wait })
}

fn lacks_node(task: &Task) -> bool {
    task.is_wanted() && task.node.is_none()
}

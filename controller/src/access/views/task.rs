//! Tasks, as clients read them, with a message that explains why a task waits or has ended.
//!
//! A task is *recoverable* (`Task::is_recoverable`) if it was lost with its node, but can be kept if that
//! node returns.

use std::{cmp::Reverse, collections::BTreeMap};
use wharf_units::text::escape_value;

use super::{
    Affected, Filter, SortKey, View, brief,
    visibility::{find_owner_by_id, redact_container},
    waits,
};
use crate::core::Core;
use wharf_engine::redact_written_settings;
use wharf_model as model;
use wharf_model::{CONTAINER_NAME_LABEL, DesiredState, Service, Slot, TaskState, ids::TaskId};
use wharf_proto::{convert::check_container_name, v1};
use wharf_replicated::{
    access::{Action, Rights, hide_foreign_names},
    event::Event,
    state::State,
};

impl View for v1::Task {
    fn select(filter: &Filter, _: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        // Only the tasks that the request can select are visited: the tasks with its ids, or the tasks of its
        // services.
        let tasks: Box<dyn Iterator<Item = _>> = match (filter.parse_ids(), &filter.service) {
            (Some(ids), _) => Box::new(ids.into_iter().filter_map(|id| state.task(id))),
            (None, Some(name)) => {
                Box::new(state.service_named(name).into_iter().flat_map(|service| state.tasks_of(service.id)))
            }
            (None, None) => {
                let services =
                    Vec::from_iter(state.services().filter(|service| filter.selects_service(service)));
                Box::new(services.into_iter().flat_map(|service| state.tasks_of(service.id)))
            }
        };
        tasks.filter_map(|task| select_task(filter, state, task))
    }

    fn select_by_id(filter: &Filter, state: &State, id: u64) -> Option<(SortKey, Self)> {
        select_task(filter, state, state.task(TaskId(id))?)
    }

    fn restrict(&mut self, state: &State, rights: &Rights) -> bool {
        let stack = find_owner_by_id(state, &self.service_id);
        if !rights.allows(Action::Read, stack) {
            return false;
        }
        self.message = hide_foreign_names(state, rights, &self.message);
        // Only `listed`, the container's settings for `docker ps`, can contain secret values.
        if let Some(listed) = &mut self.listed
            && !rights.allows(Action::ReadValues, stack)
        {
            let shows_labels = rights.allows_password_labels(stack);
            listed.posted = redact_written_settings(&listed.posted, shows_labels);
            if let Some(container) = &mut listed.spec {
                redact_container(container, shows_labels);
            }
        }
        true
    }

    fn add_affected(event: &Event, state: &State, affected: &mut Affected) {
        match event {
            Event::TaskCreated { service, slot, .. } => {
                affected.ids.extend(state.slot_tasks(*service, *slot).map(|task| task.id.0));
            }
            Event::TaskPending { id }
            | Event::TaskPlaced { id, .. }
            | Event::TaskMoved { id, .. }
            | Event::TaskDesired { id, .. }
            | Event::TaskLost { id, .. }
            | Event::TaskEnded { id, .. }
            | Event::TaskConnected { id, .. }
            | Event::TaskDisconnected { id, .. }
            | Event::TaskRemoved { id } => add_slot(*id, state, affected),
            Event::TaskReported { report } => add_slot(report.task, state, affected),
            // The message of a waiting task has the progress of its volumes.
            Event::CsiVolumeChanged { name, .. } => {
                affected.ids.extend(state.tasks_using_volume(name).map(|task| task.id.0));
            }
            Event::ServiceRenamed { id, .. } => {
                affected.ids.extend(state.tasks_of(*id).map(|task| task.id.0));
            }
            Event::UnplacedExplained { id, .. } => {
                let waiting = state.unplaced_tasks().filter(|task| task.service == *id);
                affected.ids.extend(waiting.map(|task| task.id.0));
            }
            // Clients get the state of a task's node together with the task.
            Event::NodeStateChanged { node, .. } => {
                affected.ids.extend(state.load(*node).tasks.iter().map(|task| task.0));
            }
            // This also covers renamed nodes: a node gets a new name only together with the removal of
            // another node.
            Event::NodeRemoved { .. } => affected.everything = true,
            _ => {}
        }
    }
}

/// Adds a task and the other tasks of its slot, because a change of one task can hide another: an ended task
/// is no longer listed once a newer task replaces it (see `is_current`).
///
/// For a removed task, only its own id is added. That suffices, because the newest tasks of a slot are not
/// removed, so no older task becomes visible again.
fn add_slot(id: TaskId, state: &State, affected: &mut Affected) {
    affected.ids.insert(id.0);
    if let Some(task) = state.task(id) {
        affected.ids.extend(state.slot_tasks(task.service, task.slot).map(|other| other.id.0));
    }
}

/// Converts a task if the filter selects it. A task that is requested by its id is returned even if it is
/// old. A name is shared by all tasks of a slot, so it selects only those that a list would show.
fn select_task(filter: &Filter, state: &State, task: &model::Task) -> Option<(SortKey, v1::Task)> {
    let service = state.service(task.service).filter(|service| filter.selects_service(service))?;
    if !filter.node.is_empty() && !filter.selects_node(state.node(task.node?)?) {
        return None;
    }
    let is_listed = || filter.includes_old_tasks || is_current(state, task);
    let is_selected = if filter.names.is_empty() {
        is_listed()
    } else {
        filter.names.contains(&task.id.to_string())
            || (filter.names.contains(&state.task_name(task)) && is_listed())
    };
    if !is_selected {
        return None;
    }
    let number = match task.slot {
        Slot::Replica(number) => u64::from(number),
        Slot::Node(node) => node.0,
    };
    let key = SortKey { name: service.name.to_string(), number, id: Some(Reverse(task.id.0)) };
    let mut view =
        if filter.is_brief { brief::convert_task(state, service, task) } else { convert_task(state, task) };
    // A chain visits the tasks of several services, which is too much for each task of a list.
    if !filter.is_brief && !filter.names.is_empty() {
        view.waits = waits::trace_task(state, task, filter.rights.as_ref());
    }
    Some((key, view))
}

/// Returns whether a task represents the current state of its slot: it is active, or it ended by itself and
/// no newer task has replaced it.
fn is_current(state: &State, task: &model::Task) -> bool {
    let is_newest = || state.slot_tasks(task.service, task.slot).last().is_none_or(|last| last.id == task.id);
    match task.status.state {
        TaskState::Shutdown => false,
        task_state if task_state.is_final() => is_newest(),
        _ => true,
    }
}

/// Returns whether Docker's API shows a task as a container of Docker Compose. Compose has one container for
/// each replica, and programs rely on that when they search by name or label. So replaced tasks do not count.
pub(super) fn is_compose_container(state: &State, service: &Service, task: &model::Task) -> bool {
    !task.lost && !service.is_standalone() && state.follows_compose(service) && is_current(state, task)
}

/// Returns the `container_name` of a task. Of several replicas, the first has it.
fn find_container_name(service: &Service, task: &model::Task) -> Option<String> {
    let name = service.spec.labels.get(CONTAINER_NAME_LABEL)?;
    let is_first = matches!(task.slot, Slot::Replica(1) | Slot::Node(_));
    (is_first && !service.is_run() && check_container_name(name).is_ok()).then(|| name.clone())
}

/// Converts the part of a task that lists of containers show.
#[must_use]
pub fn summarize_task(state: &State, task: &model::Task) -> v1::Task {
    let node = task.node.and_then(|id| state.node(id));
    let status = &task.status;
    let compose_service =
        state.service(task.service).filter(|service| is_compose_container(state, service, task));
    v1::Task {
        id: task.id.to_string(),
        service_id: task.service.to_string(),
        slot: match task.slot {
            Slot::Replica(number) => number,
            Slot::Node(_) => 0,
        },
        node: node.map(|node| node.name.clone()).unwrap_or_default(),
        node_id: task.node.map(|id| id.to_string()).unwrap_or_default(),
        node_state: node.map(|node| node.status.state.to_string()).unwrap_or_default(),
        template: task.template_version,
        state: status.visible_state().to_string(),
        created: task.created.0,
        since: status.since.0,
        started: status.started.map(|at| at.0),
        exit_code: status.exit.map(|exit| exit.code),
        paused: status.paused,
        ports: status.ports.iter().map(v1::PublishedPort::from).collect(),
        addresses: convert_addresses(state, task),
        container: status.container.as_deref().map(v1::ContainerState::from),
        networks: convert_networks(state, task),
        is_compose_container: compose_service.is_some(),
        container_name: compose_service
            .and_then(|service| find_container_name(service, task))
            .unwrap_or_default(),
        ..v1::Task::default()
    }
}

/// Converts a task with all its fields. `explain_state` chooses its message.
#[must_use]
pub fn convert_task(state: &State, task: &model::Task) -> v1::Task {
    let service = state.service(task.service);
    let status = &task.status;
    v1::Task {
        name: state.task_name(task),
        service: service.map(|service| service.name.to_string()).unwrap_or_default(),
        stack: service.map(|service| service.name.stack.to_string()).unwrap_or_default(),
        image: state.template_of(task).map(|template| template.container.image.clone()).unwrap_or_default(),
        // A task that was lost with its node is shown as one that has to stop, because another task replaces
        // it.
        desired: if task.is_recoverable() { DesiredState::Shutdown } else { task.desired }.to_string(),
        message: explain_state(state, task),
        oom_killed: status.exit.is_some_and(|exit| exit.oom_killed),
        signal: status.exit.and_then(|exit| exit.signal).map(u32::from),
        pid: status.pid,
        unhealthy_start: status.has_unhealthy_start(),
        failed_first_check: status.hindrances.failed_first_check,
        lacks_networks: status.hindrances.lacks_networks,
        failed_pull: status.hindrances.failed_pull,
        ended_with_machine: status.hindrances.ended_with_machine,
        oom_kills: status.hindrances.oom_kills,
        lacks_memory: status.hindrances.lacks_memory,
        hold_until: task.hold_until.map(|at| at.0),
        devices: task.allocation.iter().flat_map(|allocation| allocation.devices.iter().cloned()).collect(),
        device_shares: task
            .allocation
            .iter()
            .flat_map(|allocation| &allocation.shares)
            .map(|(name, share)| (name.clone(), u32::from(*share)))
            .collect(),
        restarts: task.restarts,
        resources: state.template_of(task).map(|template| v1::Resources {
            limits: Some(template.resources.limits.into()),
            pids_limit: template.resources.pids_limit,
            reservations: Some(template.resources.reservations.into()),
        }),
        ..summarize_task(state, task)
    }
}

/// Returns the networks of a standalone container, which clients need even while it does not run. The result
/// is empty for other tasks, which have no `lifecycle`.
fn convert_networks(state: &State, task: &model::Task) -> BTreeMap<String, v1::NetworkUse> {
    let template = state.template_of(task).filter(|template| template.container.lifecycle.is_some());
    let Some(container) = template.map(|template| &template.container) else { return BTreeMap::new() };
    let network_use = |name: &str| {
        let mut used = container.networks.get(name).cloned().unwrap_or_default();
        // `connections` has the networks that the task has joined since its creation (`Some`, with its
        // aliases there) or has left (`None`).
        if let Some(Some(aliases)) = task.connections.get(name) {
            used.aliases.clone_from(aliases);
        }
        used.address = task.fixed_address(container, name);
        let removed = !state.is_network_available(task, name);
        (name.to_owned(), v1::NetworkUse { removed, ..v1::NetworkUse::from(&used) })
    };
    task.network_names(container).map(network_use).collect()
}

/// Returns the task's address in each of its networks.
fn convert_addresses(state: &State, task: &model::Task) -> Vec<v1::TaskAddress> {
    if task.status.addresses.is_empty() {
        return Vec::new();
    }
    let Some(template) = state.template_of(task) else { return Vec::new() };
    let networks = task.network_names(&template.container).filter_map(|name| state.network(name));
    // The task's status identifies networks by their VXLAN id.
    let address = |network: &std::sync::Arc<model::Network>| {
        let (_, address) = task.status.addresses.iter().find(|(vni, _)| *vni == network.vni)?;
        Some(v1::TaskAddress { network: network.name.to_string(), address: address.to_string() })
    };
    networks.filter_map(address).collect()
}

/// Returns the message of a task. The first of these that applies is returned:
///
/// 1. why the task still lacks a CSI volume
/// 2. why it was stopped and what its node has reported, followed by what a user must decide if the task was
///    interrupted and may not start again
/// 3. that its node is down
/// 4. why the scheduler finds no node for it
/// 5. the other task for which it waits
/// 6. the failure of the previous task in its slot, until this task runs
fn explain_state(state: &State, task: &model::Task) -> String {
    if let Some(reason) = wharf_replicated::csi::explain_task(state, task) {
        return reason;
    }
    let end_message = state.explain_end(task, &task.status.message);
    match state.explain_interruption(task) {
        // For a task whose node is down, the decision alone describes the present situation.
        Some(decision) if end_message.is_empty() || task.is_recoverable() => return decision,
        Some(decision) => return format!("{end_message}; {decision}"),
        None if end_message.is_empty() => {}
        None => return end_message,
    }
    if let Some(node) = task.node
        && task.is_recoverable()
    {
        let result = if state.has_no_restarts(task) && !has_successor(state, task) {
            "the program may still run there"
        } else if has_unplaced_successor(state, task) {
            "its successor has no node yet"
        } else {
            "another task replaces this one"
        };
        return format!("node {} is down, and {result}", state.node_name(node));
    }
    if task.node.is_none()
        && task.is_wanted()
        && let Some(reason) =
            state.service(task.service).and_then(|service| service.unplaced.get(&task.template_version))
    {
        // This quotes values, such as a constraint. Clients would clean it like the output of a program.
        return escape_value(reason);
    }
    if let Some(reason) = state.explain_wait(task) {
        return reason;
    }
    // Until a task has reached `Running`, the failure of its predecessor explains its state.
    if task.is_wanted()
        && task.status.state < TaskState::Running
        && let Some(previous) = find_failed_predecessor(state, task)
    {
        let name = if previous.status.hindrances.ended_with_machine {
            "was interrupted"
        } else {
            previous.status.state.name()
        };
        return match previous.status.message.as_ref() {
            "" => format!("the previous task {name}"),
            message => format!("the previous task {name}: {message}"),
        };
    }
    String::new()
}

fn has_successor(state: &State, task: &model::Task) -> bool {
    state.slot_tasks(task.service, task.slot).any(|other| other.id > task.id)
}

fn has_unplaced_successor(state: &State, task: &model::Task) -> bool {
    let mut others = state.slot_tasks(task.service, task.slot);
    others.any(|other| other.id > task.id && other.is_wanted() && other.node.is_none())
}

/// Returns the previous task in this task's slot, if it did not end normally.
fn find_failed_predecessor<'a>(state: &'a State, task: &model::Task) -> Option<&'a model::Task> {
    // A task that has moved during its restart delay has passed the delay on.
    let has_passed_delay =
        |other: &model::Task| task.hold_until.is_some() && other.hold_until == task.hold_until;
    let earlier = state.slot_tasks(task.service, task.slot).filter(|other| other.id < task.id);
    let previous = earlier.filter(|other| !has_passed_delay(other)).last()?;
    let has_failed =
        matches!(previous.status.state, TaskState::Failed | TaskState::Rejected | TaskState::Orphaned);
    has_failed.then_some(&**previous)
}

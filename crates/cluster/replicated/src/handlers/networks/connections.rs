//! Commands that connect tasks to networks and disconnect them. The parameters are the fields of each
//! command, which `command.rs` explains.
//!
//! Each command has a function that returns its `Handler` (see `handlers/rules.rs`). The `Rules` give the
//! feature level that it needs and who may propose it. The final closure derives its events from the state.

use super::{
    check_attachable, check_name, derive_network_removal,
    network_allocator::{NetworkAllocator, check_local_network, is_task_address},
};
use crate::{
    access::{Action, Subject, User, find_service_owner},
    audit::entry_for_task,
    event::Event,
    feasibility::NodeSubnets,
    handlers::rules::{Handler, Rules},
    state::{Absence, Rejection, RejectionKind, State, complete_advice},
};
use std::{net::Ipv4Addr, sync::Arc};
use wharf_model::{
    NetworkMode, Node, RUN_STACK, Service, Task, TaskState, TaskTemplate, ids::TaskId, level::Level,
};

/// Task whose networks can be changed: it runs, or it is a standalone container (one of `docker run`), which
/// may be stopped.
struct ConnectableTask<'a> {
    task: &'a Task,
    /// Name of the task, such as `shop/web.3`.
    name: String,
    node: &'a Node,
    service: &'a Service,
    template: &'a TaskTemplate,
}

impl ConnectableTask<'_> {
    fn is_in(&self, network: &str) -> bool {
        self.task.network_names(&self.template.container).any(|name| name == network)
    }
}

/// Connects a task to a network. Its service gets a virtual IP there and its node a subnet, unless they have
/// one.
pub(crate) fn connect<'a>(
    task: TaskId,
    network: &'a str,
    aliases: &'a [String],
    address: Option<Ipv4Addr>,
) -> Handler<'a> {
    let level = if address.is_some() { Level::FOURTH } else { Level::THIRD };
    let check = move |user: User| {
        user.check_task(Action::Deploy, task)?;
        // For a missing task, the stack of unowned objects is assumed; the command then fails by itself.
        let stack = user
            .find_service(task)
            .map_or(RUN_STACK, |service| find_service_owner(&service.name, &service.spec));
        Subject::Network(network).check_use(user.state, user.rights, stack)
    };
    let audit = move |state: &State| entry_for_task(state, "task.connect", task).with_detail(network);
    Rules::for_users(level, check, audit).with_effects(move |state| {
        // This rejects the reserved network `ingress`.
        check_name(network)?;
        let connectable = find_connectable_task(state, task)?;
        let ConnectableTask { name, node, service, template, .. } = &connectable;
        let Some(existing) = state.network(network) else {
            let words = ["network", "create", network, "--attachable"];
            let words = complete_advice(state.level(), &words);
            return Err(RejectionKind::UnknownNetwork.advise_as(state.level(), [words], |[command]| {
                let message = format!("there is no network {network}; to create it: {command}");
                Rejection::NotFound(Absence::new(message, "network", network))
            }));
        };
        // A network that was created at a node's Docker socket accepts only containers that were created
        // there.
        check_local_network(state, &service.name, network)?;
        if connectable.is_in(network) {
            return Err(Rejection::Conflict(format!("task {name} is already in network {network}")));
        }
        // All services of the stack that declares the network may join it.
        if existing.stack.as_ref() != Some(&service.name.stack) {
            check_attachable(existing)?;
        }
        if template.container.network_mode != NetworkMode::Bridge {
            return Err(Rejection::Precondition(format!(
                "task {name} has network_mode host or none, and cannot join networks"
            )));
        }
        // In a bridge network, the node itself assigns the addresses of the range for tasks. Only addresses
        // outside of that range are reserved in the state.
        let reserved_address = address.filter(|address| !is_task_address(existing, *address));
        if let Some(address) = reserved_address && !service.is_standalone() {
            return Err(Rejection::Invalid(format!(
                "task {name} cannot have {address} in network {network} ({}): only bridge networks support fixed addresses of \
                 single tasks, in the first half of their subnet",
                existing.subnet
            )));
        }
        let mut node_subnets = NodeSubnets::new(state, state.networks_by_name());
        let mut checked = node_subnets.check_network(network, node, &state.load(node.id));
        if checked.is_ok()
            && let Some(address) = address
        {
            checked = node_subnets.check_fixed_address(network, address, node);
        }
        checked.map_err(|reason| {
            Rejection::Precondition(format!("task {name} cannot join network {network} on its node: {reason}"))
        })?;
        let mut allocator = NetworkAllocator::new(state);
        if let Some(address) = reserved_address {
            allocator.reserve_address(service.id, &service.name, &service.spec, existing, address)?;
        }
        allocator.add_service_to(service.id, &service.name, network)?;
        let mut events = allocator.events;
        events.extend(node_subnets.assign_subnet(network, node.id));
        let network = existing.name.clone();
        let names = aliases.to_vec();
        events.push(Event::TaskConnected { id: task, network, names, address });
        Ok(events)
    })
}

/// Disconnects a task from a network. Its service leaves the network too, if it no longer needs it.
pub(crate) fn disconnect(task: TaskId, network: &str) -> Handler<'_> {
    let check = move |user: User| user.check_task(Action::Deploy, task);
    let audit = move |state: &State| entry_for_task(state, "task.disconnect", task).with_detail(network);
    Rules::for_users(Level::THIRD, check, audit).with_effects(move |state| {
        check_name(network)?;
        let connected = find_connectable_task(state, task)?;
        if !connected.is_in(network) {
            return Err(Rejection::not_found(format!("task {} is not in network {network}", connected.name)));
        }
        let Some(existing) = state.network(network) else {
            // The network was removed while the container of the task was stopped.
            return Ok(vec![Event::TaskDisconnected { id: task, network: network.into() }]);
        };
        let mut events = vec![Event::TaskDisconnected { id: task, network: existing.name.clone() }];
        let service = connected.service;
        let declares_network =
            |template: &TaskTemplate| template.container.network_names().any(|name| name == network);
        let is_in_network = |other: &Arc<Task>| {
            let template = state.template_of(other);
            template
                .is_some_and(|template| other.network_names(&template.container).any(|name| name == network))
        };
        let mut others = state.tasks_of(service.id).filter(|other| other.id != task && !other.is_final());
        let mut templates = service.templates.values().map(|template| &*template.spec);
        // The service loses its address with its last task in the network, unless one of its templates needs
        // the network.
        if !templates.any(declares_network) && !others.any(is_in_network) {
            if existing.removing && existing.services.keys().all(|id| *id == service.id) {
                // The removal of the network was waiting for its last service.
                events.extend(derive_network_removal(existing));
            } else {
                events.push(Event::NetworkLeft { name: existing.name.clone(), service: service.id });
            }
        }
        Ok(events)
    })
}

fn find_connectable_task(state: &State, id: TaskId) -> Result<ConnectableTask<'_>, Rejection> {
    let missing = || Rejection::missing("task", id);
    let task = state.task(id).ok_or_else(missing)?;
    let service = state.service(task.service).ok_or_else(missing)?;
    let template = state.template_of(task).ok_or_else(missing)?;
    let name = state.task_name(task);
    // A stopped standalone container joins the network at its next start.
    let can_join =
        service.is_standalone() || matches!(task.status.state, TaskState::Starting | TaskState::Running);
    let is_connectable = can_join && task.is_wanted() && !service.removing;
    match task.node.and_then(|node| state.node(node)) {
        Some(node) if is_connectable => Ok(ConnectableTask { task, name, node, service, template }),
        _ => Err(Rejection::Precondition(format!(
            "task {name} is not running ({}); only running tasks can join and leave networks",
            task.status.state
        ))),
    }
}

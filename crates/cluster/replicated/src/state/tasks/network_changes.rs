//! Applies the events that a task joined or left a network after its creation.

use crate::state::{State, domain::get_mut};
use std::{net::Ipv4Addr, sync::Arc};
use wharf_model::{Task, ids::TaskId};

/// Records that a task has joined a network. `names` are the names that only this task has there, and
/// `address` is its fixed address.
pub(super) fn connect(
    state: &mut State,
    id: TaskId,
    network: &Arc<str>,
    names: &[String],
    address: Option<Ipv4Addr>,
) {
    let Some(task) = set_connection(state, id, network, Some(names.to_vec())) else { return };
    match address {
        Some(address) => task.fixed_addresses.insert(network.clone(), address),
        None => task.fixed_addresses.remove(network),
    };
}

/// Records that a task has left a network.
pub(super) fn disconnect(state: &mut State, id: TaskId, network: &Arc<str>) {
    // A task's addresses are stored with the VXLAN id (VNI) of their network.
    let vni = state.network(network).map(|network| network.vni);
    let Some(task) = set_connection(state, id, network, /* names */ None) else { return };
    task.fixed_addresses.remove(network);
    // If the task joins the network again, it gets another address.
    task.status.addresses.retain(|(other, _)| Some(*other) != vni);
    task.kept_addresses.retain(|(other, _)| Some(*other) != vni);
}

/// Stores the names of a task in a network, or `None` if the task has left it. Updates the load of the task's
/// node. Returns the task, if it still exists.
fn set_connection<'a>(
    state: &'a mut State,
    id: TaskId,
    network: &Arc<str>,
    names: Option<Vec<String>>,
) -> Option<&'a mut Task> {
    let task = state.tasks.get(&id)?.clone();
    let template = state.template_of(&task)?.clone();
    let was_connected = task.network_names(&template.container).any(|name| *name == **network);
    let is_connected = names.is_some();
    // The load does not contain tasks that have ended.
    if let Some(load) = task.node.and_then(|node| state.loads.get_mut(&node))
        && load.tasks.contains(&id)
    {
        // The load counts the tasks in each network: subtract the old membership, and add the new one.
        load.change_networks(was_connected.then_some(&**network), is_connected.then_some(&**network));
    }
    let task = get_mut(&mut state.tasks, &id)?;
    // `None` is stored too, because the task's template may contain the network.
    task.connections.insert(network.clone(), names);
    Some(task)
}

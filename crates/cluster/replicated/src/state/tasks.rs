//! Applies the events about tasks (`events`), and rebuilds their indexes from a snapshot.

pub(crate) mod events;
mod network_changes;
pub(crate) mod standalone;

use super::{NodeLoad, State};
use std::sync::Arc;
use wharf_model::{DesiredState, Task};

/// Restores a task and its entries in the indexes. Its service must have been restored before.
pub(super) fn restore(state: &mut State, task: Arc<Task>) {
    state.slots.insert((task.service, task.slot, task.id));
    if task.lost {
        state.lost_tasks.insert(task.id);
    }
    if task.node.is_none() && task.is_wanted() {
        state.unplaced_tasks.entry((task.service, task.template_version)).or_default().insert(task.id);
    }
    if let Some(node) = task.node
        && !task.is_final()
        && let Some(template) = state.template_of(&task).cloned()
    {
        state.add_device_needs(&template);
        let load: &mut NodeLoad = state.loads.entry(node).or_default();
        load.add_task(task.id, task.service, &template);
        load.assign_devices(task.id, task.allocation.as_ref());
        // `add_task` counts the task in the networks of its template. It may have left or joined some since.
        if !task.connections.is_empty() {
            load.change_networks(template.container.network_names(), task.network_names(&template.container));
        }
        // A task with the desired state `Shutdown` or `Remove` occupies its node until it has ended.
        if task.desired > DesiredState::Running {
            load.mark_stopping(task.id, task.service);
        }
    }
    let id = task.id;
    state.tasks.insert(id, task);
    // A standalone container occupies its ports only while it runs.
    standalone::update_ports(state, id);
}

//! Sends the rules of the ports of databases again when the cluster's machines change, because only these may
//! connect.

use super::DispatcherState;
use wharf_replicated::{event::Event, state::State};

impl DispatcherState {
    pub(super) fn observe_machine_addresses(&mut self, state: &State, event: &Event) {
        if !matches!(
            event,
            Event::NodeRegistered { .. }
                | Event::NodeDescribed { .. }
                | Event::NodeRemoved { .. }
                | Event::ControllerRecorded { .. }
                | Event::ControllerRemoved { .. }
        ) {
            return;
        }
        let addresses = state.list_machine_addresses();
        if addresses == self.machine_addresses {
            return;
        }
        self.machine_addresses = addresses;
        for service in
            state.services().filter(|service| !service.spec.list_unlimited_database_ports().is_empty())
        {
            self.change_networks(|networks, mut notify| networks.notify_service(service.id, &mut notify));
            self.mark_tasks_changed(state, service.id);
        }
    }
}

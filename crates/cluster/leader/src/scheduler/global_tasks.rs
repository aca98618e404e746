//! Keeps room for the tasks of global services that the orchestrator has yet to create. The return of a node,
//! or the end of a task, wakes the scheduler too, and waiting replicas would take that room.

use super::{
    cluster_view::ClusterView,
    group::{Group, Turn},
};
use crate::orchestrator::list_unfilled_nodes;
use wharf_model::{Mode, PortMode, Reservation, Service, Slot, ids::TaskId};
use wharf_replicated::{feasibility::Candidate, state::State};

/// Global services whose room is not reserved yet, each with its priority. The most important one is last.
pub(super) struct AwaitedTasks<'a> {
    services: Vec<(i32, &'a Service)>,
}

impl<'a> AwaitedTasks<'a> {
    pub(super) fn new(state: &'a State) -> Self {
        let global = state.services().filter(|service| {
            service.spec.mode == Mode::Global
                && !service.removing
                && service.stop.is_none()
                && needs_capacity(service)
        });
        let mut services = Vec::from_iter(global.map(|service| (state.find_priority(service), &**service)));
        services.sort_by_key(|(priority, _)| *priority);
        AwaitedTasks { services }
    }

    /// Reserves the room of the missing tasks that would be placed before `group`.
    pub(super) fn reserve_before(&mut self, group: &Group<'_>, view: &mut ClusterView<'_>) {
        let comes_first = |priority: i32| {
            priority > group.precedence || (priority == group.precedence && group.turn == Turn::Other)
        };
        while let Some((_, service)) = self.services.pop_if(|(priority, _)| comes_first(*priority)) {
            // One counter numbers services and tasks, so no real task has this id.
            let task = TaskId(service.id.0);
            for node in list_unfilled_nodes(group.state, service) {
                let template = &service.spec.template;
                let candidate = Candidate { template, service: service.id, slot: Slot::Node(node) };
                view.reserve_for_future_task(node, task, candidate);
            }
        }
    }
}

fn needs_capacity(service: &Service) -> bool {
    let template = &service.spec.template;
    template.resources.reservations != Reservation::default()
        || !template.container.devices.requests.is_empty()
        || template.container.ports.iter().any(|port| port.mode == PortMode::Host)
}

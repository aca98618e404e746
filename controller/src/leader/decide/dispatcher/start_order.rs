//! Tells agents which dependencies their tasks wait for after a reboot, and notices when that may have
//! changed. Only the tasks in this index are examined again, so other times cost nothing.

use std::collections::{BTreeMap, BTreeSet};

use wharf_leader::orchestrator::{follows_outage, list_awaited_services, plan_start_without_controllers};
use wharf_model::{
    ServiceName, Task, TaskState,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_proto::v1::{AwaitedService, RebootPlan};
use wharf_replicated::{event::Event, state::State};

/// Returns the services that have to run on the node of a task before it starts.
pub(super) fn list_awaited(state: &State, task: &Task) -> Vec<AwaitedService> {
    encode_awaited(list_awaited_services(state, task))
}

/// Returns the permission to start a task after a reboot without controllers, if its node has that.
pub(super) fn create_reboot_plan(state: &State, task: &Task) -> Option<RebootPlan> {
    Some(RebootPlan { dependencies: encode_awaited(plan_start_without_controllers(state, task)?) })
}

/// Returns whether the cluster has one node and one controller, on one machine: they then have the same name.
pub(super) fn is_single_server(state: &State) -> bool {
    let (mut nodes, mut controllers) = (state.nodes(), state.controllers());
    match (nodes.next(), controllers.next()) {
        (Some(node), Some(controller)) => {
            *node.name == *controller.name && nodes.next().is_none() && controllers.next().is_none()
        }
        _ => false,
    }
}

fn encode_awaited(awaited: BTreeMap<ServiceName, bool>) -> Vec<AwaitedService> {
    let awaited = awaited.into_iter();
    awaited.map(|(name, needs_health)| AwaitedService { name: name.to_string(), needs_health }).collect()
}

/// Tasks that follow a reboot and have not started, by their stacks.
#[derive(Debug, Default)]
pub(super) struct WaitingTasks(BTreeMap<String, BTreeSet<TaskId>>);

impl WaitingTasks {
    pub(super) fn from_state(state: &State) -> Self {
        let mut waiting = WaitingTasks::default();
        for task in state.tasks() {
            waiting.add(state, task);
        }
        waiting
    }

    /// Adds a task if it follows a reboot.
    fn add(&mut self, state: &State, task: &Task) {
        if follows_outage(state, task)
            && let Some(service) = state.service(task.service)
        {
            self.0.entry(service.name.stack.to_string()).or_default().insert(task.id);
        }
    }

    /// Returns the tasks that may wait for other services after an event, with their nodes.
    pub(super) fn apply_event(&mut self, state: &State, event: &Event) -> Vec<(NodeId, TaskId)> {
        let find_service = |id: TaskId| state.task(id).map(|task| task.service);
        let service = match event {
            Event::TaskPlaced { id, .. } => {
                if let Some(task) = state.task(*id) {
                    self.add(state, task);
                }
                find_service(*id)
            }
            Event::TaskReported { report } if report.state >= TaskState::Starting => {
                // The successor may have its node before the end of its predecessor is known.
                if report.hindrances.ended_with_machine
                    && let Some(ended) = state.task(report.task)
                {
                    state.slot_tasks(ended.service, ended.slot).for_each(|task| self.add(state, task));
                }
                find_service(report.task)
            }
            Event::TaskDesired { id, .. } | Event::TaskEnded { id, .. } => find_service(*id),
            Event::ServiceUpdated { id, .. }
            | Event::ServiceScaled { id, .. }
            | Event::ServiceSwitched { id, .. }
            | Event::ServiceRemoving { id, .. } => Some(*id),
            Event::NodeStateChanged { .. } => {
                let stacks = Vec::from_iter(self.0.keys().cloned());
                return stacks.iter().flat_map(|stack| self.list_in_stack(state, stack)).collect();
            }
            _ => None,
        };
        service.map(|id| self.list_beside(state, id)).unwrap_or_default()
    }

    /// Returns the waiting tasks in the stack of a service.
    fn list_beside(&mut self, state: &State, service: ServiceId) -> Vec<(NodeId, TaskId)> {
        state.service(service).map(|found| self.list_in_stack(state, &found.name.stack)).unwrap_or_default()
    }

    /// Returns the waiting tasks of a stack, and forgets those that have started or must stop.
    fn list_in_stack(&mut self, state: &State, stack: &str) -> Vec<(NodeId, TaskId)> {
        let Some(tasks) = self.0.get_mut(stack) else { return Vec::new() };
        tasks.retain(|id| state.task(*id).is_some_and(|task| task.is_wanted() && !task.status.has_started()));
        let listed = tasks.iter().filter_map(|id| Some((state.task(*id)?.node?, *id))).collect();
        if tasks.is_empty() {
            self.0.remove(stack);
        }
        listed
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixture::Fixture;
    use super::*;
    use wharf_model::NodeDescription;
    use wharf_replicated::command::Command;

    #[test]
    fn only_the_only_node_may_start_tasks_after_a_reboot_by_itself() {
        let mut fixture = Fixture::new();
        let id = fixture.place();
        let has_plan = |state: &State| create_reboot_plan(state, state.task(id).unwrap()).is_some();
        assert!(has_plan(&fixture.state));
        let description = NodeDescription { hostname: "other".to_owned(), ..Default::default() };
        fixture.execute(Command::RegisterNode { description });
        assert!(!has_plan(&fixture.state) && !is_single_server(&fixture.state));
    }
}

//! Finds the service or task that a user names in a request, for example with `wharf logs NAME`.

use std::sync::Arc;

use tonic::Status;
use wharf_proto::missing_error;

use wharf_model::{
    RUN_STACK, Task, TaskState,
    ids::{ServiceId, TaskId},
};
use wharf_replicated::{
    access::{Action, Rights, find_service_owner},
    state::State,
};

/// Service or task that a user names in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServiceOrTask {
    /// All tasks of a service, including the tasks that start later.
    Service(ServiceId),
    /// Single task.
    Task(TaskId),
}

impl ServiceOrTask {
    /// Returns what `text` names: the full name of a service (`shop/web`), or the name (`shop/web.1`) or id
    /// of a task. All tasks of a slot have the same name, which stands for the slot's running task, or else
    /// for its newest task.
    pub(in crate::api::control) fn find(state: &State, text: &str) -> Result<Self, Status> {
        let service = text.parse().ok().and_then(|name| state.service_named(&name));
        if let Some(service) = service {
            return Ok(ServiceOrTask::Service(service.id));
        }
        let tasks = find_tasks(state, text);
        let named = tasks.iter().max_by_key(|task| (task.is_wanted() && has_container(task), task.id));
        named.map(|task| ServiceOrTask::Task(task.id)).ok_or_else(|| missing_error("service or task", text))
    }

    /// Checks that a client may take an action in the stack that owns this service or task.
    pub(in crate::api::control) fn check(
        self,
        state: &State,
        rights: &Rights,
        action: Action,
    ) -> Result<(), Status> {
        let service = match self {
            ServiceOrTask::Service(id) => state.service(id),
            ServiceOrTask::Task(id) => state.task(id).and_then(|task| state.service(task.service)),
        };
        let stack = service.map_or(RUN_STACK, |service| find_service_owner(&service.name, &service.spec));
        rights.check(action, stack).map_err(crate::access::refuse)
    }
}

/// Returns the tasks with this name, or the task with this id, oldest first.
pub(super) fn find_tasks<'a>(state: &'a State, text: &str) -> Vec<&'a Arc<Task>> {
    // The name of a task is the name of its service, a dot and the slot. Try every dot, because both parts
    // can contain dots: the slot of a global service is the name of the node.
    let named = text.rmatch_indices('.').find_map(|(dot, _)| {
        let service = state.service_named(&text.split_at(dot).0.parse().ok()?)?;
        let tasks: Vec<_> = state.tasks_of(service.id).filter(|task| state.task_name(task) == text).collect();
        (!tasks.is_empty()).then_some(tasks)
    });
    named.unwrap_or_else(|| text.parse().ok().and_then(|id| state.task(id)).into_iter().collect())
}

/// Returns whether clients can interact with a task: its container runs. In the state `Starting`, the
/// container runs but is not known to be healthy yet. A standalone container may also be stopped: its node
/// knows what is possible then.
pub(super) fn has_container(task: &Task) -> bool {
    task.node.is_some() && matches!(task.status.state, TaskState::Starting | TaskState::Running)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::base::test_commands::{apply_shop, create_task, execute};
    use wharf_model::{DesiredState, Mode, NodeDescription, NodeState, ServiceSpec, Slot, ids::Timestamp};
    use wharf_replicated::command::{Command, NewTask, TaskReport};

    fn report(state: &mut State, task: TaskId, reached: TaskState) {
        let report = TaskReport {
            task,
            node: state.task(task).unwrap().node.unwrap(),
            state: reached,
            at: Timestamp(1),
            ..TaskReport::default()
        };
        execute(state, Command::ReportTasks { reports: vec![report] });
    }

    /// Returns a state in which the update of `shop/web` has failed, the previous task of its only slot,
    /// which still runs, and the newer task, which has failed.
    pub(in crate::api::control) fn create_slot_with_failed_task() -> (State, TaskId, TaskId) {
        let mut state = State::default();
        execute(&mut state, Command::RegisterNode { description: NodeDescription::default() });
        let node = state.nodes().next().unwrap().id;
        execute(&mut state, Command::SetNodeStates { nodes: vec![(node, NodeState::Ready, String::new())] });
        execute(&mut state, apply_shop([("web", ServiceSpec::default())]));
        let mut add_task = |reached: TaskState| {
            let service = state.services().next().unwrap();
            let (service, template_version) = (service.id, service.template_version);
            let slot = Slot::Replica(1);
            let desired = DesiredState::Running;
            let task = NewTask { service, slot, template_version, desired, hold_until: None };
            execute(&mut state, Command::CreateTasks { tasks: vec![task] });
            let id = state.slot_tasks(service, slot).last().unwrap().id;
            execute(&mut state, Command::PlaceTasks { placements: vec![(id, node)] });
            report(&mut state, id, reached);
            execute(&mut state, Command::RestartService { service: "shop/web".parse().unwrap() });
            id
        };
        let running = add_task(TaskState::Running);
        let failed = add_task(TaskState::Failed);
        (state, running, failed)
    }

    #[test]
    fn the_name_of_a_slot_means_its_running_task() {
        let (mut state, running, failed) = create_slot_with_failed_task();
        assert!(failed > running);
        let find = |state: &State, text: &str| ServiceOrTask::find(state, text).unwrap();
        assert_eq!(find(&state, "shop/web.1"), ServiceOrTask::Task(running));
        assert_eq!(find(&state, &failed.to_string()), ServiceOrTask::Task(failed));
        // Once it stops, the name means the task that follows.
        execute(&mut state, Command::SetDesired { tasks: vec![(running, DesiredState::Shutdown)] });
        assert_eq!(find(&state, "shop/web.1"), ServiceOrTask::Task(failed));
    }

    #[test]
    fn tasks_are_found_although_their_names_contain_several_dots() {
        let mut state = State::default();
        let hostname = "a1.example.com".to_owned();
        let description = NodeDescription { hostname, ..NodeDescription::default() };
        execute(&mut state, Command::RegisterNode { description });
        let node = state.nodes().next().unwrap().id;
        let services = [
            ("agent", ServiceSpec { mode: Mode::Global, ..ServiceSpec::default() }),
            ("my.app", ServiceSpec::default()),
            // This service has no tasks, but its name is the beginning of the name of a task of `agent`.
            ("agent.a1", ServiceSpec::default()),
        ];
        execute(&mut state, apply_shop(services));
        for (service, slot, task_name) in [
            ("shop/agent", Slot::Node(node), "shop/agent.a1.example.com"),
            ("shop/my.app", Slot::Replica(1), "shop/my.app.1"),
        ] {
            let service = state.service_named(&service.parse().unwrap()).unwrap().id;
            execute(&mut state, create_task(service, slot));
            let created = state.slot_tasks(service, slot).next().unwrap().id;
            assert_eq!(
                ServiceOrTask::find(&state, task_name).unwrap(),
                ServiceOrTask::Task(created),
                "{task_name}"
            );
        }
        assert!(
            ServiceOrTask::find(&state, "shop/agent.a1")
                .is_ok_and(|found| matches!(found, ServiceOrTask::Service(_)))
        );
        ServiceOrTask::find(&state, "shop/agent.a2.example.com").unwrap_err();
    }
}

//! Finds the running task for an interaction, such as `exec` or `cp`.

use tonic::Status;

use super::super::{
    service_or_task::{ServiceOrTask, find_tasks, has_container},
    task_start,
};
use crate::core::Core;
use wharf_cluster::{
    ids::{NodeId, TaskId},
    model::{Activity, Task, TaskState},
    state::State,
};
use wharf_proto::missing_error;
use wharf_proto::v1::interaction::What;

/// Task or node with which a client interacts.
#[derive(Clone, Debug)]
pub(super) struct InteractionTarget {
    /// `None` for an action on the node itself.
    pub(super) task: Option<TaskId>,
    pub(super) node: NodeId,
    /// The node's name.
    pub(super) node_name: String,
}

/// Returns whether an interaction waits for a task whose container has not started yet. Other interactions
/// with such a task fail at once.
pub(super) fn waits_for_start(what: &What) -> bool {
    matches!(
        what,
        What::Exec(_)
            | What::Attach(_)
            | What::Connect(_)
            | What::CopyOut(_)
            | What::CopyIn(_)
            | What::StatPath(_)
            | What::Start(_)
            | What::Stop(_)
            | What::Wait(_)
            | What::Checkpoint(_)
    )
}

/// Returns whether an interaction starts the program of a standalone container.
pub(super) fn starts_container(what: &What) -> bool {
    match what {
        What::Start(_) => true,
        What::Stop(stop) => stop.restart,
        What::Checkpoint(request) => {
            matches!(request.action, Some(wharf_proto::v1::checkpoint_action::Action::Start(_)))
        }
        _ => false,
    }
}

/// Fails if another service publishes the same port as a container, and one of the two publishes it on every
/// node, or if another running container has its fixed address. The container's node cannot check this,
/// because it only knows its own ports and addresses.
pub(super) fn check_start(state: &State, target: &InteractionTarget) -> Result<(), Status> {
    let task = target.task.and_then(|id| state.task(id));
    let Some(service) = task.and_then(|task| state.service(task.service)) else { return Ok(()) };
    // Clients of Docker look for these words.
    state
        .check_ports(service)
        .map_err(|conflict| Status::failed_precondition(format!("port is already allocated: {conflict}")))?;
    state
        .check_fixed_addresses(service)
        .map_err(|conflict| Status::failed_precondition(format!("Address already in use: {conflict}")))
}

/// Waits until a task that matches `text` is running. Returns at once unless such a task is about to start.
pub(super) async fn wait_for_start(core: &Core, text: &str) {
    let must_wait = |state: &State| match ServiceOrTask::find(state, text) {
        Ok(ServiceOrTask::Task(id)) => state.task(id).is_some_and(|task| task_start::is_starting(task)),
        Ok(ServiceOrTask::Service(id)) => {
            let is_running = state.tasks_of(id).any(|task| task.is_wanted() && has_container(task));
            !is_running && state.tasks_of(id).any(|task| task_start::is_starting(task))
        }
        Err(_) => false,
    };
    task_start::wait_while(core, |state| must_wait(state) && explain_unplaced(state, text).is_none()).await;
}

/// Returns why the scheduler finds no node for the service that `text` names, or for the service of the named
/// task. Returns `None` for the service of `wharf run`, whose clients wait until it has a node.
fn explain_unplaced(state: &State, text: &str) -> Option<String> {
    let id = match ServiceOrTask::find(state, text).ok()? {
        ServiceOrTask::Service(id) => id,
        ServiceOrTask::Task(id) => state.task(id).filter(|task| task.node.is_none())?.service,
    };
    let service = state.service(id).filter(|service| !service.is_run())?;
    if state.tasks_of(id).any(|task| task.node.is_some() && task_start::is_starting(task)) {
        return None;
    }
    wharf_cluster::sleep::explain_missing_node(state, service)
}

/// Returns the running task that matches `text`. If `text` names a service, this is its running task with the
/// lowest slot.
pub(super) fn find(state: &State, text: &str) -> Result<InteractionTarget, Status> {
    let advise = |command: String| {
        explain_unplaced(state, text).unwrap_or_else(|| format!("to see why, run: {command}"))
    };
    let task = match ServiceOrTask::find(state, text)? {
        ServiceOrTask::Task(id) => {
            let found = state.task(id).ok_or_else(|| missing_error("task", text))?;
            // A name means the newest task of its slot. That task may have no container yet because its
            // predecessor is still stopping. The predecessor is used then.
            let stopping =
                || find_tasks(state, text).into_iter().rfind(|task| has_container(task) && !task.lost);
            if has_container(found) { found } else { stopping().unwrap_or(found) }
        }
        ServiceOrTask::Service(id) => {
            let running = state.tasks_of(id).filter(|task| has_container(task));
            // A task that stops, or was lost with its node, is chosen only if no other task runs.
            let running = running.min_by_key(|task| (!task.is_wanted(), task.slot, task.id));
            running.ok_or_else(|| {
                Status::failed_precondition(match state.service(id).map(|service| state.activity(service)) {
                    Some(Activity::Asleep) => {
                        format!("service {text} is asleep; a request wakes it, and so does wharf exec")
                    }
                    _ => format!(
                        "no task of service {text} is running; {}",
                        advise(format!("wharf get tasks --service {text} --all"))
                    ),
                })
            })?
        }
    };
    let name = state.task_name(task);
    let reason = &task.status.message;
    // The task of a standalone container outlives the container's program. It only ends if the container
    // cannot be created, or if it is lost with its node.
    if task.is_final() && is_standalone(state, task) && !reason.is_empty() {
        let problem =
            if task.status.state == TaskState::Orphaned { "was lost" } else { "could not be created" };
        return Err(Status::failed_precondition(format!("container {name} {problem}: {reason}")));
    }
    if let Some(node) = task.node
        && has_container(task)
    {
        return Ok(InteractionTarget { task: Some(task.id), node, node_name: state.node_name(node) });
    }
    Err(Status::failed_precondition(format!(
        "task {name} is not running, its state is {}; {}",
        task.status.state,
        advise(format!("wharf describe task {name}"))
    )))
}

fn is_standalone(state: &State, task: &Task) -> bool {
    state.service(task.service).is_some_and(|service| service.is_standalone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::control::service_or_task::tests::create_slot_with_failed_task;
    use crate::base::test_commands::execute;
    use wharf_cluster::{
        command::Command,
        level::Level,
        model::{DesiredState, Lifecycle, Mode, NodeDescription, NodeState, Run, ServiceSpec},
        state::Reply,
    };

    #[test]
    fn clients_interact_with_the_running_task_of_a_slot() {
        let (mut state, running, failed) = create_slot_with_failed_task();
        let find = |state: &State, text: &str| find(state, text).map(|target| target.task);
        assert_eq!(find(&state, "shop/web.1").unwrap(), Some(running));
        assert!(find(&state, &failed.to_string()).is_err());
        // This also holds while it stops, for example to kill it.
        execute(&mut state, Command::SetDesired { tasks: vec![(running, DesiredState::Shutdown)] });
        for name in ["shop/web.1", "shop/web"] {
            assert_eq!(find(&state, name).unwrap(), Some(running));
        }
    }

    #[test]
    fn the_container_of_a_removed_node_is_lost() {
        let mut state = State::default();
        let mut execute = |command| execute(&mut state, command);
        execute(Command::RaiseLevel { to: Level::NEWEST });
        let description = NodeDescription { hostname: "a1".to_owned(), ..NodeDescription::default() };
        let Reply::Node(node) = execute(Command::RegisterNode { description }) else { panic!("no node") };
        execute(Command::SetNodeStates { nodes: vec![(node, NodeState::Ready, String::new())] });
        let mut spec = ServiceSpec {
            mode: Mode::ReplicatedJob { completions: 1, concurrent: 1 },
            run: Some(Run::default()),
            ..ServiceSpec::default()
        };
        spec.template.container.lifecycle = Some(Lifecycle::default());
        execute(Command::Run { name: "web".to_owned(), spec: spec.into(), node: Some(node) });
        execute(Command::RemoveNode { node, force: true });
        let error = find(&state, "run/web.1").expect_err("the container is lost");
        assert_eq!(error.message(), "container run/web.1 was lost: node a1 was removed");
    }
}

//! Finds the running task for an interaction, such as `exec` or `cp`.
//!
//! The client gives a `target_name`: the name or id of a service or of a task. A task *has a container*
//! (`has_container`) if it has a node and is in the state `Starting` or `Running`. Only such a task can be
//! the target.

use std::{sync::Arc, time::Duration};

use tonic::Status;

use super::super::{
    service_or_task::{ServiceOrTask, find_tasks, has_container},
    task_start,
};
use crate::core::Core;
use wharf_model::{
    Activity, Task, TaskState,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_proto::missing_error;
use wharf_proto::v1::interaction::What;
use wharf_replicated::state::{State, Wait};
use wharf_units::CommandLine;

/// Longest wait for the dependencies of a target. The client must get the reason before its own time limit.
const DEPENDENCY_TIMEOUT: Duration = Duration::from_secs(10);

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
            | What::Tool(_)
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

/// Checks that the standalone container `target` can start without a conflict with other nodes. Its own node
/// cannot check this, because a node only knows its own ports and addresses. Fails if:
///
/// * another service publishes the same port, and one of the two publishes it on every node
/// * another running container has the same fixed IP address
pub(super) fn check_start(state: &State, target: &InteractionTarget) -> Result<(), Status> {
    let task = target.task.and_then(|id| state.task(id));
    let Some(service) = task.and_then(|task| state.service(task.service)) else { return Ok(()) };
    // The messages begin like Docker's messages, because Docker's clients search for these words.
    state
        .check_ports(service)
        .map_err(|conflict| Status::failed_precondition(format!("port is already allocated: {conflict}")))?;
    state
        .check_fixed_addresses(service)
        .map_err(|conflict| Status::failed_precondition(format!("Address already in use: {conflict}")))
}

/// Waits while the target is about to start. Does not wait for a task for which the scheduler finds no node,
/// or whose data is missing, and only briefly for its dependencies.
pub(super) async fn wait_for_start(core: &Core, target_name: &str) {
    let is_waiting =
        |state: &State| is_about_to_start(state, target_name) && explain_wait(state, target_name).is_none();
    if tokio::time::timeout(DEPENDENCY_TIMEOUT, task_start::wait_while(core, is_waiting)).await.is_err() {
        task_start::wait_while(core, |state| {
            is_waiting(state) && explain_dependency(state, target_name).is_none()
        })
        .await;
    }
}

/// Returns the text for the service of `depends_on` that the target waits for, if there is one.
fn explain_dependency(state: &State, target_name: &str) -> Option<String> {
    let task = match ServiceOrTask::find(state, target_name).ok()? {
        ServiceOrTask::Service(id) => {
            state.tasks_of(id).filter(|task| task.is_wanted()).max_by_key(|task| task.node.is_some())?
        }
        ServiceOrTask::Task(id) => state.task(id)?,
    };
    // The clients of a single container keep waiting.
    let service = state.service(task.service).filter(|service| !service.is_run())?;
    let wait = state.find_wait(task)?;
    matches!(wait, Wait::Dependency(..) | Wait::MissingService(_)).then(|| wait.describe(state, service))
}

/// Returns whether the named task is about to start. For a service, returns whether one of its tasks is about
/// to start, while none of those that should run has a container yet.
fn is_about_to_start(state: &State, target_name: &str) -> bool {
    match ServiceOrTask::find(state, target_name) {
        Ok(ServiceOrTask::Task(id)) => state.task(id).is_some_and(|task| task_start::is_starting(task)),
        Ok(ServiceOrTask::Service(id)) => {
            let is_running = state.tasks_of(id).any(|task| task.is_wanted() && has_container(task));
            !is_running && state.tasks_of(id).any(|task| task_start::is_starting(task))
        }
        Err(_) => false,
    }
}

/// Returns why the scheduler finds no node for the target's service, or `None` if the lack of a node is not a
/// reason to give up.
fn explain_unplaced(state: &State, target_name: &str) -> Option<String> {
    let service_id = match ServiceOrTask::find(state, target_name).ok()? {
        ServiceOrTask::Service(id) => id,
        ServiceOrTask::Task(id) => {
            let task = state.task(id)?;
            if task.node.is_some() {
                return None;
            }
            task.service
        }
    };
    let service = state.service(service_id)?;
    // The clients of a single container, as of `wharf run`, keep waiting until it has a node.
    if service.is_run() {
        return None;
    }
    // Some tasks may lack a node, but one has a node and will start there.
    if state.tasks_of(service_id).any(|task| task.node.is_some() && task_start::is_starting(task)) {
        return None;
    }
    wharf_replicated::sleep::explain_missing_node(state, service)
}

/// Returns why the target is not going to start by itself: it finds no node, or its data is missing.
fn explain_wait(state: &State, target_name: &str) -> Option<String> {
    explain_unplaced(state, target_name).or_else(|| {
        let mut tasks = match ServiceOrTask::find(state, target_name).ok()? {
            ServiceOrTask::Service(id) => Vec::from_iter(state.tasks_of(id)),
            ServiceOrTask::Task(id) => Vec::from_iter(state.task(id)),
        };
        tasks.retain(|task| task.is_wanted());
        let first = tasks.first()?;
        tasks.iter().all(|task| state.waits_for_data(task)).then(|| first.status.message.to_string())
    })
}

/// Returns the end of an error about a target that does not run: why it waits, or else the `command` that
/// shows the cause.
fn advise(state: &State, target_name: &str, command: &CommandLine) -> String {
    explain_wait(state, target_name)
        .or_else(|| explain_dependency(state, target_name))
        .unwrap_or_else(|| format!("to see why, run: {command}"))
}

/// Returns the task to use if the client has named the task `id`.
///
/// During a replacement, a task's name stands for the newest task of its slot. That task may have no
/// container yet, because its predecessor is still stopping. The predecessor is used then.
fn choose_task_of_slot<'a>(state: &'a State, id: TaskId, target_name: &str) -> Result<&'a Arc<Task>, Status> {
    let named_task = state.task(id).ok_or_else(|| missing_error("task", target_name))?;
    if has_container(named_task) {
        return Ok(named_task);
    }
    // `find_tasks` returns the tasks with this name, oldest first.
    let predecessor =
        find_tasks(state, target_name).into_iter().rfind(|task| has_container(task) && !task.lost);
    Ok(predecessor.unwrap_or(named_task))
}

/// Returns the task with the lowest slot among a service's tasks that have a container. A task that has to
/// stop, or was lost with its node, is chosen only if no other task runs.
fn choose_task_of_service<'a>(
    state: &'a State,
    id: ServiceId,
    target_name: &str,
) -> Result<&'a Arc<Task>, Status> {
    let running = state.tasks_of(id).filter(|task| has_container(task));
    if let Some(task) = running.min_by_key(|task| (!task.is_wanted(), task.slot, task.id)) {
        return Ok(task);
    }
    if let Some(service) = state.service(id).filter(|service| service.stop.is_some()) {
        let name = &service.name;
        return Err(Status::failed_precondition(format!(
            "service {name} is stopped; to start it: wharf start {name}"
        )));
    }
    let is_asleep = state.service(id).is_some_and(|service| state.activity(service) == Activity::Asleep);
    Err(Status::failed_precondition(if is_asleep {
        format!("service {target_name} is asleep; a request wakes it, and so does wharf exec")
    } else {
        let advice = advise(
            state,
            target_name,
            &CommandLine::wharf(["get", "tasks", "--service", target_name, "--all"]),
        );
        format!("no task of service {target_name} is running; {advice}")
    }))
}

/// Returns the task that handles an interaction with `target_name`, and its node. Fails, with advice for the
/// user, if that task has no container.
pub(super) fn find(state: &State, target_name: &str) -> Result<InteractionTarget, Status> {
    let task = match ServiceOrTask::find(state, target_name)? {
        ServiceOrTask::Task(id) => choose_task_of_slot(state, id, target_name)?,
        ServiceOrTask::Service(id) => choose_task_of_service(state, id, target_name)?,
    };
    let name = state.task_name(task);
    let reason = &task.status.message;
    // The task of a standalone container outlives the container's program. So if the task has ended, the
    // container was either lost with its node, or could not be created.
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
        advise(state, target_name, &CommandLine::wharf(["describe", "task", name.as_str()]))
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
    use wharf_model::{
        DesiredState, Lifecycle, Mode, NodeDescription, NodeState, Run, ServiceSpec, level::Level,
    };
    use wharf_replicated::{command::Command, state::Reply};

    #[test]
    fn clients_interact_with_the_running_task_of_a_slot() {
        let (mut state, running, failed) = create_slot_with_failed_task();
        let find = |state: &State, target_name: &str| find(state, target_name).map(|target| target.task);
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

//! Restarts single tasks: stops or removes each one, so that the orchestrator replaces it. Tasks that would
//! get no replacement are rejected. These include standalone containers, which keep their task; clients ask
//! the container's node to restart it instead.

use std::collections::BTreeSet;

use tonic::Status;

use super::{service_or_task::ServiceOrTask, stacks::check_full_disks};
use crate::access::{
    Call,
    write_request::{Lookup, look_up, write},
};
use wharf_leader::scheduler::check_successor_placement;
use wharf_model::{DesiredState, Service, ids::TaskId};
use wharf_proto::v1::{RestartTasksRequest, WriteResponse};
use wharf_proto::{attach_advice, missing_error};
use wharf_replicated::{command::Command, state::State};
use wharf_units::CommandLine;

/// Largest number of tasks in one request.
const MAX_TASKS: usize = 1000;

pub(super) async fn restart_tasks(
    call: &Call,
    request: RestartTasksRequest,
) -> Result<WriteResponse, Status> {
    if request.tasks.is_empty() || request.tasks.len() > MAX_TASKS {
        return Err(Status::invalid_argument(format!("tasks: must name 1 to {MAX_TASKS}")));
    }
    let find = |state: &State| {
        let tasks = request.tasks.iter().map(|text| find_replaceable_task(state, text));
        choose_command(state, tasks.collect::<Result<Vec<_>, _>>()?)
    };
    let command = match look_up(call, &request.request_id, find)? {
        Lookup::Found(command) => command,
        Lookup::AlreadyExecuted(response) => return Ok(response),
    };
    if let Command::RestartService { service } = &command {
        check_full_disks(call, &command, std::slice::from_ref(service))?;
    }
    write(call, &request.request_id, command).await
}

/// Returns the command that restarts tasks. A replaced secret or config reaches only a whole service, so the
/// restart of all its tasks becomes that of the service.
fn choose_command(state: &State, tasks: Vec<(TaskId, DesiredState)>) -> Result<Command, Status> {
    let ids = BTreeSet::from_iter(tasks.iter().map(|(id, _)| *id));
    let services = BTreeSet::from_iter(ids.iter().filter_map(|id| Some(state.task(*id)?.service)));
    let outdated = services
        .iter()
        .filter_map(|id| state.service(*id))
        .find(|service| !service.spec.mode.is_job() && !state.list_replaced_files(service).is_empty());
    let Some(service) = outdated else { return Ok(Command::SetDesired { tasks }) };
    let name = &service.name;
    if state.find_whole_restart(&ids).is_some() {
        return Ok(Command::RestartService { service: name.clone() });
    }
    Err(Status::failed_precondition(format!(
        "a secret or config of {name} was replaced, and a single task would keep the earlier value; to \
         restart all its tasks with the new one: wharf restart {name}"
    )))
}

/// Rejects a standalone container, which gets no other task. Its node restarts it, at the request of a
/// client.
pub(super) fn check_not_a_container(service: &Service) -> Result<(), Status> {
    if !service.is_standalone() {
        return Ok(());
    }
    let name = &service.name;
    Err(Status::failed_precondition(format!(
        "{name} is a container of `docker run`, which has no tasks to replace: restart it with wharf restart {name} (older \
         versions of wharf cannot), or with docker restart {}",
        name.service
    )))
}

/// Returns the task with this name or id, and the desired state that makes the orchestrator replace it. Fails
/// if no other task would replace it.
fn find_replaceable_task(state: &State, text: &str) -> Result<(TaskId, DesiredState), Status> {
    let ServiceOrTask::Task(id) = ServiceOrTask::find(state, text)? else {
        return Err(Status::invalid_argument(format!("{text} is a service; name one of its tasks")));
    };
    let task = state.task(id).ok_or_else(|| missing_error("task", text))?;
    let name = state.task_name(task);
    // An interrupted task was lost or stopped, and its restart policy allows no further attempt. Its slot
    // waits for the user's decision, which this request is. So such a task can be restarted although it no
    // longer should run.
    let is_interrupted = state.is_interrupted(task);
    if !task.is_wanted() && !is_interrupted {
        return Err(Status::failed_precondition(format!(
            "task {name} has ended or is ending; to see its replacement, run: wharf get tasks"
        )));
    }
    let service = state.service(task.service);
    if let Some(service) = service {
        check_not_a_container(service)?;
    }
    if service.is_some_and(|service| service.is_run()) {
        let run = name.rsplit_once('.').map_or(name.as_str(), |(service, _)| service);
        let command = CommandLine::wharf(["rm", "service", run]);
        let message = format!(
            "{name} was started by `wharf run` and cannot be restarted: delete it with its files ({command}) and run it again"
        );
        return Err(attach_advice(Status::failed_precondition(message), &[command]));
    }
    check_successor_placement(state, task).map_err(|reason| {
        Status::failed_precondition(format!(
            "task {name} was not restarted, because there is no node for its replacement ({reason})"
        ))
    })?;
    // The orchestrator leaves a slot empty while it holds the record of an interrupted task, or of a job's
    // last attempt. Such a record must be removed, and not only stopped, so that the slot gets a new task.
    let is_job = state.service(task.service).is_some_and(|service| service.spec.mode.is_job());
    let must_be_removed = is_interrupted || (is_job && state.is_last_attempt(task));
    Ok((id, if must_be_removed { DesiredState::Remove } else { DesiredState::Shutdown }))
}

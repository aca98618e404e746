//! `wharf move` and `wharf node drain --live`: move running tasks to other nodes.
//!
//! A live move keeps the task's processes and their memory. With `restart`, the task is stopped instead, and
//! a successor starts on the new node. An empty `to` lets the cluster choose the node.

use crate::{
    cli::Move,
    client::{Api, Client, into_services, into_tasks, list_request, request_id},
    commands::{
        confirm, move_progress,
        stacks::follow::{self, Scope},
    },
    failure::{Failure, Result},
    names::{self, ResolvedName},
    output::{advise_wharf, print_line},
};
use std::{
    io::{IsTerminal, stdin},
    time::Duration,
};
use tonic::{Code, Status};
use wharf_proto::v1::{GetRequest, Kind, MoveTaskRequest, Task, service_spec::Mode};

/// Moves a task with its memory. If that is not possible, offers to restart it on the new node.
///
/// # Errors
/// If the task was not moved.
pub(crate) async fn move_task(client: &Client, args: Move, wait_timeout: Duration) -> Result<()> {
    let task = find_task(client, &args.target).await?;
    let name = &task.name;
    let to = args.to.unwrap_or_default();
    if !args.restart {
        let refusal = match request_move(client, &task, &to, /* restart */ false).await? {
            Ok(()) => return print_new_node(client, &task).await,
            Err(refusal) => refusal,
        };
        // This code means that the task cannot move live. Only then is a restart worth offering.
        if refusal.code() != Code::FailedPrecondition || !can_restart(client, &task, &to).await? {
            return Err(refusal.into());
        }
        if to.is_empty() || !stdin().is_terminal() {
            let to = if to.is_empty() { "NODE" } else { &to };
            let offer = format!(
                "to stop and start it instead: {}",
                advise_wharf(["move", name, "--to", to, "--restart"])
            );
            return Err(Failure::failed(format!("{}; {offer}", refusal.message())));
        }
        eprintln!("{}", refusal.message());
        confirm(&format!("Stop {name}, and start it on {to} instead?"), /* yes */ false).await?;
    }
    let services = vec![task.service.clone()];
    let before = follow::record_state_of_services(client, &services).await?;
    request_move(client, &task, &to, /* restart */ true).await??;
    follow::wait_until_running(client, &Scope::Services(services), &before, wait_timeout).await
}

/// Moves the running tasks of a node one after the other, and says why the others stay. Tasks of global
/// services are left out.
///
/// # Errors
/// If the cluster cannot be reached.
pub(in crate::commands) async fn move_all_from(client: &Client, node: &str) -> Result<()> {
    let request = GetRequest { node: node.to_owned(), ..list_request(Kind::Task) };
    let tasks = into_tasks(client.get(&request).await?);
    // The tasks of global services have slot 0.
    for task in tasks.iter().filter(|task| task.is_starting_or_running() && task.slot != 0) {
        match request_move(client, task, "", /* restart */ false).await? {
            Ok(()) => print_new_node(client, task).await?,
            Err(refusal) => eprintln!("{}", refusal.message()),
        }
    }
    Ok(())
}

/// Returns the running task with this name, or the only one of the service with this name.
async fn find_task(client: &Client, target: &str) -> Result<Task> {
    let mut tasks = Vec::new();
    for named in names::resolve(client, &[target.to_owned()]).await? {
        let request = match named {
            ResolvedName::Task(name) => GetRequest { names: vec![name], ..list_request(Kind::Task) },
            ResolvedName::Service(service) => GetRequest { service, ..list_request(Kind::Task) },
            ResolvedName::Stack(stack) => GetRequest { stack, ..list_request(Kind::Task) },
        };
        tasks
            .extend(into_tasks(client.get(&request).await?).into_iter().filter(Task::is_starting_or_running));
    }
    match tasks.pop() {
        None => Err(Failure::failed(format!(
            "{target} is not running; for the reason, use: {}",
            advise_wharf(["get", "tasks", target, "--all"])
        ))),
        Some(task) if tasks.is_empty() => Ok(task),
        Some(task) => Err(Failure::usage(format!(
            "{target} has several running tasks: name one, such as {}",
            task.name
        ))),
    }
}

/// Returns whether the cluster could start a successor of a task on the node `to`: that must be another node,
/// and the service must be replicated.
async fn can_restart(client: &Client, task: &Task, to: &str) -> Result<bool> {
    let request = GetRequest { names: vec![task.service.clone()], ..list_request(Kind::Service) };
    let mut specs = into_services(client.get(&request).await?).into_iter().filter_map(|service| service.spec);
    Ok(task.node != to
        && task.node_id != to
        && specs.any(|spec| matches!(spec.mode, Some(Mode::Replicated(_)))))
}

/// Requests a move and shows its progress. The inner error is the reason why the task was not moved.
pub(in crate::commands) async fn request_move(
    client: &Client,
    task: &Task,
    to: &str,
    restart: bool,
) -> Result<std::result::Result<(), Status>> {
    let request =
        MoveTaskRequest { request_id: request_id(), task: task.id.clone(), to: to.to_owned(), restart };
    let progress =
        client.write(request, |mut api: Api, request| async move { api.move_task(request).await }).await?;
    let name = &task.name;
    Ok(move_progress::follow(progress, &format!("task {name}"), &advise_wharf(["get", "tasks", name])).await)
}

async fn print_new_node(client: &Client, task: &Task) -> Result<()> {
    let request = GetRequest { names: vec![task.id.clone()], all: true, ..list_request(Kind::Task) };
    let moved = into_tasks(client.get(&request).await?);
    moved.iter().try_for_each(|moved| print_line(&format!("task {} is now on {}", moved.name, moved.node)))
}

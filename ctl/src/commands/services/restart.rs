//! `wharf restart`: replaces tasks by new ones of the same version, and restarts standalone containers
//! (created by `docker run`), which keep their tasks.

use crate::{
    cli::Restart,
    client::{Client, into_services, into_tasks, list_request, request_id},
    failure::{Failure, Result},
    interact::open_session,
    names::{self, ResolvedName},
    output::{advise_wharf, print_line},
    steps::{
        follow::{self, Scope},
        stacks::plan::show_operation,
    },
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;
use wharf_model::RUN_STACK;
use wharf_proto::v1::{
    GetRequest, Interaction, Kind, Operation, RestartTasksRequest, Service, StopContainer, interaction::What,
};

/// Replaces single tasks, and the tasks of services. Waits until the new tasks run. A standalone container
/// is stopped and started again by its node.
///
/// # Errors
/// If a task or service does not exist, or a new task does not run.
pub(crate) async fn restart(client: &Client, args: Restart, wait_timeout: Duration) -> Result<()> {
    let mut single_tasks = Vec::new();
    let mut services = Vec::new();
    // The name of a stack stands for its services, except for jobs that run by schedule or on request.
    // Otherwise the restart of a stack would start its nightly jobs.
    let is_restarted = |service: &Service| !service.has_runs();
    for named in names::resolve_services_and_tasks(client, &args.targets, is_restarted).await? {
        match named {
            ResolvedName::Service(name) => services.push(name),
            // Stacks do not occur, because they were replaced by their services.
            ResolvedName::Stack(name) | ResolvedName::Task(name) => single_tasks.push(name),
        }
    }
    // The named services, and the services of the named tasks.
    let mut affected: BTreeSet<String> = services.iter().cloned().collect();
    let mut tasks = Vec::new();
    if !single_tasks.is_empty() {
        let request = GetRequest { names: single_tasks.clone(), all: true, ..list_request(Kind::Task) };
        tasks = into_tasks(client.get(&request).await?);
        affected.extend(tasks.iter().map(|task| task.service.clone()));
    }
    // Standalone containers are restarted by their nodes, so they are taken out of the requests to the
    // leader.
    let containers = select_containers(client, &affected).await?;
    services.retain(|service| !containers.contains(service));
    let is_container_task = |name: &String| {
        tasks
            .iter()
            .any(|task| (task.name == *name || task.id == *name) && containers.contains(&task.service))
    };
    single_tasks.retain(|name| !is_container_task(name));
    // With a replaced secret, the restart of all its tasks is that of the service, which has a plan.
    tasks.retain(|task| !containers.contains(&task.service));
    if let Some(task) = tasks.first() {
        let restarted_tasks = tasks.iter().map(|task| task.id.clone()).collect();
        let plan = client.try_plan_operation(Operation { restarted_tasks, ..Operation::default() }).await?;
        if plan.is_some_and(|plan| !plan.changes.is_empty()) {
            single_tasks.clear();
            if !services.contains(&task.service) {
                services.push(task.service.clone());
            }
        }
    }
    let operation = Operation { restarted: services.clone(), ..Operation::default() };
    show_operation(client, operation, args.dry_run, args.accept_loss).await?;
    if args.dry_run {
        let mut others = single_tasks.iter().chain(&containers);
        return others.try_for_each(|name| print_line(&format!("{name} would restart")));
    }

    // The services whose new tasks are awaited. The wait ignores the failures that `before` records.
    let followed: Vec<String> =
        affected.into_iter().filter(|service| !containers.contains(service)).collect();
    let before = follow::record_state_of_services(client, &followed).await?;
    client.restart_services_with(&services, args.accept_loss).await?;
    if !single_tasks.is_empty() {
        let request = RestartTasksRequest { request_id: request_id(), tasks: single_tasks };
        client.write(request, async |mut api, request| api.restart_tasks(request).await).await?;
    }
    for container in containers {
        let restarted = timeout(wait_timeout, restart_container(client, &container)).await;
        restarted.map_err(|_| {
            Failure::failed(format!(
                "container {container} has not restarted after {}; to see its state, use: {}",
                humantime::format_duration(wait_timeout),
                advise_wharf(["describe", "service", &container])
            ))
        })??;
        print_line(&format!("container {container} restarted"))?;
    }
    if args.detach || followed.is_empty() {
        return Ok(());
    }
    follow::wait_until_running(client, &Scope::Services(followed), &before, wait_timeout).await
}

/// Returns the services that are standalone containers. The cluster keeps each of them as a service in the
/// stack `run`.
async fn select_containers(client: &Client, services: &BTreeSet<String>) -> Result<BTreeSet<String>> {
    let is_in_run_stack =
        |service: &String| service.split_once('/').is_some_and(|(stack, _)| stack == RUN_STACK);
    if !services.iter().any(is_in_run_stack) {
        return Ok(BTreeSet::new());
    }
    let request = GetRequest { stack: RUN_STACK.to_owned(), ..list_request(Kind::Service) };
    let candidates = into_services(client.get(&request).await?);
    let containers = candidates.into_iter().filter(is_container).map(|service| service.name);
    Ok(containers.filter(|name| services.contains(name)).collect())
}

/// Returns whether a service is a standalone container. Only their specs have the field `lifecycle`.
fn is_container(service: &Service) -> bool {
    let template = service.spec.as_ref().and_then(|spec| spec.template.as_ref());
    template.and_then(|template| template.container.as_ref()).is_some_and(|spec| spec.lifecycle.is_some())
}

/// Restarts the program of a standalone container, and waits until it runs.
async fn restart_container(client: &Client, service: &str) -> Result<()> {
    let what = What::Stop(StopContainer { restart: true, ..StopContainer::default() });
    let mut session =
        open_session(client, Interaction { target: service.to_owned(), what: Some(what) }).await?;
    // If the program cannot be started, the session ends with an error.
    while session.next_frame().await?.is_some() {}
    Ok(())
}

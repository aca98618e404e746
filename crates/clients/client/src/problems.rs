//! Reads the list of problems. If no leader provides it, this client derives the most important problems from
//! the objects that it can read.

use std::time::{Duration, UNIX_EPOCH};

use wharf_model::{
    RUN_STACK,
    ids::{Timestamp, to_millis},
};
use wharf_problems::{
    describe_lost_leader, find_backup_problem, find_ended_server, find_node_problem, find_service_problem,
    list_at_once, select_problems, select_suspects,
};
use wharf_proto::v1::{
    Controller, Event, GetRequest, Kind, ListProblemsRequest, Node, Problem, Problems, Service, Task, Volume,
    problem_api_client::ProblemApiClient,
};
use wharf_replicated::access::Rights;

use crate::{Client, ErrorKind, MAX_MESSAGE_BYTES, Result, objects::list_request};

/// Longest wait for a leader. An election takes less.
const LEADER_TIMEOUT: Duration = Duration::from_secs(8);
/// Largest number of suspects: services that look unhealthy, and whose tasks are therefore read.
const MAX_SUSPECTS: usize = 50;

/// Returns the problems of one stack with their causes. If `stack` is empty, returns all problems that the
/// caller may see.
///
/// # Errors
/// As [`Client::call`]. Without a leader, only admins get a list.
pub async fn list_problems(client: &Client, stack: &str) -> Result<Problems> {
    let call = client.call_service(|transport| async move {
        let mut api = ProblemApiClient::new(transport).max_decoding_message_size(MAX_MESSAGE_BYTES);
        api.list_problems(ListProblemsRequest { stack: stack.to_owned(), past: false }).await
    });
    match tokio::time::timeout(LEADER_TIMEOUT, call).await {
        Ok(Ok(problems)) => Ok(problems),
        Ok(Err(error)) if error.kind != ErrorKind::Unreachable => Err(error),
        _ => derive_problems(client, stack).await,
    }
}

/// Derives the list of problems from the objects of any controller, which may be stale.
async fn derive_problems(client: &Client, stack: &str) -> Result<Problems> {
    let request_for = |kind| GetRequest { stale: true, ..list_request(kind) };
    let controllers: Vec<Controller> = client.list(&request_for(Kind::Controller)).await?;
    // `list_at_once` sorts the problems, and links each to its cause.
    let all_problems = list_at_once(&find_problems(client, request_for).await?);
    // The controllers return only objects that the caller may read. So this step uses the rights of an admin,
    // and only filters by stack.
    let mut problems = select_problems(&all_problems, &Rights::ADMIN, stack);
    if controllers.iter().all(|controller| controller.role != "leader") {
        problems.insert(0, describe_lost_leader());
    }
    let incomplete = "no leader has answered, so this is what one controller last knew";
    Ok(Problems { problems, incomplete: incomplete.to_owned(), ..Problems::default() })
}

/// Returns the problems of nodes, services and backups. `request_for` creates the request for all objects of
/// a kind.
async fn find_problems(client: &Client, request_for: impl Fn(Kind) -> GetRequest) -> Result<Vec<Problem>> {
    let nodes: Vec<Node> = client.list(&request_for(Kind::Node)).await?;
    let volumes: Vec<Volume> = client.list(&request_for(Kind::Volume)).await?;
    let services: Vec<Service> = client.list(&request_for(Kind::Service)).await?;
    let events: Vec<Event> = client.list(&request_for(Kind::Event)).await?;
    let now = Timestamp(to_millis(UNIX_EPOCH.elapsed().unwrap_or_default()));
    // Not all tasks of the cluster are read: only the tasks of one-off containers (`wharf run`) and of
    // suspects.
    let mut tasks: Vec<Task> =
        client.list(&GetRequest { stack: RUN_STACK.to_owned(), ..request_for(Kind::Task) }).await?;
    for suspect in select_suspects(&services, &events, now).into_iter().take(MAX_SUSPECTS) {
        match client
            .list::<Task>(&GetRequest { service: suspect.name.clone(), all: true, ..request_for(Kind::Task) })
            .await
        {
            // The service can have been removed in the meantime.
            Err(error) if error.kind == ErrorKind::NotFound => {}
            listed => tasks.extend(listed?),
        }
    }
    // Sorted tasks allow a binary search for the tasks of each service.
    tasks.sort_by(|one, other| one.service.cmp(&other.service));
    // Routes and backup schedules are not examined here.
    let has_route = false;
    let is_backup_overdue = false;
    let find_problem_of_service = |service: &Service| {
        let start = tasks.partition_point(|task| task.service < service.name);
        let end = tasks.partition_point(|task| task.service <= service.name);
        let service_tasks = &tasks[start..end];
        find_service_problem(service, service_tasks, now)
            .or_else(|| find_ended_server(service, service_tasks, has_route))
    };
    let of_volumes = volumes.iter().filter_map(|volume| find_backup_problem(volume, is_backup_overdue, now));
    Ok(nodes
        .iter()
        .filter_map(find_node_problem)
        .chain(services.iter().filter_map(find_problem_of_service))
        .chain(of_volumes)
        .collect())
}

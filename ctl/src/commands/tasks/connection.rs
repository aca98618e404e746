//! `wharf doctor TASK HOST:PORT`: finds out why a task cannot reach a port. This file collects the facts with
//! the user's own rights, so they contain nothing of other stacks. `verdict` draws the conclusions.

mod published;
mod verdict;

use crate::{
    cli::Doctor,
    client::{Client, into_networks, into_services, into_tasks, list_request},
    failure::{FAILED, Failure, Result},
    interact::open_new_session,
    names,
    output::print_line,
};
use published::PublishedPort;
use verdict::{Destination, Facts, Listeners};
use wharf_proto::v1::{
    ConnectionProbe, ContainerSpec, GetRequest, Interaction, Kind, ProbedConnection, Service, Task,
    interaction::What, server_frame::Frame,
};

/// Largest number of the destination's tasks whose listeners are read.
const MAX_EXAMINED_TASKS: usize = 8;

/// Connection that a user asks about.
pub(crate) struct Question {
    /// Service or task that opens it.
    source: String,
    host: String,
    port: u16,
}

/// Returns the connection that the arguments name, or `None` if they name machines. A destination of ssh has
/// a port only as a URL.
///
/// # Errors
/// If they name a task, but no valid port.
pub(crate) fn parse_question(args: &Doctor) -> Result<Option<Question>> {
    let is_task = |word: &String| word.contains('/') && !word.contains(':');
    if let [source, destination] = &args.machines[..]
        && !source.contains([':', '@'])
        && !destination.contains(['/', '@'])
        && let Some((host, port)) = destination.rsplit_once(':')
        && (host.starts_with('[') || !host.contains(':'))
        && let Ok(port) = port.parse()
        && !host.trim_matches(['[', ']']).is_empty()
    {
        if args.archive.is_some() {
            return Err(Failure::usage(
                "--archive is for the cluster and its machines, not for a connection",
            ));
        }
        let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
        return Ok(Some(Question { source: source.clone(), host, port }));
    }
    if args.machines.iter().any(is_task) {
        return Err(Failure::usage(
            "after a service or task, name one host with its TCP port, as in: wharf doctor shop/web db:5432",
        ));
    }
    Ok(None)
}

/// Prints the checks of a connection, and the cause if it fails.
///
/// # Errors
/// If the connection fails, or the user may not enter the task.
pub(crate) async fn diagnose(client: &Client, question: &Question) -> Result<()> {
    let target = names::resolve_service_or_task(client, &question.source).await?;
    let (name, attempt) = probe(client, target, &question.host, question.port).await?;
    let named = GetRequest { names: vec![name.clone()], ..list_request(Kind::Task) };
    let found = into_tasks(client.get(&named).await?).into_iter().max_by_key(Task::is_up);
    let task = found.ok_or_else(|| Failure::missing("task", &name))?;
    let services = into_services(client.get(&list_request(Kind::Service)).await?);
    let networks = into_networks(client.get(&list_request(Kind::Network)).await?);
    let service = services.iter().find(|service| service.name == task.service);
    let destination = match verdict::find_destination(&services, &task, &question.host) {
        Some(service) => Some(examine(client, service, question.port).await?),
        None => None,
    };
    let published = PublishedPort::find(client, &services, &task, &attempt, question.port.into()).await?;
    let facts = Facts {
        task: &task,
        service,
        host: &question.host,
        port: question.port,
        networks: &networks,
        attempt: &attempt,
        destination,
        published,
    };
    for (check, result) in facts.list_checks() {
        print_line(&format!("{check:<9} {result}"))?;
    }
    let Some(problem) = facts.find_problem() else { return Ok(()) };
    print_line(&format!("problem: {problem}"))?;
    Err(Failure::exit(FAILED.into()))
}

/// Returns the running tasks of a service, with their listeners.
async fn examine<'a>(client: &Client, service: &'a Service, port: u16) -> Result<Destination<'a>> {
    let request = GetRequest { service: service.name.clone(), ..list_request(Kind::Task) };
    let mut tasks = into_tasks(client.get(&request).await?);
    let lost = tasks.iter().find(|task| task.is_out_of_reach()).cloned();
    tasks.retain(Task::is_up);
    let reads = tasks.iter().take(MAX_EXAMINED_TASKS).map(|task| async move {
        let listeners = match probe(client, task.id.clone(), /* host */ "", port).await {
            Ok((_, probed)) => {
                Listeners::Known(probed.listeners.iter().filter_map(|text| text.parse().ok()).collect())
            }
            Err(failure) => Listeners::Unknown(failure.message),
        };
        (task.name.clone(), listeners)
    });
    let listeners = futures::future::join_all(reads).await;
    Ok(Destination { service, tasks, lost, listeners })
}

/// Returns the name of the task that `target` stands for, and what its node has found.
async fn probe(client: &Client, target: String, host: &str, port: u16) -> Result<(String, ProbedConnection)> {
    let what = Some(What::Probe(ConnectionProbe { host: host.to_owned(), port: port.into() }));
    let mut session = open_new_session(client, Interaction { target, what }, "doctor TASK HOST:PORT").await?;
    let name = session.task_name().unwrap_or_default().to_owned();
    while let Some(frame) = session.next_frame().await? {
        if let Frame::Probed(probed) = frame {
            return Ok((name, probed));
        }
    }
    Err(Failure::failed(format!("the node of {name} has sent no result; try again")))
}

fn find_container(service: &Service) -> Option<&ContainerSpec> {
    service.spec.as_ref()?.template.as_ref()?.container.as_ref()
}

fn join<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let texts: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if texts.is_empty() { "none".to_owned() } else { texts.join(", ") }
}

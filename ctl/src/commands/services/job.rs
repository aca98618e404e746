//! `wharf job`: starts and cancels runs of jobs. A run is one numbered execution of a job, with values for
//! the job's parameters. Runs wait in a queue until they can start.

use crate::{
    cli::JobCommand,
    client::{Client, list_request, request_id},
    failure::{Failure, Result},
    names,
    output::{advise_wharf, print_line},
    watch::{Update, Watch},
};
use futures::StreamExt;
use std::{pin::pin, time::Duration};
use wharf_model::{ExecutionState, Values};
use wharf_proto::v1::{CancelRunsRequest, GetRequest, JobRun, Kind, Service, StartRunRequest, object};
use wharf_units::text::clean_message_line;

/// Runs a subcommand. A queue can be long, so only a given `timeout` limits the wait for a run.
///
/// # Errors
/// If the cluster rejects the request, or the run does not complete.
pub(crate) async fn run(client: &Client, command: JobCommand, timeout: Option<Duration>) -> Result<()> {
    match command {
        JobCommand::Start { detach, job, values } => {
            let values = parse_values(&values)?;
            let job = names::resolve_service(client, &job).await?;
            let request = StartRunRequest { request_id: request_id(), service: job.clone(), values };
            let number =
                client.write(request, async |mut api, request| api.start_run(request).await).await?.run;
            if detach {
                print_line(&number.to_string())?;
                return Ok(());
            }
            let result = follow_run(client, &job, number);
            let Some(timeout) = timeout else { return result.await };
            tokio::time::timeout(timeout, result).await.map_err(|_| {
                Failure::failed(format!(
                    "run {number} of {job} has not ended after {}, and continues; to end it: {}",
                    humantime::format_duration(timeout),
                    advise_wharf(["job", "cancel", &job, &number.to_string()])
                ))
            })?
        }
        JobCommand::Cancel { job, runs } => {
            let service = names::resolve_service(client, &job).await?;
            let request = CancelRunsRequest { request_id: request_id(), service, runs };
            client.write(request, async |mut api, request| api.cancel_runs(request).await).await?;
            Ok(())
        }
    }
}

fn parse_values(arguments: &[String]) -> Result<Values> {
    let mut values = Values::new();
    for (position, argument) in arguments.iter().enumerate() {
        let Some((name, value)) = argument.split_once('=') else {
            return Err(Failure::usage(format!("value {} has no name: write NAME=VALUE", position + 1)));
        };
        if values.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(Failure::usage(format!("{name} is given twice")));
        }
    }
    Ok(values)
}

/// Prints the states of a run until it has ended.
async fn follow_run(client: &Client, name: &str, number: u64) -> Result<()> {
    let request = GetRequest { names: vec![name.to_owned()], ..list_request(Kind::Service) };
    let mut updates = pin!(Watch::new(client, request).updates());
    let mut printed = String::new();
    // Id of the job that is followed; `None` until the watch has reported it.
    let mut job_id = None;
    while let Some(update) = updates.next().await {
        let (found, is_removed) = match update? {
            Update::Set(found) => (found, false),
            Update::Removed(found) => (found, true),
            // `Listed` ends the initial list. If that list lacked the job, it has been removed.
            Update::Listed if job_id.is_none() => break,
            Update::Listed => continue,
        };
        let Some(object::Object::Service(job)) = found.object else { continue };
        let is_gone = is_removed || job.removing;
        // A removed job with the same name has runs with the same numbers. So follow the first job that is
        // not being removed, and ignore all others.
        let is_other_job = match &job_id {
            Some(id) => *id != job.id,
            None => is_gone,
        };
        if is_other_job {
            continue;
        }
        if is_gone {
            break;
        }
        job_id = Some(job.id.clone());
        let Some(run) = job.runs.iter().find(|run| run.number == number) else { break };
        let line = clean_message_line(&format!("run {number} of {name}: {}", describe_run(&job, run)));
        match run.state() {
            Some(ExecutionState::Waiting | ExecutionState::Running | ExecutionState::Complete) => {}
            _ => return Err(Failure::failed(line)),
        }
        if line != printed {
            print_line(&line)?;
            printed = line;
        }
        if run.state() == Some(ExecutionState::Complete) {
            return Ok(());
        }
    }
    Err(Failure::not_found(format!("run {number} of {name} was removed, and its result is unknown")))
}

fn describe_run(job: &Service, run: &JobRun) -> String {
    let is_ahead =
        |other: &&JobRun| other.number < run.number && other.state() == Some(ExecutionState::Waiting);
    let mut parts = vec![run.state.clone(), run.message.clone()];
    match run.state() {
        Some(ExecutionState::Waiting) => {
            parts.push(format!("place {} in the queue", job.runs.iter().filter(is_ahead).count() + 1));
        }
        // If its tasks have no node, show the reason.
        Some(ExecutionState::Running) => parts.extend(job.unplaced.values().next().cloned()),
        _ => {}
    }
    if !run.find_task_with_log().is_empty() {
        parts.push(format!("its output: {}", advise_wharf(["logs", run.find_task_with_log()])));
    }
    parts.retain(|part| !part.is_empty());
    parts.join("; ")
}

//! Lists and cancels *volume jobs*: the snapshots, backups, restores and moves that the leader is running.

use super::copies::run_job;
use crate::{
    cli::{Format, ListArgs},
    client::{Api, Client},
    failure::{Failure, Result},
    output::{
        Table, advise_wharf, print_items, print_line, print_name, print_value, serialize_item,
        time::format_age,
    },
};
use std::time::Duration;
use wharf_proto::v1::{NoArguments, RunningVolumeJob, VolumeJobRequest, volume_job_request::What};
use wharf_units::format_bytes;

/// Longest time for which `wharf volume ls` waits for the list of jobs.
const HINT_TIMEOUT: Duration = Duration::from_secs(2);

async fn read_jobs(client: &Client) -> Result<Vec<RunningVolumeJob>> {
    let call = |mut api: Api| async move {
        let request = VolumeJobRequest { what: Some(What::ListJobs(NoArguments {})), ..Default::default() };
        api.run_volume_job(request).await
    };
    let message =
        client.call(call).await?.message().await.map_err(|status| Failure::failed(status.message()))?;
    Ok(message.ok_or_else(|| Failure::failed("lost the connection; try again"))?.jobs)
}

pub(super) async fn list(client: &Client, args: &ListArgs) -> Result<()> {
    let jobs = read_jobs(client).await?;
    print_items(jobs, args, serialize_item, |jobs, format| match format {
        Format::Json | Format::Yaml => print_value(&jobs, format),
        Format::Name => jobs.iter().try_for_each(|job| print_name(&job.id)),
        Format::Table | Format::Wide if jobs.is_empty() => {
            eprintln!("no snapshot, backup, restore or move is running");
            Ok(())
        }
        Format::Table | Format::Wide => {
            let mut table = Table::new(&["ID", "KIND", "VOLUMES", "AGE", "PROGRESS", "IDLE", "STEP"]);
            for job in jobs {
                let age = format_age(job.started);
                let progress = describe_progress(&job);
                let idle = format_age(job.advanced);
                table.add_row(vec![job.id, job.kind, job.volumes.join(","), age, progress, idle, job.step]);
            }
            print_line(table.render().trim_end())
        }
    })
}

fn describe_progress(job: &RunningVolumeJob) -> String {
    match (job.bytes, job.total) {
        (0, 0) => String::new(),
        (bytes, 0) => format_bytes(bytes),
        (bytes, total) => format!("{}/{}", format_bytes(bytes), format_bytes(total)),
    }
}

/// Prints a line to standard error for each job with one of these volumes.
pub(super) async fn print_hints(client: &Client, names: &[String]) {
    // Errors are ignored, so that `wharf volume ls` also works without a leader, and with one that cannot
    // list jobs.
    let Ok(Ok(jobs)) = tokio::time::timeout(HINT_TIMEOUT, read_jobs(client)).await else { return };
    for job in jobs.iter().filter(|job| job.volumes.iter().any(|name| names.contains(name))) {
        let volumes = job.volumes.join(", ");
        let age = format_age(job.started);
        eprintln!(
            "{volumes}: {} {} began {age} ago ({})",
            job.kind,
            job.id,
            advise_wharf(["volume", "jobs"])
        );
    }
}

pub(super) async fn cancel(client: &Client, id: String) -> Result<()> {
    run_job(client, VolumeJobRequest { what: Some(What::CancelJob(id.clone())), ..Default::default() })
        .await?;
    print_line(&format!("cancelled {id}"))
}

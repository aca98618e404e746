//! Reads the labels of swarm-cronjob, a program that starts Swarm services on a schedule. In Wharf, these
//! labels make the service itself a scheduled job.

use wharf_model::{Overlap, Schedule};

use super::{LabelProblem, Labels, is_true, parse_schedule, warn_about_utc};

const PREFIX: &str = "swarm.cronjob.";

/// Settings of a job in the labels of its service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CronJob {
    /// Times of the runs.
    pub schedule: Schedule,
    /// Number of tasks of a run. It comes from a label, because a service for swarm-cronjob is deployed with
    /// zero replicas.
    pub replicas: u32,
    /// Difference from swarm-cronjob that users must know.
    pub warning: Option<LabelProblem>,
}

/// Returns the job that the labels of a service describe, or `None` if they enable none.
///
/// # Errors
/// If a label is invalid.
pub fn parse(labels: &Labels) -> Result<Option<CronJob>, LabelProblem> {
    let find = |name: &str| labels.get(&format!("{PREFIX}{name}")).map(String::as_str);
    if !is_true(find("enable")) {
        return Ok(None);
    }
    let Some(text) = find("schedule") else { return Ok(None) };
    let label = format!("{PREFIX}schedule");
    let times = parse_schedule(&label, text)?;
    let replicas = find("replicas").map_or(Ok(1), str::parse).map_err(|_| {
        LabelProblem::new(
            &format!("{PREFIX}replicas"),
            "is not a number of tasks",
            "write a number such as 1",
        )
    })?;
    // swarm-cronjob starts a run by updating the service, which stops a task that still runs.
    let overlap = if is_true(find("skip-running")) { Overlap::Skip } else { Overlap::Replace };
    let warning = warn_about_utc(&label, &times, "swarm-cronjob");
    Ok(Some(CronJob { schedule: Schedule { overlap, ..times }, replicas, warning }))
}

/// Removes the labels of swarm-cronjob, so that this program does not start the job a second time.
pub fn remove_labels(labels: &mut Labels) {
    labels.retain(|name, _| !name.starts_with(PREFIX));
}

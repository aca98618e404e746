//! Applies the labels of swarm-cronjob (`swarm.cronjob.*`) when a Docker client creates or updates a service.
//! swarm-cronjob is a separate program that starts Swarm services on a schedule. Wharf does that itself, and
//! turns a service with these labels into a scheduled job.

use wharf_cluster::model::{RestartCondition, RestartPolicy};
use wharf_compose::job_labels::cronjob;
use wharf_proto::v1::{self, service_spec::Mode as WharfMode};

use super::convert_mode;
use crate::{
    error::ApiError,
    swarm::schema::{Mode, Replicated, ServiceSpec},
};

/// Gives `spec` the schedule in the labels of `after`, and returns a warning for the user. A schedule that
/// does not come from labels stays as it is.
pub(super) fn apply_labels(
    spec: &mut v1::ServiceSpec,
    before: &ServiceSpec,
    after: &ServiceSpec,
) -> Result<Option<String>, ApiError> {
    let previous_job = cronjob::parse(&before.labels).ok().flatten();
    let Some(job) = cronjob::parse(&after.labels).map_err(|error| ApiError::invalid(error.to_string()))?
    else {
        if previous_job.is_some() {
            // The client has removed the labels, so the job becomes an ordinary service again.
            spec.mode = Some(convert_mode(&after.mode)?);
            spec.schedule = None;
        }
        return Ok(None);
    };
    cronjob::remove_labels(&mut spec.labels);
    // A job that a user has suspended stays so when other settings change.
    let is_same_job = previous_job.as_ref() == Some(&job) && before.mode == after.mode;
    let suspended = is_same_job && spec.schedule.as_ref().is_some_and(|schedule| schedule.suspended);
    spec.schedule = Some(v1::Schedule { suspended, ..(&job.schedule).into() });
    // As with cron, a run that fails is not repeated unless the user says so.
    if after.task_template.restart_policy.is_none() {
        let single_attempt = RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() };
        spec.template.get_or_insert_default().restart = Some((&single_attempt).into());
    }
    if is_same_job {
        return Ok(None);
    }
    spec.mode = Some(match convert_mode(&after.mode)? {
        WharfMode::Global(_) | WharfMode::GlobalJob(_) => WharfMode::GlobalJob(v1::GlobalJob {}),
        WharfMode::Replicated(_) | WharfMode::ReplicatedJob(_) => {
            WharfMode::ReplicatedJob(v1::ReplicatedJob {
                completions: job.replicas,
                concurrent: job.replicas,
            })
        }
    });
    Ok(job.warning.map(|warning| warning.to_string()))
}

/// Returns the mode that clients read, if they wrote a service with the labels of swarm-cronjob. It has no
/// replicas, because `docker` would wait until they run.
pub(super) fn find_shown_mode(written: &ServiceSpec) -> Option<Mode> {
    cronjob::parse(&written.labels).ok()??;
    Some(if written.mode.global.is_some() || written.mode.global_job.is_some() {
        written.mode.clone()
    } else {
        Mode { replicated: Some(Replicated { replicas: Some(0) }), ..Mode::default() }
    })
}

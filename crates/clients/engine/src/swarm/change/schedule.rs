//! Applies the labels of swarm-cronjob (`swarm.cronjob.*`) when a Docker client creates or updates a service.
//! swarm-cronjob is a separate program that starts Swarm services on a schedule. Wharf does that itself, and
//! turns a service with these labels into a scheduled job.

use wharf_compose::job_labels::cronjob;
use wharf_model::{RestartCondition, RestartPolicy};
use wharf_proto::v1::{self, service_spec::Mode as WharfMode};

use super::convert_mode;
use crate::{
    error::ApiError,
    swarm::schema::{Mode, Replicated, ServiceSpec},
};

/// Gives `spec` the schedule in the labels of `after`. Returns a warning for the user, if there is one.
/// `before` is the spec that the client has read, and `after` the one that it has sent.
///
/// * Neither has the labels: nothing changes, so a schedule from another source stays.
/// * Only `before` has them: the job becomes an ordinary service again.
/// * `after` has them: the service becomes or remains a scheduled job.
pub(super) fn apply_labels(
    spec: &mut v1::ServiceSpec,
    before: &ServiceSpec,
    after: &ServiceSpec,
) -> Result<Option<String>, ApiError> {
    let previous_job = cronjob::parse(&before.labels).ok().flatten();
    let job = cronjob::parse(&after.labels).map_err(|error| ApiError::invalid(error.to_string()))?;
    let Some(job) = job else {
        if previous_job.is_some() {
            // The client has removed the labels, so the job becomes an ordinary service again.
            spec.mode = Some(convert_mode(&after.mode)?);
            spec.schedule = None;
        }
        return Ok(None);
    };
    // Without the labels, a swarm-cronjob that still runs does not start the job a second time.
    cronjob::remove_labels(&mut spec.labels);
    // A job that a user has suspended stays suspended, unless its labels or mode change.
    let is_same_job = previous_job.as_ref() == Some(&job) && before.mode == after.mode;
    let suspended = is_same_job && spec.schedule.as_ref().is_some_and(|schedule| schedule.suspended);
    spec.schedule = Some(v1::Schedule { suspended, ..(&job.schedule).into() });
    // As with cron, a run that fails is not repeated unless the user says so.
    if after.task_template.restart_policy.is_none() {
        let single_attempt = RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() };
        spec.template.get_or_insert_default().restart = Some((&single_attempt).into());
    }
    // An unchanged job has its mode already, and its warning is not repeated.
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

/// Returns the mode that clients read for a service with the labels of swarm-cronjob, or `None` for other
/// services. A global mode is shown as it was written. Any other mode is shown with 0 replicas, because
/// `docker` would otherwise wait until the replicas run.
pub(super) fn find_shown_mode(written: &ServiceSpec) -> Option<Mode> {
    let is_scheduled_job = matches!(cronjob::parse(&written.labels), Ok(Some(_)));
    if !is_scheduled_job {
        return None;
    }
    Some(if written.mode.global.is_some() || written.mode.global_job.is_some() {
        written.mode.clone()
    } else {
        Mode { replicated: Some(Replicated { replicas: Some(0) }), ..Mode::default() }
    })
}

//! Finds the backups that a volume has made before it was undeleted under another name. Repositories still
//! have them under the name of that time.

use anyhow::Result;

use super::{
    Job, JobVolume,
    agent_job::find_step_failure,
    repositories::{self, Access},
    restore::{LATEST, choose_backups},
};
use wharf_proto::v1::{SavedCopy, StepFailure};
use wharf_replicated::{access::Action, backup::list_cluster_names};

/// Returns a volume under each of its former names.
pub(super) fn list(job: &Job, volume: &JobVolume) -> Vec<JobVolume> {
    let names = job.core.published.state().volume(&volume.source).map(|known| known.former_names.clone());
    let others = names.into_iter().flatten().filter(|name| **name != *volume.source);
    others.map(|name| JobVolume { former_name: Some(name), ..volume.clone() }).collect()
}

/// Returns the backups under each former name of a volume, with the volume for a job that reads them.
pub(super) async fn list_backups(
    job: &Job,
    volume: &JobVolume,
    action: Action,
) -> Result<Vec<(JobVolume, Vec<SavedCopy>)>> {
    let mut lists = Vec::new();
    for former in list(job, volume) {
        let backups = Box::pin(read(job, &former, action)).await?;
        lists.push((former, backups));
    }
    Ok(lists)
}

/// Returns no backups if the repository is missing, because the volume may have made none under this name.
async fn read(job: &Job, volume: &JobVolume, action: Action) -> Result<Vec<SavedCopy>> {
    let mut agent = repositories::open(job, volume, Access::Read).await?;
    match repositories::read_list(job, &mut agent, volume, action).await {
        Err(error) if find_step_failure(&error) == StepFailure::NoRepository => Ok(Vec::new()),
        listed => listed,
    }
}

/// Returns the volumes for a job that reads their backup `wanted`.
pub(super) async fn locate(job: &Job, volumes: &[JobVolume], wanted: &str) -> Result<Vec<JobVolume>> {
    let mut located = Vec::new();
    for volume in volumes {
        located.push(locate_one(job, volume, wanted).await?);
    }
    Ok(located)
}

/// Returns the volume with the name under which its backup `wanted` is stored.
pub(super) async fn locate_one(job: &Job, volume: &JobVolume, wanted: &str) -> Result<JobVolume> {
    let mut lists = list_backups(job, volume, Action::Deploy).await?;
    if lists.iter().all(|(_, backups)| backups.is_empty()) {
        return Ok(volume.clone());
    }
    let state = job.core.published.state();
    if wanted == LATEST
        && let Some(source) = state.volume(&volume.source)
    {
        let mut backups = Box::pin(read(job, volume, Action::Deploy)).await?;
        backups.retain(|backup| repositories::convert(backup).is_of(&state, source, &volume.source));
        // Without its last backup, the repository is out of reach or damaged, which the job has to report.
        if backups.is_empty() && source.backups.last_good.is_some() {
            return Ok(volume.clone());
        }
        lists.push((volume.clone(), backups));
    }
    let clusters = list_cluster_names(&state);
    let found = lists.into_iter().filter_map(|(located, backups)| {
        let chosen = choose_backups(&[(volume.source.as_str(), backups)], wanted, &clusters).ok()?.pop()?;
        Some((chosen.created, located))
    });
    Ok(found.max_by_key(|(created, _)| *created).map_or_else(|| volume.clone(), |(_, located)| located))
}

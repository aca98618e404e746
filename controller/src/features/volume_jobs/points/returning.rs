//! Gives a stack the data of an earlier point. The nodes can repeat each step, in any stream.

use anyhow::Result;
use futures::future::join_all;

use super::{
    lead::shorten,
    nodes::{OpenData, open_all, run_to_end, wait_for_agents, wrap},
};
use crate::features::volume_jobs::{
    Job, JobVolume,
    agent_job::{find_step_failure, is_disconnection},
    repositories::Access,
    standbys,
};
use wharf_leader::releases::points::can_back_up;
use wharf_model::{DataId, PointStep, RestorePoint, RestoredPoint};
use wharf_proto::v1::{PointReturn, StepFailure, point_step, volume_step::Step};
use wharf_replicated::command::PointNews;

/// Opens the data with its repositories, from which the nodes take the files that they lack.
async fn open_with_repositories(job: &Job, point: &RestorePoint) -> Result<Vec<OpenData>> {
    let mut opened = open_all(job, &point.data).await?;
    for open in &mut opened {
        if let Some(step) = open_repository(job, &open.entry.data)
            && let Err(error) = open.run(step).await
        {
            // The error has ended the stream. A point that has all files on the node needs no repository.
            job.send_note(format!("going on without the repository: {error:#}"));
            *open = OpenData::open(job, &open.entry).await?;
        }
    }
    Ok(opened)
}

/// Returns `None` if there is no usable repository. Most returns need none, and the others name the files.
fn open_repository(job: &Job, data: &DataId) -> Option<Step> {
    let state = job.core.published.state();
    if !can_back_up(&state, data) {
        return None;
    }
    let volume = JobVolume::find(&state, state.volume(data.as_str())?).ok()?;
    volume.open_repository(&job.core, /* rights */ None, Access::Read).ok()
}

fn name_points(point: &RestorePoint, restored: &RestoredPoint) -> PointReturn {
    PointReturn { point: restored.name.clone(), previous: point.name.clone() }
}

/// Takes one of the two steps that change no data.
pub(super) async fn prepare_or_set_aside(
    job: &Job,
    point: &RestorePoint,
    restored: &RestoredPoint,
) -> Result<PointNews> {
    let (note, step, news) = if point.step == PointStep::Preparing {
        let step = point_step::Step::PrepareReturn(restored.name.clone());
        ("checking the restore point", step, PointNews::Prepared { left_out: Vec::new() })
    } else {
        let step = point_step::Step::SetAside(name_points(point, restored));
        ("setting the present data aside", step, PointNews::Taken)
    };
    job.send_note(note.to_owned());
    let mut opened = open_with_repositories(job, point).await?;
    let step = wrap(step);
    for result in join_all(Vec::from_iter(opened.iter_mut().map(|open| open.run(step.clone())))).await {
        match result {
            // The replacement makes that room.
            Err(error) if restored.is_automatic && find_step_failure(&error) == StepFailure::NoRoom => {}
            result => drop(result?),
        }
    }
    Ok(news)
}

/// Replaces the data on all nodes, or on none. An error means that all data is as it was.
pub(super) async fn replace(job: &Job, point: &RestorePoint, restored: &RestoredPoint) -> Result<PointNews> {
    job.send_note("replacing the data".to_owned());
    let replaced = insist(job, point, point_step::Step::Replace(name_points(point, restored))).await;
    if let Err(error) = &replaced {
        job.send_note("undoing the replacement".to_owned());
        let undone = insist(job, point, point_step::Step::UndoReplace(name_points(point, restored))).await;
        if let Err(second) = undone {
            let reason = format!("{}; and it cannot be undone: {}", shorten(error), shorten(&second));
            return Ok(PointNews::Stranded { reason });
        }
    }
    // A standby must not take over with other data than the versions that start now have.
    for entry in &point.data {
        while let Err(error) = standbys::invalidate_copy(job, entry.data.as_str()).await {
            job.send_note(format!("{error:#}"));
            wait_for_agents(job, &point.data).await;
        }
    }
    job.send_note("waiting for the services".to_owned());
    replaced.map(|()| PointNews::Replaced)
}

/// Repeats a step until all nodes have answered. No task can start with their data before that.
async fn insist(job: &Job, point: &RestorePoint, step: point_step::Step) -> Result<()> {
    let may_clear = point.is_automatic() && matches!(step, point_step::Step::Replace(_));
    let step = wrap(step);
    loop {
        // With a repository, a node may give up migrated files for the room to download the earlier ones.
        // Only the data of an automatic return is certain to have no confirmed write.
        let opened = if may_clear {
            open_with_repositories(job, point).await
        } else {
            open_all(job, &point.data).await
        };
        let result = match opened {
            Ok(mut opened) => run_to_end(&mut opened, &step).await,
            Err(error) => Err(error),
        };
        match result {
            Err(error) if is_disconnection(&error) => {
                job.send_note(format!("waiting to try again: {error:#}"));
            }
            result => return result,
        }
        wait_for_agents(job, &point.data).await;
    }
}
